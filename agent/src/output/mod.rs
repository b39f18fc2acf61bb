//! Everything that the agent prints, and the queue to standard output.
//!
//! [`report`] has a variant for each event and answer, which is also its JSON form. [`text`] has
//! the form for terminals.
//!
//! A separate thread writes, because a write to a full pipe blocks. Reports wait while the queue is
//! full. Meanwhile, events collect in the library, which replaces them by a snapshot if there are
//! too many, and senders of messages wait.
//!
//! | a write fails | effect |
//! |---|---|
//! | because the reader of the pipe has closed it | The queue closes, and the agent stops. |
//! | for any other reason, such as a full disk | The line is dropped and counted. The agent keeps running. |

pub(crate) mod credentials;
pub(crate) mod keys;
pub(crate) mod plaintext;
pub(crate) mod report;
pub(crate) mod sanitize;
pub(crate) mod state;
mod text;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use memberlist::transport::blocking;
use tokio::sync::{SetOnce, mpsc, oneshot};
use tokio::time::sleep;
use tracing::warn;

use self::report::Report;

/// The number of reports that wait to be written.
pub(crate) const QUEUE: usize = 256;
/// The backoff before a write is repeated, if the output does not block and its reader is slow.
const WRITE_BACKOFF: Duration = Duration::from_millis(10);

/// An entry of the queue.
pub(crate) enum Entry {
    /// The text of a report, whether it is an error, and whether it reports a failed step or an
    /// unhealthy node.
    Report { text: String, is_error: bool, is_incomplete: bool },
    /// The writer ends here, even if clones of the [`Output`] still exist.
    End,
}

/// The sending side of the queue. Clones write to the same output.
#[derive(Clone)]
pub(crate) struct Output {
    queue: mpsc::Sender<Entry>,
    json: bool,
    progress: Arc<Progress>,
}

/// Lets a stop count the reports that it can't wait for.
#[derive(Default)]
struct Progress {
    sent: AtomicU64,
    written: AtomicU64,
    /// Once set, reports no longer wait for room in the queue.
    abandoned: SetOnce<()>,
}

/// The result of the writing thread.
pub(crate) struct Writer(oneshot::Receiver<Result<(), String>>);

impl Output {
    /// Starts the thread that writes to standard output.
    pub(crate) fn start(json: bool) -> io::Result<(Self, Writer)> {
        Self::start_with(io::stdout, json)
    }

    fn start_with<W: Write>(
        output: impl FnOnce() -> W + Send + 'static,
        json: bool,
    ) -> io::Result<(Self, Writer)> {
        let (queue, receiver) = mpsc::channel(QUEUE);
        let (result, finished) = oneshot::channel();
        let progress = Arc::<Progress>::default();
        let shared = Arc::clone(&progress);
        let write = move || {
            // The receiver is gone if the agent has stopped waiting.
            let _ = result.send(write_all(receiver, Lines::new(output()), &shared.written));
        };
        thread::Builder::new().name("output".to_owned()).spawn(write)?;
        Ok((Self { queue, json, progress }, Writer(finished)))
    }

    /// Creates an output for one client, which reads the entries itself. Up to `capacity` reports
    /// wait for it.
    pub(crate) fn to_client(json: bool, capacity: usize) -> (Self, mpsc::Receiver<Entry>) {
        let (queue, receiver) = mpsc::channel(capacity);
        (Self { queue, json, progress: Arc::default() }, receiver)
    }

    fn entry(&self, report: &Report) -> Entry {
        let is_error = matches!(report, Report::Error { .. });
        let is_incomplete = match report {
            Report::Keys(keys) => !keys.is_complete(),
            // A script that asks for JSON reads the field `healthy`.
            Report::Health(health) => !self.json && health.healthy == Some(false),
            _ => matches!(report, Report::Tls { error: Some(_), .. }),
        };
        Entry::Report { text: report.render(self.json), is_error, is_incomplete }
    }

