//! A queue of push/pulls that peers have started.
//!
//! The state machine serves `max_push_pulls` push/pulls at the same time. Up to as many wait in this queue, as
//! long as the tasks of their streams wait. The states in the queue still count towards the memory limit of streams.
//! The queue is short enough that the last entry has a chance to be served in time.

use std::collections::VecDeque;
use std::time::Instant;

use memberlist_protocol::{ExchangeError, Membership};

use crate::command::QueuedPushPull;

/// The waiting push/pulls, at most as many as are served at the same time.
#[derive(Default)]
pub(crate) struct PushPullQueue(VecDeque<QueuedPushPull>);

impl PushPullQueue {
    /// Serves a push/pull, queues it, or rejects it if the queue is full.
    pub(crate) fn push(&mut self, asking: QueuedPushPull, machine: &mut Membership, now: Instant) {
        // Abandoned requests must not use memory or a place in the queue.
        self.0.retain(|asking| !asking.started.is_closed());
        let limit = machine.config().max_push_pulls;
        if machine.has_push_pull_place() && self.0.is_empty() {
            serve(asking, machine, now);
        } else if self.0.len() < limit {
            self.0.push_back(asking);
        } else {
            let (peer, retry_after) = (asking.peer, machine.config().stream_timeout);
            let busy = ExchangeError::Busy { peer, attempts: 1, retry_after };
            // The stream's task may have ended.
            let _ = asking.reply.send(Err(busy));
        }
    }

    /// Serves queued push/pulls as long as the state machine accepts them.
    pub(crate) fn serve(&mut self, machine: &mut Membership, now: Instant) {
        while machine.has_push_pull_place() {
            let Some(asking) = self.0.pop_front() else { return };
            serve(asking, machine, now);
        }
    }
}

fn serve(
    QueuedPushPull { peer, state, started, reply }: QueuedPushPull,
    machine: &mut Membership,
    now: Instant,
) {
    if started.send(()).is_err() {
        return;
    }
    let served = machine.serve_push_pull(&peer, &state);
    // An accepted push/pull must be finished, even if its task has stopped waiting. A rejected one need not be.
    if let Err(Ok(_)) = reply.send(served.map(|records| (records, state))) {
        machine.finish_push_pull(peer, None, now);
    }
}
