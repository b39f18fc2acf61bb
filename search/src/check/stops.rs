//! The promises about calls from and to a process that leaves.

use std::time::Duration;

use super::calls::Call;
use super::limits::transfer;
use super::{Promise, World};
use crate::scenario::{CallKind, LEAVE_TIMEOUT, SLOW_READ_TIME};
use crate::world::Process;

/// The time in which QUIC repeats the lost first packet of a handshake.
const RETRANSMISSION_TIME: Duration = Duration::from_secs(1);
/// The bytes that a new QUIC connection sends in a round trip. After an early loss, this window
/// grows only slowly.
const INITIAL_WINDOW_BYTES: usize = 12_000;

/// Returns the promise that a failed call breaks, if any. One of its two processes has begun to
/// leave.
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

    let was_queued = call.began + time_on_wire(world, call) < shutdown_at;
    (was_queued && may_be_delivered).then_some(Promise::QueuedRequestIsRepeatable)
}

/// Returns whether a message that is read only now should have been read before its receiver
/// exited. The search keeps reading after an exit, whereas a real process couldn't.
pub(super) fn is_lost_at_exit(world: &World, call: &Call, receiver: &Process) -> bool {
    let Some((began, exited)) = receiver.shutdown_at.get().zip(receiver.exited_at.get()) else {
        return false;
    };
    let since_stop = world.last(world.now() - began + SLOW_READ_TIME * 10);
    call.kind == CallKind::Message
        && world.scenario.settings.is_native()
        && exited < began + LEAVE_TIMEOUT / 2
        && !world.scenario.is_stalled(receiver.slot, &since_stop)
}

/// Returns the time that a request may need to reach the queue.
fn time_on_wire(world: &World, call: &Call) -> Duration {
    let settings = &world.scenario.settings;
    let round_trip = settings.delay * 2;
    // A message of the same size accompanies each request.
    let windows = if settings.uses_quic() { 2 * call.bytes / INITIAL_WINDOW_BYTES } else { 0 };
    transfer(call.bytes, round_trip) + round_trip * windows as u32 + RETRANSMISSION_TIME
}
