//! Heads, pulls of broadcasts and their responses, in any order, at one state machine.
//!
//! An input is a list of steps: an operation, a length, and that many bytes.

#![no_main]

use std::time::{Duration, Instant};

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::samples::{PING, V4, V6, id};
use memberlist_fuzz::seed_corpus;
use memberlist_protocol::message::{Alive, Message};
use memberlist_protocol::{
    Config, Dialect, Membership, OperationId, Peer, Room, StreamQuestion, StreamRequestKind,
    StreamResponse, Versions,
};

const PACKET_HEADER: &[u8] = b"\x4d\x01\x00";
/// The capabilities of a member that catches up.
const EXTENSIONS: &[u8] = b"\x01\x02\x73\x0f";

struct Node {
    machine: Membership,
    now: Instant,
    /// The running exchanges, and whether each is a pull.
    running: Vec<(OperationId, bool)>,
}

impl Node {
    /// Creates the node `a`, which lists the member `b`.
    fn new() -> Self {
        let now = Instant::now();
        let config = Config::lan();
        let machine =
            Membership::new(config, id("a"), V6, "".into(), 1, now, Box::new(())).unwrap();
        let mut node = Self { machine, now, running: Vec::new() };

        let versions = Versions::default();
        let alive =
            Alive { incarnation: 1, node: "b", addr: V4, meta: b"", versions, wide_ipv4: false };
        node.receive(Message::announcement(alive, EXTENSIONS));
        node
    }

    fn receive(&mut self, message: Message<'_>) {
        let mut packet = PACKET_HEADER.to_vec();
        for message in [Message::Ping(PING), message] {
            Dialect::Native.encode(&message, &mut packet);
        }
        self.machine.handle_packet(&Peer::from(V4), &packet, self.now).unwrap();
    }

    fn step(&mut self, operation: u8, body: &[u8]) {
        match operation % 4 {
            0 => self.receive(Message::Heads(body)),
            1 => {
                let question = StreamQuestion::CatchUp(body.to_vec().into());
                self.machine.answer_stream(&Peer::from(V4), Dialect::Native, question, self.now);
            }
            2 => {
                for (id, is_pull) in std::mem::take(&mut self.running) {
                    let pulled = StreamResponse::CatchUp(body.to_vec().into());
                    let response = if is_pull { pulled } else { StreamResponse::UserState };
                    self.machine.handle_stream_response(id, response, self.now);
                }
            }
            _ => {
                self.now += Duration::from_secs(body.len() as u64 * 4);
                self.machine.handle_timeout(self.now);
            }
        }

        let room = Room { head: 0, tail: 0, max_packet_bytes: 1400 };
        while self.machine.poll_transmit(&mut Vec::new(), &mut |_| room).is_some() {}
        while self.machine.poll_event().is_some() {}
        while let Some(request) = self.machine.poll_stream_request() {
            let is_pull = matches!(request.kind, StreamRequestKind::CatchUp { .. });
            if is_pull || request.kind == StreamRequestKind::FetchUserState {
                self.running.push((request.id, is_pull));
            }
        }
        self.machine.check_invariants(self.now);
        assert!(self.running.len() <= 5, "more than four pulls and one fetch are running");
    }
}

/// Returns whether the node has pulled a broadcast, and dropped nothing.
fn check(mut input: &[u8]) -> bool {
    let mut node = Node::new();
    while let [operation, len, rest @ ..] = input {
        let Some((body, rest)) = rest.split_at_checked(usize::from(*len)) else { break };
        node.step(*operation, body);
        input = rest;
    }
    let stats = node.machine.stats();
    stats.broadcasts_pulled > 0 && stats.drops_total() == 0
}

fn seeds() -> Vec<Vec<u8>> {
    let steps: [(u8, &[u8]); 5] = [
        (0, b"\x01b\x03\x01RUN KEY.\x03"),
        (2, b"\x01\x01b\x09\x03\x03\x01\x01\x64\x02\x02\x01\x05\x01x\x03\x02NAME.\x05\x01y"),
        (2, b"\0"),
        (1, b"\x01b\x01\xfa\xfa\x01RUN KEY.\x01\x01\x03\x04"),
        (3, &[0; 80]),
    ];
    vec![steps.map(|(operation, body)| [&[operation, body.len() as u8], body].concat()).concat()]
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
