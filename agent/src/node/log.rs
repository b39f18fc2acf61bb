//! The log on standard error.

use std::io::IsTerminal;

use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// Changes the filter of the log while the agent runs.
pub(crate) type LogLevel = reload::Handle<EnvFilter, Registry>;

pub(crate) fn start_logging() -> LogLevel {
    let filter =
        EnvFilter::builder().with_default_directive(LevelFilter::WARN.into()).from_env_lossy();
    let (filter, level) = reload::Layer::new(filter);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // Otherwise the layer panics when standard error is closed.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(filter).with(lines).init();
    level
}
