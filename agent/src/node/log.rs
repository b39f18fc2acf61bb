//! The log on standard error.

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, OnceLock};

use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use super::log_queue::LogQueue;

/// The queue to standard error, once the log has started.
static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// Changes the filter of the log while the agent runs.
pub(crate) type LogLevel = reload::Handle<EnvFilter, Registry>;

pub(crate) fn start_logging() -> io::Result<LogLevel> {
    let queue = LogQueue::start(io::stderr())?;
    let queue = Arc::clone(QUEUE.get_or_init(|| queue));

    let filter =
        EnvFilter::builder().with_default_directive(LevelFilter::WARN.into()).from_env_lossy();
    let (filter, level) = reload::Layer::new(filter);
    let lines =
        tracing_subscriber::fmt::layer().with_writer(queue).with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry().with(filter).with(lines).init();
    Ok(level)
}

/// Prints a line to standard error, after the queued lines of the log.
pub(crate) fn print_error(line: &str) {
    match QUEUE.get() {
        Some(queue) => queue.push(format!("{line}\n").into_bytes()),
        // If standard error is closed, the error cannot be reported.
        None => drop(writeln!(io::stderr(), "{line}")),
    }
}

/// Waits until all lines are written, unless their reader has stopped reading.
pub(crate) fn flush_log() {
    if let Some(queue) = QUEUE.get() {
        queue.wait_until_written();
    }
}

/// Returns the number of lines that the log has dropped since its start.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped())
}