    /// Queues a report. Waits while the queue is full.
    pub(crate) async fn send(&self, report: Report) {
        self.send_with(|| report).await;
    }

    /// Like [`send`](Self::send), but doesn't build a report that would be abandoned, so that a
    /// stop can count a large backlog quickly.
    pub(crate) async fn send_with(&self, build: impl FnOnce() -> Report) {
        if self.progress.abandoned.initialized() && self.queue.capacity() == 0 {
            self.progress.sent.fetch_add(1, Relaxed);
            return;
        }
        self.send_entry(self.entry(&build())).await;
    }

    async fn send_entry(&self, entry: Entry) {
        self.progress.sent.fetch_add(1, Relaxed);
        tokio::select! {
            biased;
            // If the queue is closed, `closed` stops the agent.
            _ = self.queue.send(entry) => {}
            () = self.progress.abandoned.wait().map(drop) => {}
        }
    }

    /// Queues a report. If the queue is full, a task waits in the caller's place.
    pub(crate) fn send_in_background(&self, report: Report) {
        let output = self.clone();
        let mut sending = async move { output.send(report).await }.boxed();
        if (&mut sending).now_or_never().is_none() {
            tokio::spawn(sending);
        }
    }

    /// Queues a report that may have many MiB. Another thread builds and formats it, so that it
    /// delays no probe.
    pub(crate) async fn send_large(&self, build: impl FnOnce() -> Report + Send + 'static) {
        let output = self.clone();
        // A panic is already in the log.
        if let Some(entry) = blocking::run(move || output.entry(&build())).await {
            self.send_entry(entry).await;
        }
    }

    /// Queues a report, or drops it if the queue is full.
    pub(crate) fn try_send(&self, report: Report) {
        if self.queue.try_send(self.entry(&report)).is_ok() {
            self.progress.sent.fetch_add(1, Relaxed);
        }
    }

    /// Returns once no line was written for a whole `interval`.
    pub(crate) async fn stalled(&self, interval: Duration) {
        loop {
            let written = self.progress.written.load(Relaxed);
            sleep(interval).await;
            if self.progress.written.load(Relaxed) == written {
                return;
            }
        }
    }

    /// Stops waiting for the reader. Reports that don't fit in the queue are then only counted.
    pub(crate) fn abandon(&self) {
        // A repeated call changes nothing.
        let _ = self.progress.abandoned.set(());
    }

    /// Returns how many reports are waiting or were abandoned.
    pub(crate) fn unwritten(&self) -> u64 {
        let written = self.progress.written.load(Relaxed);
        self.progress.sent.load(Relaxed).saturating_sub(written)
    }

    /// Waits until the reader of the output has closed it.
    pub(crate) async fn closed(&self) {
        self.queue.closed().await;
    }

    /// Waits until all queued reports are written.
    ///
    /// # Errors
    /// If the last lines could not be written. A closed output is no error.
    pub(crate) async fn finish(&self, writer: &mut Writer) -> Result<(), String> {
        // The queue is closed if the output is.
        let _ = self.queue.send(Entry::End).await;
        (&mut writer.0).await.unwrap_or(Ok(()))
    }
}

fn write_all(
    mut queue: mpsc::Receiver<Entry>,
    mut lines: Lines<impl Write>,
    written: &AtomicU64,
) -> Result<(), String> {
    while let Some(Entry::Report { text: mut line, .. }) = queue.blocking_recv() {
        line.push('\n');
        if lines.write(line.as_bytes()).is_err() {
            return Ok(());
        }
        written.fetch_add(1, Relaxed);
    }
    lines.end()
}

/// Writes lines to an output that may fail for a while.
struct Lines<W> {
    output: W,
    /// The end of a line that was written in part. It is written before the next line.
    rest: Vec<u8>,
    /// The present failure, if the last line was dropped.
    failure: Option<Failure>,
}

