//! Prints and counts incidents. Each warning in the log is one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::setup::Setup;

#[derive(Clone)]
pub(crate) struct Incidents {
    setup: Setup,
    began: Instant,
    count: Arc<AtomicUsize>,
}

impl Incidents {
    /// Starts to capture the log of the process.
    pub(crate) fn of_this_process(setup: Setup) -> Self {
        let incidents = Self { setup, began: Instant::now(), count: Arc::default() };
        let writer = incidents.clone();
        let format = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
        format.with_env_filter("warn").with_writer(move || writer.clone()).init();
        incidents
    }

    /// Prints a line that is no incident, such as a step of the operator.
    pub(crate) fn print(&self, text: &str) {
        // A single write does not mix with the lines of the other setups.
        let line = format!("{} {:.1?}: {text}\n", self.setup, self.began.elapsed());
        eprint!("{line}");
    }

    pub(crate) fn report(&self, text: &str) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.print(&format!("INCIDENT {text}"));
    }

    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

/// Receives one line of the log in each write.
impl io::Write for Incidents {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.report(String::from_utf8_lossy(line).trim());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
