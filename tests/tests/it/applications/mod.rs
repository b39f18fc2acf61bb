//! The API that applications build on, and the programs of the manual.

mod basics;
pub(crate) mod distance;
mod early_copies;
mod forgotten_streams;
mod member_state;
mod member_state_load;
mod placement;
mod pressure;
mod recipes;
mod request_load;
mod runtimes;
mod short_programs;
mod singleton;
mod stopping;
mod typed;
mod values;
