//! Fires the state machine's timers only after processing packets that have already arrived.
//!
//! After a process pause, replies may be sitting in a socket buffer, invisible until the runtime
//! polls the socket. Firing timers first would make this node suspect members that did reply.
//!
//! A reply can still be missed if another task or thread has to forward it, as with TCP and QUIC.
//! The state machine's contact checks and death verification limit the damage.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant, SystemTime};

use tokio::task::coop::unconstrained;

use super::Driver;
use super::now;
use super::packets::receive;

/// How many packet batches to drain before firing timers regardless.
const CATCH_UP_TURNS: usize = 64;
/// If the runtime last polled its sockets this long ago, make it poll again.
const STALE_SOCKETS: Duration = Duration::from_millis(10);
/// Bounds the retries, because on an overloaded runtime every poll is stale by the time this task
/// resumes.
const MAX_SOCKET_CHECKS: usize = 2;
/// Timers this late count as a stall, during which we may have missed replies.
const STALLED: Duration = Duration::from_millis(100);
/// A smaller jump of the wall clock may just be a correction.
const MIN_SUSPENSION: Duration = Duration::from_secs(5);

impl Driver {
    /// Fires expired timers. `due` is the deadline that this iteration started with.
    pub(super) async fn handle_timers(&mut self, due: Option<Instant>, is_woken_by_timer: bool) {
        if let Some(due) = due.filter(|due| *due <= now()) {
            // A punctual timer wake-up means that the runtime has just polled its sockets.
            if !is_woken_by_timer || now() - due >= STALE_SOCKETS {
                check_sockets().await;
            }
            self.note_stall(now() - due);
            if self.receive_paused_until.is_none() {
                self.catch_up().await;
            }
        }
        self.machine.handle_timeout(now());
    }

    /// Detects that the host was suspended, during which only the wall clock keeps running.
    pub(super) fn note_suspension(&mut self) {
        let (monotonic, wall) = std::mem::replace(&mut self.clocks, (now(), SystemTime::now()));
        let passed = self.clocks.1.duration_since(wall).unwrap_or_default();
        let jump = passed.saturating_sub(self.clocks.0 - monotonic);
        // A paused clock stands still whenever the test computes.
        if jump >= MIN_SUSPENSION && !self.shared.context.is_simulated {
            self.machine.note_suspension(jump);
        }
    }

    fn note_stall(&mut self, late: Duration) {
        if late >= STALLED {
            self.shared.context.meter.stalled(late);
            self.machine.handle_stall(late, now());
            self.log.stalled(late, self.machine.config().probe_timeout);
        }
    }

    /// Drains packets that have already arrived. Without `unconstrained`, tokio's coop budget would
    /// stop us after 128.
    async fn catch_up(&mut self) {
        for _ in 0..CATCH_UP_TURNS {
            let machine = &mut self.machine;
            let log = &self.log;
            let transport = &*self.transport;
            let received =
                poll_fn(|cx| Poll::Ready(receive(cx, transport, &self.shared, machine, log)));
            if !matches!(unconstrained(received).await, Poll::Ready(Ok(()))) {
                return;
            }
        }
    }
}

/// Yields, because the runtime polls its sockets before resuming a yielded task. Retries if another
/// task blocked the thread in between.
async fn check_sockets() {
    for _ in 0..MAX_SOCKET_CHECKS {
        let began = now();
        tokio::task::yield_now().await;
        if now() - began < STALE_SOCKETS {
            return;
        }
    }
}
