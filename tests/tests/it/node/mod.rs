//! The settings, metrics and diagnosis of a node, and repeatable runs.

mod explain;
pub(crate) mod metrics;
mod repeat;
mod settings;
mod views;