struct Failure {
    /// The error of the first line that was dropped.
    error: io::Error,
    lost_lines: u64,
}

/// The reader has closed the output.
#[derive(Debug)]
struct ReaderGone;

impl<W: Write> Lines<W> {
    fn new(output: W) -> Self {
        Self { output, rest: Vec::new(), failure: None }
    }

    /// Writes a line, or drops and counts it.
    fn write(&mut self, line: &[u8]) -> Result<(), ReaderGone> {
        match self.try_write(line) {
            Ok(()) => {
                if let Some(Failure { lost_lines, .. }) = self.failure.take() {
                    warn!(lost_lines, "standard output can be written again; lines were lost");
                }
            }
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Err(ReaderGone),
            Err(error) => match &mut self.failure {
                Some(failure) => failure.lost_lines += 1,
                None => {
                    warn!(%error, "could not write to standard output; the agent keeps running and drops \
                        lines until it can write again");
                    self.failure = Some(Failure { error, lost_lines: 1 });
                }
            },
        }
        Ok(())
    }

    /// Fails only if nothing of the line was written, or the output is closed.
    fn try_write(&mut self, line: &[u8]) -> io::Result<()> {
        self.write_rest()?;
        let written = write_some(&mut self.output, line)?;
        self.rest.extend_from_slice(&line[written..]);
        match self.write_rest() {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(()),
        }
    }

    fn write_rest(&mut self) -> io::Result<()> {
        while !self.rest.is_empty() {
            let written = write_some(&mut self.output, &self.rest)?;
            self.rest.drain(..written);
        }
        self.output.flush()
    }

    /// Fails if the last lines are not written completely.
    fn end(mut self) -> Result<(), String> {
        let unfinished = self.write_rest();
        match (self.failure, unfinished) {
            (Some(Failure { error, lost_lines }), _) => {
                Err(format!("{error}; lost lines: {lost_lines}"))
            }
            (None, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(format!("{error}; the last line is incomplete"))
            }
            _ => Ok(()),
        }
    }
}

/// Writes at least one byte, and returns the number of bytes written.
pub(crate) fn write_some(output: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
    loop {
        match output.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(WRITE_BACKOFF),
            written => return written,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    /// A disk with a limited number of free bytes.
    #[derive(Default)]
    struct Disk {
        content: Vec<u8>,
        free: usize,
        /// Whether the next write has to be repeated.
        busy: bool,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if std::mem::take(&mut self.busy) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            if self.free == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let written = bytes.len().min(self.free);
            self.content.extend_from_slice(&bytes[..written]);
            self.free -= written;
            Ok(written)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_on_a_full_disk_are_dropped_and_counted() {
        let mut lines = Lines::new(Disk { free: 9, busy: true, ..Disk::default() });
        let lost = |lines: &Lines<Disk>| lines.failure.as_ref().map(|failure| failure.lost_lines);
        lines.write(b"first\n").unwrap();
        // Half of this line is written.
        lines.write(b"second\n").unwrap();
        assert_eq!(lost(&lines), None);
        lines.write(b"third\n").unwrap();
        lines.write(b"fourth\n").unwrap();
        assert_eq!(lost(&lines), Some(2));
        lines.output.free = 100;
        lines.write(b"fifth\n").unwrap();
        assert_eq!(lost(&lines), None);
        assert_eq!(lines.output.content, b"first\nsecond\nfifth\n");
        lines.output.free = 0;
        lines.write(b"sixth\n").unwrap();
        assert!(lines.end().unwrap_err().ends_with("lost lines: 1"));
    }

    #[tokio::test]
    async fn the_output_ends_although_clones_of_it_exist() {
        let (output, mut writer) = Output::start_with(io::sink, true).unwrap();
        let _clone = output.clone();
        output.send(Report::Stopped { name: "a".to_owned() }).await;
        timeout(Duration::from_secs(60), output.finish(&mut writer)).await.unwrap().unwrap();
    }
}
