//! Broadcasts. Each payload begins with [`MARK`] and the number of its broadcast.

use std::rc::Rc;
use std::time::Duration;

use super::application::noise;
use crate::check::World;
use crate::world::Process;

/// The first bytes of a broadcast. A call has its number there, which is never this large.
const MARK: [u8; 8] = [0xff; 8];

/// Sends one broadcast from this process.
pub(super) async fn send(world: Rc<World>, from: Rc<Process>, bytes: usize) {
    let Some(node) = from.node() else { return };
    let ledger = &world.checks.broadcasts;
    let number = ledger.begin(&world, &from);

    let head = [MARK, (number as u64).to_le_bytes()].concat();
    let mut payload = noise(number as u64, bytes.max(head.len()));
    payload[..head.len()].copy_from_slice(&head);

    let result = node.broadcast(payload).await;
    world.log_call(format_args!("broadcast {number} of {from} returns {result:?}"));
    if result.is_ok() {
        ledger.accept(number, world.now());
    }
}

/// Sends up to `most` broadcasts, one after the other, until this time.
pub(super) async fn flood(
    world: Rc<World>,
    from: Rc<Process>,
    bytes: usize,
    most: usize,
    until: Duration,
) {
    for _ in (0..most).take_while(|_| world.now() < until) {
        send(Rc::clone(&world), Rc::clone(&from), bytes).await;
    }
}

/// Records that an application has received a payload, if that is a broadcast. Returns whether it
/// is one.
pub(super) fn receive(world: &World, process: &Process, payload: &[u8]) -> bool {
    let Some(number) = payload.strip_prefix(&MARK).and_then(<[u8]>::first_chunk) else {
        return false;
    };
    for _ in 0..world.recorded_deliveries() {
        world.checks.broadcasts.deliver(world, u64::from_le_bytes(*number) as usize, process);
    }
    true
}
