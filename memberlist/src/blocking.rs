//! Runs blocking calls so that they delay no task, and so that tests with a paused clock repeat exactly.
//!
//! Normally, a call runs on one of tokio's threads for blocking work. Its end then races with the other tasks. A paused clock
//! stands still during such a call anyway, so there the runtime waits for the call, and nothing races.

use std::cell::RefCell;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use memberlist_transport::lock;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The real time after which a runtime with a paused clock stops waiting for a call of the application.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// How long a call waits for one of tokio's threads before it gets its own.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(50);

/// The place of the last job that timed out in tokio's queue. While that place exists, further calls avoid the queue, so
/// that abandoned places do not add up.
static ABANDONED_PLACE: Mutex<Weak<()>> = Mutex::new(Weak::new());

/// Returns whether the runtime's clock stands still while the real one advances. tokio has no function for this question.
fn is_clock_paused() -> bool {
    if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
        return false;
    }
    let before = tokio::time::Instant::now();
    let real = std::time::Instant::now();
    while std::time::Instant::now() == real {
        std::hint::spin_loop();
    }
    tokio::time::Instant::now() == before
}

/// Starts a thread in the context of the current runtime.
fn spawn_thread(job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = Handle::current();
    let in_context = move || {
        let _entered = runtime.enter();
        job();
    };
    std::thread::Builder::new().name("memberlist-call".to_owned()).spawn(in_context).map(drop)
}

/// Runs a call on one of tokio's threads, or on its own if the application keeps those busy.
///
/// Returns `None` if the call panics or the runtime shuts down.
async fn run_promptly<R: Send + 'static>(call: impl FnOnce() -> R + Send + 'static) -> Option<R> {
    let (sender, mut result) = oneshot::channel();
    let unstarted = Arc::new(Mutex::new(Some((call, sender))));
    // Only the first clone of the job that starts makes the call.
    let job = move || {
        let Some((call, sender)) = lock(&unstarted).take() else { return };
        // An error means that the caller has stopped waiting.
        let _ = sender.send(call());
    };

    let is_queue_stuck = lock(&ABANDONED_PLACE).strong_count() > 0;
    if !is_queue_stuck {
        let place = enqueue(job.clone());
        if let Ok(ended) = timeout(MAX_QUEUE_TIME, &mut result).await {
            return ended.ok();
        }
        let has_started = place.strong_count() == 0;
        if has_started {
            // A runtime that shuts down discards its queue. The wait then ends with the last clone of the job.
            drop(job);
            return result.await.ok();
        }
        *lock(&ABANDONED_PLACE) = place;
    }

    // At the system's limit of threads, the call must wait after all.
    if spawn_thread(job.clone()).is_err() {
        spawn_blocking(job);
    }
    result.await.ok()
}

/// Queues a job for tokio's threads. The returned place exists until the job starts.
fn enqueue(job: impl FnOnce() + Send + 'static) -> Weak<()> {
    let place = Arc::new(());
    let observed = Arc::downgrade(&place);
    spawn_blocking(move || {
        drop(place);
        job();
    });
    observed
}

/// Runs a call that reads or writes files.
///
/// # Errors
/// Fails if the call panics on another thread, or the runtime shuts down.
#[cfg(feature = "encryption")]
pub(crate) async fn file_call<R: Send + 'static>(
    call: impl FnOnce() -> R + Send + 'static,
) -> io::Result<R> {
    if is_clock_paused() {
        return Ok(call());
    }
    run_promptly(call).await.ok_or_else(|| io::Error::other("the access to a key file was aborted"))
}

/// Runs calls of the application.
///
/// Such a call may wait for a task, so it always needs a thread of its own, and the runtime cannot wait without a limit.
pub(crate) struct ApplicationCalls {
    /// Whether a call has exceeded [`MAX_WAIT`]. The runtime then waits for no further call of any of its nodes.
    has_blocked: Arc<AtomicBool>,
}

impl ApplicationCalls {
    pub(crate) fn new() -> Self {
        thread_local! {
            /// A runtime with a paused clock has one thread. The flag ends with the last node of that runtime.
            static HAS_BLOCKED: RefCell<Weak<AtomicBool>> = const { RefCell::new(Weak::new()) };
        }
        let has_blocked = HAS_BLOCKED.with_borrow(Weak::upgrade).unwrap_or_default();
        HAS_BLOCKED.set(Arc::downgrade(&has_blocked));
        Self { has_blocked }
    }

    /// Returns the result of the call, or `None` if it panics or the runtime shuts down.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        call: impl FnOnce() -> R + Send + 'static,
    ) -> Option<R> {
        if !is_clock_paused() {
            return run_promptly(call).await;
        }
        if self.has_blocked.load(Ordering::Relaxed) {
            return spawn_blocking(call).await.ok();
        }

        let runtime = Handle::current();
        let (sender, result) = mpsc::channel();
        // A thread of tokio would wake the runtime at its end, and so shift the order of later tasks.
        std::thread::spawn(move || {
            let _entered = runtime.enter();
            // An error means that the runtime has shut down.
            let _ = sender.send(call());
        });
        match result.recv_timeout(MAX_WAIT) {
            Err(RecvTimeoutError::Timeout) => {
                self.has_blocked.store(true, Ordering::Relaxed);
                // This keeps the clock still for the rest of the call.
                spawn_blocking(move || result.recv().ok()).await.ok()?
            }
            ended => ended.ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn only_a_paused_clock_counts_as_paused() {
        assert!((0..10_000).all(|_| !is_clock_paused()));
        tokio::time::pause();
        assert!(is_clock_paused());
    }

    #[tokio::test(start_paused = true)]
    async fn no_task_runs_during_a_call_under_a_paused_clock() {
        let other = tokio::spawn(async {});
        let call = move || {
            std::thread::sleep(Duration::from_millis(20));
            other.is_finished()
        };
        assert_eq!(ApplicationCalls::new().run(call).await, Some(false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_can_wait_for_a_task_under_a_paused_clock() {
        let began = Instant::now();
        let (sender, received) = oneshot::channel();
        tokio::spawn(async move { sender.send(7) });
        let other_node = ApplicationCalls::new();
        let result = ApplicationCalls::new().run(|| received.blocking_recv()).await;
        assert_eq!((result, began.elapsed()), (Some(Ok(7)), Duration::ZERO));
        assert!(other_node.has_blocked.load(Ordering::Relaxed));
        drop(other_node);
        assert!(!ApplicationCalls::new().has_blocked.load(Ordering::Relaxed));
    }
}
