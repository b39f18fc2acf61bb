//! The HTTP server of an agent: its metrics, its state, and its page in a real browser.

mod browser;
mod devtools;
mod exporter;
pub(crate) mod http;
mod page;
