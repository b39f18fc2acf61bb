//! Fires the state machine's timers only after processing packets that have already arrived.
//!
//! After a process pause, replies may be sitting in a socket buffer, invisible until the runtime
//! polls the socket. Firing timers first would make this node suspect members that did reply.
//!
//! A reply can still be missed if another task or thread has to forward it, as with TCP and QUIC.
//! The state machine's contact checks and death verification limit the damage.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::task::coop::unconstrained;

use super::Driver;
use super::now;
use super::packets::receive;

/// The maximum number of packet batches that are handled before due timers.
const CATCH_UP_TURNS: usize = 64;
/// The age at which the runtime's check of its sockets is outdated.
const STALE_SOCKETS: Duration = Duration::from_millis(10);
/// The maximum number of checks before due timers. On an overloaded runtime, each check is outdated
/// when this task resumes.
const MAX_SOCKET_CHECKS: usize = 2;
/// If timers are at least this late, this process may have missed answers. The delay is recorded
/// and reported to the state machine.
const STALLED: Duration = Duration::from_millis(100);

impl Driver {
    /// Handles the due timers. `due` is the time of the next timer when the turn began.
    pub(super) async fn handle_timers(&mut self, due: Option<Instant>, is_woken_by_timer: bool) {
        if let Some(due) = due.filter(|due| *due <= now()) {
            // The runtime checks its sockets before it fires a timer.
            if !is_woken_by_timer || now() - due >= STALE_SOCKETS {
                check_sockets().await;
            }
            self.note_stall(now() - due);
            // After a receive error, the socket is not read until its backoff ends.
            if self.receive_paused_until.is_none() {
                self.catch_up().await;
            }
        }
        self.machine.handle_timeout(now());
    }

    fn note_stall(&mut self, late: Duration) {
        if late >= STALLED {
            self.shared.context.meter.stalled(late);
            self.machine.handle_stall(late, now());
            self.log.stalled(late, self.machine.config().probe_timeout);
        }
    }

    /// Handles the packets that have already arrived. Without `unconstrained`, tokio's task budget
    /// would stop the reading after 128 packets.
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

/// Lets the runtime check its sockets, which it does before it resumes a task that has yielded.
///
/// Another task can block the thread between the check and the resumption. The check is then
/// repeated.
async fn check_sockets() {
    for _ in 0..MAX_SOCKET_CHECKS {
        let began = now();
        tokio::task::yield_now().await;
        if now() - began < STALE_SOCKETS {
            return;
        }
    }
}
