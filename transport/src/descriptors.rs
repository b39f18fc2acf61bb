//! Keeps unused connections from taking the file descriptors that the process needs.
//!
//! The limit of descriptors belongs to the process, so all its nodes share the state of this
//! module. A stream that stays open only to save a later handshake needs a [`Spare`]. Spares take
//! at most a quarter of the limit. When the process still runs out of descriptors, [`reclaim`] asks
//! their owners to close the streams.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// The time in which a task closes its connection after it was asked to.
pub const CLOSE_TIME: Duration = Duration::from_millis(1);
/// How long a dial waits for spares. A stream that carries a message is closed only after its
/// answer.
const MAX_RECLAIM_TIME: Duration = Duration::from_millis(100);
/// Spares take at most this fraction of the limit. Connections for packets may take half of it.
const SPARE_DIVISOR: usize = 4;

static SPARES: AtomicUsize = AtomicUsize::new(0);
static SHORTAGE: Notify = Notify::const_new();

/// Returns the number of file descriptors that this process may open, or `usize::MAX` without a
/// limit.
pub fn limit() -> usize {
    #[cfg(unix)]
    if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        return usize::try_from(limit).unwrap_or(usize::MAX);
    }
    usize::MAX
}

/// Returns whether an error means that the process or the system has no free file descriptor.
pub fn is_exhausted(error: &io::Error) -> bool {
    #[cfg(unix)]
    let codes = [libc::EMFILE, libc::ENFILE];
    // WSAEMFILE
    #[cfg(not(unix))]
    let codes = [10024];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// The right to keep one unused stream open. Its owner closes the stream at the next [`shortage`].
#[derive(Debug)]
pub struct Spare(());

impl Spare {
    /// Returns a spare, unless the process has as many as its limit of descriptors allows.
    pub fn take() -> Option<Self> {
        let max = limit() / SPARE_DIVISOR;
        let increment = |spares| (spares < max).then_some(spares + 1);
        SPARES.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).ok().map(|_| Self(()))
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        SPARES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until the process runs out of file descriptors.
pub async fn shortage() {
    SHORTAGE.notified().await;
}

/// Closes the unused streams of the process if the error shows that no descriptor is free.
///
/// Returns whether there are such streams. The failed call may then succeed after [`CLOSE_TIME`].
pub fn reclaim(error: &io::Error) -> bool {
    let can_help = is_exhausted(error) && SPARES.load(Ordering::Relaxed) > 0;
    if can_help {
        SHORTAGE.notify_waiters();
    }
    can_help
}

/// Runs a call that opens a descriptor, and repeats it while [`reclaim`] may free one.
///
/// # Errors
/// Returns the error of the last call.
pub async fn with_reclaim<T, F>(mut open: impl FnMut() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut failed_at = None;
    loop {
        let error = match open().await {
            Err(error) if reclaim(&error) => error,
            opened => return opened,
        };
        if failed_at.get_or_insert_with(Instant::now).elapsed() >= MAX_RECLAIM_TIME {
            return Err(error);
        }
        sleep(CLOSE_TIME).await;
    }
}
