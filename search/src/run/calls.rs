//! Reliable messages and requests. Each payload begins with the number of its call.

use std::rc::Rc;
use std::time::Duration;

use memberlist::{Bytes, IncomingRequest};
use tokio::time::{sleep, timeout};

use super::application::noise;
use crate::check::World;
use crate::check::calls::{Call, End};
use crate::scenario::{CallKind, Calls, Handler};
use crate::world::{Plant, Process};

const NUMBER_BYTES: usize = size_of::<u64>();

/// Starts one call on each route of the step.
pub(super) fn start_round(world: &Rc<World>, calls: Calls) {
    for from in calls.from.iter().filter_map(|slot| world.in_slot(slot)) {
        let receivers = calls.to.iter().filter(|slot| *slot != from.slot);
        for to in receivers.filter_map(|slot| world.in_slot(slot)) {
            let (world, sender) = (Rc::clone(world), Rc::clone(&from));
            from.spawn(async move {
                let calling = call(&world, &sender, &to, calls.kind, calls.bytes);
                // The call records that it was dropped.
                let _ = timeout(calls.dropped_after.unwrap_or(Duration::MAX), calling).await;
            });
        }
    }
}

/// Records the end of a call, also if its future is dropped.
struct OpenCall<'a> {
    world: &'a World,
    number: usize,
    end: End,
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        let end = std::mem::replace(&mut self.end, End::Dropped);
        self.world.log_call(format_args!("call {} ends: {end:?}", self.number));
        self.world.checks.calls.end(self.number, end, self.world.now());
    }
}

pub(super) async fn call(
    world: &World,
    from: &Rc<Process>,
    to: &Rc<Process>,
    kind: CallKind,
    bytes: usize,
) {
    let Some(node) = from.node() else { return };
    let number = world.checks.calls.begin(Call::new(from, to, kind, bytes, world.now()));
    world.log_call(format_args!("call {number} begins: {from} sends {to} {kind}"));
    let mut open = OpenCall { world, number, end: End::Dropped };
    let head = (number as u64).to_le_bytes();
    let mut payload = noise(number as u64, bytes.max(NUMBER_BYTES));
    payload[..NUMBER_BYTES].copy_from_slice(&head);
    open.end = match kind {
        CallKind::Message => match node.send_reliable(&to.name, payload).await {
            Ok(()) => End::Delivered,
            Err(error) => End::Failed { error: error.to_string(), may_be_delivered: true },
        },
        CallKind::Request { timeout, .. } => match node.request(&to.name, payload, timeout).await {
            Ok(answer) if answer == head[..] => End::Delivered,
            Ok(_) => End::WrongAnswer,
            Err(error) => {
                End::Failed { may_be_delivered: error.may_be_delivered(), error: error.to_string() }
            }
        },
    };
    if world.plant == Some(Plant::LateReturn) {
        sleep(Duration::from_secs(200)).await;
    }
}

/// Records that an application has received a payload. Returns the number of its call.
pub(super) fn receive(world: &World, process: &Process, payload: &Bytes) -> usize {
    let head = payload.first_chunk().expect("each payload begins with a number");
    let number = u64::from_le_bytes(*head) as usize;
    for _ in 0..world.recorded_deliveries() {
        world.checks.calls.deliver(world, number, process);
    }
    number
}

pub(super) async fn answer(
    world: Rc<World>,
    process: Rc<Process>,
    number: usize,
    request: IncomingRequest,
) {
    let (sender, kind) = world.checks.calls.sender_and_kind(number);
    match kind {
        CallKind::Request { handler: Handler::Works(time), .. } => sleep(time).await,
        CallKind::Request { handler: Handler::Nested, timeout } => {
            let kind = CallKind::Request { timeout, handler: Handler::Works(Duration::ZERO) };
            call(&world, &process, &sender, kind, NUMBER_BYTES).await;
        }
        CallKind::Message => {}
    }
    let head = Bytes::copy_from_slice(&request.payload[..NUMBER_BYTES]);
    request.respond(head);
}
