//! The exchanges over streams: one module for each kind.

pub(crate) mod accept;
pub(crate) mod app_state;
pub(crate) mod idle;
pub(crate) mod large_packet;
pub(crate) mod reliable;
pub(crate) mod request;
pub(crate) mod shared;
