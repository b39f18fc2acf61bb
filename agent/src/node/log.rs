//! The log on standard error.
//!
//! A write to a full pipe blocks, and a blocked node is declared dead, so a separate thread writes.
//! Lines that exceed its queue are dropped and counted.

use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

use crate::output::write_some;

/// The queue allocates its slots up front.
const MAX_QUEUED_LINES: usize = 16_384;

/// The queue to standard error, once the log has started.
static QUEUE: OnceLock<NonBlocking> = OnceLock::new();
static FAILED_WRITES: AtomicU64 = AtomicU64::new(0);

/// Changes the filter of the log while the agent runs.
pub(crate) type LogLevel = reload::Handle<EnvFilter, Registry>;

/// Standard error, which the parent process may have left in non-blocking mode.
struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = write_some(&mut io::stderr(), bytes);
        FAILED_WRITES.fetch_add(written.is_err().into(), Ordering::Relaxed);
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Dropping this waits up to a second for the queued lines to be written.
pub(crate) struct LogGuard(Option<WorkerGuard>);

impl Drop for LogGuard {
    fn drop(&mut self) {
        // With a full queue, the inner guard would complain on standard output, which may block.
        let dropped = dropped_lines();
        if let Some(queue) = QUEUE.get() {
            // This never fails, but counts as a dropped line if the queue is full.
            let _ = queue.clone().write(b"");
        }
        if dropped_lines() > dropped {
            std::mem::forget(self.0.take());
        }
    }
}

pub(crate) fn start_logging() -> (LogLevel, LogGuard) {
    let (queue, guard) =
        NonBlockingBuilder::default().buffered_lines_limit(MAX_QUEUED_LINES).finish(Stderr);
    let queue = QUEUE.get_or_init(|| queue).clone();

    let filter =
        EnvFilter::builder().with_default_directive(LevelFilter::WARN.into()).from_env_lossy();
    let (filter, level) = reload::Layer::new(filter);
    let lines =
        tracing_subscriber::fmt::layer().with_writer(queue).with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry().with(filter).with(lines).init();
    (level, LogGuard(Some(guard)))
}

/// Prints a line to standard error, after the queued lines of the log.
pub(crate) fn print_error(line: &str) {
    let line = format!("{line}\n");
    // If standard error is closed, the error cannot be reported.
    let _ = match QUEUE.get() {
        Some(queue) => queue.clone().write_all(line.as_bytes()),
        None => io::stderr().write_all(line.as_bytes()),
    };
}

/// Returns the number of lines that the log has dropped since its start.
pub(crate) fn dropped_lines() -> u64 {
    let overflow = QUEUE.get().map_or(0, |queue| queue.error_counter().dropped_lines() as u64);
    overflow + FAILED_WRITES.load(Ordering::Relaxed)
}
