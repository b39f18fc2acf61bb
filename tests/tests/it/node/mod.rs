//! The settings, metrics and diagnosis of a node, and repeatable runs.

mod explain;
mod health;
mod members;
pub(crate) mod metrics;
mod panics;
mod protection;
mod repeat;
mod settings;
mod shutdown;
mod views;
