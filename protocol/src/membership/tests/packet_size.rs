//! The packet size on paths that lose large packets.

use std::sync::{Arc, Mutex};

use super::*;
use crate::membership::{Application, Priority, Relation};

const SAFE_BYTES: usize = 1000;
/// A message of this size needs a packet above the safe size.
const LARGE_BYTES: usize = 1200;

/// Returns a node with more updates than fit one packet.
fn busy() -> SingleNode {
    let mut one = SingleNode::with_members(quiet(), 9);
    one.healthy = true;
    one.machine.set_safe_packet_bytes(SAFE_BYTES);
    let updates: Vec<_> = (10..100).map(name).collect();
    for (i, name) in (10..).zip(&updates) {
        let meta = [7; 200];
        one.receive(1, &[Message::Alive(Alive { meta: &meta, ..alive(name, i, 1) })]);
    }
    one.sent();
    one
}

fn len(sent: &Sent) -> usize {
    sent.bytes.len() + ROOM.head + ROOM.tail
}

#[test]
fn updates_never_fill_a_packet_above_the_safe_size() {
    let mut one = busy();
    one.advance(secs(10));
    let largest = one.sent().iter().map(len).max().unwrap();
    assert!((SAFE_BYTES - 250..=SAFE_BYTES).contains(&largest), "{largest}");
}

#[test]
fn only_a_large_message_exceeds_the_safe_packet_size() {
    let mut one = busy();
    let (payload, now) = ([1; LARGE_BYTES], one.now);
    one.machine.broadcast(&payload, Relation::Unique, Priority::Normal, now).unwrap();
    one.machine.send(Peer::named(addr(1), id(1)), payload.to_vec().into()).unwrap();
    one.advance(secs(10));
    let sent = one.sent();
    for kind in [MessageKind::Broadcast, MessageKind::User] {
        assert!(sent.iter().any(|sent| sent.kinds().contains(&kind)), "no {kind:?}");
    }
    let mut pings = sent.iter().filter(|sent| sent.kinds()[0] == MessageKind::Ping);
    assert!(pings.all(|ping| len(ping) <= SAFE_BYTES));
}

#[test]
fn small_broadcasts_never_fill_a_packet_above_the_safe_size() {
    let mut one = busy();
    let now = one.now;
    for number in 0..40 {
        one.machine.broadcast(&[number; 100], Relation::Unique, Priority::Normal, now).unwrap();
    }

    one.advance(secs(10));
    let largest = one.sent().iter().map(len).max().unwrap();
    assert!(largest <= SAFE_BYTES, "{largest}");
}

/// An application that supplies each of its broadcasts once, as soon as it fits.
struct Supplier(Arc<Mutex<Vec<Bytes>>>);

impl Application for Supplier {
    fn has_user_broadcasts(&mut self) -> bool {
        !self.0.lock().unwrap().is_empty()
    }

    fn user_broadcasts(&mut self, overhead: usize, limit: usize) -> Vec<Bytes> {
        let mut waiting = self.0.lock().unwrap();
        let fitting = waiting.len().min(limit / (waiting[0].len() + overhead));
        waiting.drain(..fitting).collect()
    }
}

#[test]
fn only_a_large_broadcast_of_the_application_exceeds_the_safe_size() {
    const COUNT: usize = 30;
    for bytes in [40, 100, 600, LARGE_BYTES] {
        let waiting = Arc::default();
        let mut one = SingleNode::with_app(quiet(), Supplier(Arc::clone(&waiting)));
        one.add_members([1]);
        one.healthy = true;
        one.machine.set_safe_packet_bytes(SAFE_BYTES);

        *waiting.lock().unwrap() = vec![vec![7; bytes].into(); COUNT];
        one.machine.user_broadcasts_available(one.now);
        one.advance(secs(30));

        let sent = one.sent();
        let kinds = sent.iter().flat_map(Sent::kinds);
        assert_eq!(kinds.filter(|kind| *kind == MessageKind::User).count(), COUNT);
        let largest = sent.iter().map(len).max().unwrap();
        assert_eq!(largest > SAFE_BYTES, bytes == LARGE_BYTES, "{bytes}: {largest}");
    }
}
