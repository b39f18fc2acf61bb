//! The settings, metrics and diagnosis of a node, and repeatable runs.

mod explain;
mod members;
pub(crate) mod metrics;
mod repeat;
mod settings;
mod shutdown;
mod views;
