//! The promises about requests from and to a process that leaves on an ordinary day.

use std::time::Duration;

use super::calls::Call;
use super::limits::transfer;
use super::{Promise, World};
use crate::scenario::{CallKind, LEAVE_TIMEOUT};

/// The time in which QUIC repeats the lost first packet of a handshake.
const RETRANSMISSION_TIME: Duration = Duration::from_secs(1);

/// Returns the promise that a failed call breaks, if any. One of its two processes has begun to leave.
pub(super) fn broken_promise(
    world: &World,
    call: &Call,
    ended: Duration,
    may_be_delivered: bool,
) -> Option<Promise> {
    let has_caller_exited = call.from.shutdown_at.get().is_some_and(|at| at <= ended);
    if call.kind == CallKind::Message || has_caller_exited {
        return None;
    }
    if call.to.ran_since(ended) {
        return Some(Promise::ListedCanBeCalled);
    }

    let shutdown_at = call.to.shutdown_at.get().unwrap_or(Duration::MAX);
    if let Some(taken_at) = call.taken_at {
        let is_in_time = taken_at + call.work() < shutdown_at.saturating_add(LEAVE_TIMEOUT / 2);
        return is_in_time.then_some(Promise::TakenRequestIsAnswered);
    }

    let time_on_wire =
        transfer(call.bytes, world.scenario.settings.delay * 2) + RETRANSMISSION_TIME;
    let was_queued = call.began + time_on_wire < shutdown_at;
    (was_queued && may_be_delivered).then_some(Promise::QueuedRequestIsRepeatable)
}
