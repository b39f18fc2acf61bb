//! The queue between the log and standard error.
//!
//! A write to a full pipe blocks, and a blocked node is declared dead, so a separate thread writes.
//! Lines that exceed the queue are dropped and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use memberlist::transport::lock;

use crate::output::write_some;

/// The most bytes that wait for the reader.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// At the exit, a reader that takes no line for this time has stopped reading.
const MAX_STALL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    line_queued: Condvar,
    line_finished: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines`, and of the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl LogQueue {
    /// Starts the thread that writes to `output`. It runs until the process exits.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::<Self>::default();
        let shared = Arc::clone(&queue);
        thread::Builder::new().name("log".to_owned()).spawn(move || shared.write_lines(output))?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: Vec<u8>) {
        let mut state = lock(&self.state);
        if state.bytes + line.len() > MAX_QUEUED_BYTES {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        self.line_queued.notify_one();
    }

    pub(super) fn dropped(&self) -> u64 {
        lock(&self.state).dropped
    }

    /// Waits until the queue is empty, or its reader has stalled.
    pub(super) fn wait_until_written(&self) {
        let mut state = lock(&self.state);
        while state.bytes > 0 {
            let woken = self.line_finished.wait_timeout(state, MAX_STALL);
            let (guard, wait) = woken.unwrap_or_else(PoisonError::into_inner);
            if wait.timed_out() {
                return;
            }
            state = guard;
        }
    }

    fn write_lines(&self, mut output: impl Write) {
        let mut reported = 0;
        loop {
            let line = self.next_line();
            if write_whole(&mut output, &line).is_err() {
                lock(&self.state).dropped += 1;
            }

            // The notice waits for an empty queue, so that it does not add to the load of a slow
            // reader.
            let unreported = self.dropped() - reported;
            if unreported > 0 && lock(&self.state).lines.is_empty() {
                let notice = format!(
                    "warning: standard error was blocked; log lines dropped: {unreported}\n"
                );
                if write_whole(&mut output, notice.as_bytes()).is_ok() {
                    reported += unreported;
                }
            }

            lock(&self.state).bytes -= line.len();
            self.line_finished.notify_all();
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = lock(&self.state);
        loop {
            if let Some(line) = state.lines.pop_front() {
                return line;
            }
            state = self.line_queued.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// The subscriber passes each line in one call.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Works like `write_all`, but also waits for an output in non-blocking mode.
fn write_whole(output: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        bytes = &bytes[write_some(output, bytes)?..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn lines_above_the_limit_are_dropped_and_reported_after_the_others() {
        const LINE_BYTES: usize = MAX_QUEUED_BYTES / 4;
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        for letter in b'a'..=b'g' {
            let mut line = vec![letter; LINE_BYTES - 1];
            line.push(b'\n');
            queue.push(line);
        }
        assert_eq!(queue.dropped(), 3);

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        for letter in 'a'..='d' {
            assert!(lines.next().unwrap().starts_with(letter));
        }
        assert!(lines.next().unwrap().ends_with("log lines dropped: 3"));
    }
}
