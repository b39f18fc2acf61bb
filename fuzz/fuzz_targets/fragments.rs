//! Fragments of broadcasts, in any order, at one state machine.
//!
//! An input is a list of steps of five bytes: a sequence number, an index, a count, a length in
//! units of 64 bytes, and flags.

#![no_main]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::samples::{PING, V4, V6, id};
use memberlist_fuzz::seed_corpus;
use memberlist_protocol::message::{Broadcast, BroadcastKind, Fragment, Message};
use memberlist_protocol::{Config, Dialect, Event, Membership, Peer, Room};

const PACKET_HEADER: &[u8] = b"\x4d\x01\x00";
const UNLOGGED: u8 = 1;
const PAUSE: u8 = 2;

/// Returns whether the node has reassembled a broadcast, and dropped nothing.
fn check(input: &[u8]) -> bool {
    let mut now = Instant::now();
    let config = Config::lan();
    let mut machine =
        Membership::new(config, id("a"), V6, "".into(), 1, now, Box::new(())).unwrap();
    let mut delivered = BTreeSet::new();

    for &[sequence, index, count, units, flags] in input.as_chunks().0 {
        let payload = &[sequence, index].repeat(32 * usize::from(units));
        let kind =
            if flags & UNLOGGED == 0 { BroadcastKind::Unique } else { BroadcastKind::Unlogged };
        let sequence = sequence.into();
        let part = Broadcast {
            origin: "b",
            epoch: 1,
            sequence,
            hops: 0,
            priority: 1,
            payload,
            kind,
            fanout: flags >> 2,
        };
        let mut packet = PACKET_HEADER.to_vec();
        for message in [Message::Ping(PING), Message::Fragment(Fragment { index, count, part })] {
            Dialect::Native.encode(&message, &mut packet);
        }
        machine.handle_packet(&Peer::from(V4), &packet, now).unwrap();
        now += Duration::from_secs(if flags & PAUSE == 0 { 0 } else { 4 });
        machine.handle_timeout(now);

        let room = Room { head: 0, tail: 0, max_packet_bytes: 1400 };
        while machine.poll_transmit(&mut Vec::new(), &mut |_| room).is_some() {}
        while let Some(event) = machine.poll_event() {
            let Event::UserMessage { payload, .. } = event else { continue };
            assert!(payload.len() <= 16 << 10 && delivered.insert(payload[0]));
            assert!(payload.chunks(2).all(|pair| pair[0] == payload[0]), "broadcasts are mixed");
            assert!(payload.chunks(2).is_sorted(), "fragments are out of order");
        }
        machine.check_invariants(now);
    }
    !delivered.is_empty() && machine.stats().drops_total() == 0
}

fn seeds() -> Vec<Vec<u8>> {
    vec![[[1, 1, 2, 3, 20], [2, 0, 3, 1, 20], [1, 0, 2, 1, 22]].concat()]
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
