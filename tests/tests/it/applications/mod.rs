//! The API that applications build on, and the programs of the manual.

mod basics;
mod callbacks;
mod delivery;
pub(crate) mod distance;
mod early_copies;
mod forgotten_streams;
mod member_state;
mod member_state_basics;
mod member_state_load;
pub(crate) mod messages;
mod placement;
mod pressure;
mod receipts;
mod recipes;
mod reliable_messages;
mod request_load;
mod request_order;
pub(crate) mod requests;
mod runtimes;
mod short_programs;
mod singleton;
mod state_repair;
mod stopping;
mod stream_reuse;
mod subscriptions;
mod typed;
mod values;
