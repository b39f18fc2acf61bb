//! The examples of `docs/WIRE.md` must equal the output of the encoders.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::hex;
use crate::Extensions;
use crate::message::{Alive, Early, Message, Ping, PingSource};
use crate::node::{Node, NodeId, NodeState, Versions};
use crate::replay::{ReplayGuard, SessionId};
use crate::wire::stream::{FrameNumber, MessageFrames, PushPullStart, SnapshotRecord, preamble};
use crate::wire::{Dialect, PacketWriter, Room};

const FORMAT: Dialect = Dialect::Native;

/// Returns the blocks of the page that have the mark `hex NAME`. In a line, the bytes end at a
/// semicolon.
fn documented() -> BTreeMap<&'static str, Vec<u8>> {
    let mut blocks = BTreeMap::new();
    let mut lines = include_str!("../../../../docs/WIRE.md").lines();
    while let Some(line) = lines.next() {
        let Some(name) = line.strip_prefix("```hex ") else {
            continue;
        };
        let digits: String = lines
            .by_ref()
            .take_while(|line| !line.starts_with("```"))
            .map(|line| line.split(';').next().unwrap_or_default())
            .collect();
        assert!(blocks.insert(name, hex(&digits)).is_none(), "{name} is there twice");
    }
    blocks
}

fn source() -> PingSource<'static> {
    PingSource { node: "a", addr: "10.0.0.1:7946".parse().unwrap() }
}

fn packet() -> Vec<u8> {
    let mut buf = Vec::new();
    let room = Room { head: 0, tail: 0, max_packet_bytes: 1400 };
    let mut writer = PacketWriter::new(&mut buf, FORMAT, true, room);
    assert!(writer.push(&Message::Ping(Ping {
        sequence: 7,
        node: "b",
        source: Some(source()),
        native: true
    })));
    let alive = Alive {
        incarnation: 300,
        node: "c",
        addr: "[2001:db8::1]:7946".parse().unwrap(),
        wide_ipv4: false,
        meta: b"web",
        versions: Versions::default(),
    };
    assert!(writer.push(&Message::announcement(alive, &[1, 1, 3])));
    writer.finish();
    buf
}

fn early_copy() -> Vec<u8> {
    let mut buf = Vec::new();
    let room = Room { head: 0, tail: 0, max_packet_bytes: 1400 };
    let mut writer = PacketWriter::new(&mut buf, FORMAT, false, room);
    let [sender, receiver] = [[0xaa; 5], [0xbb; 5]].map(SessionId::from_bytes);
    assert!(writer.push_stamp(ReplayGuard::new(sender).stamp(receiver)));

    assert!(writer.push(&Message::Early(Early { id: [7; 16], origin: "a", payload: b"hello" })));
    writer.finish();
    buf
}

fn stream() -> Vec<u8> {
    let a = NodeId::new("a").unwrap();
    let addr = source().addr;
    let mut node = Node::new(a.clone(), addr, b"web".as_slice().into(), Versions::default());
    node.extensions = Extensions::from_bytes(&[1, 1, 3]).unwrap();
    let record = SnapshotRecord { node: Arc::new(node), incarnation: 1, state: NodeState::Alive };
    let start = PushPullStart { from: a, to: None, join: true };
    let (mut bytes, mut number) = (Vec::new(), FrameNumber::default());
    preamble(FORMAT, &mut bytes);
    for mut frames in [
        MessageFrames::push_pull(FORMAT, start, [record].into(), "state".into()),
        MessageFrames::request(1, "hello".into()),
    ] {
        while frames.next_record(&mut number, &mut bytes) {}
    }
    bytes
}

#[test]
fn the_encoders_write_the_documented_examples() {
    let written =
        BTreeMap::from([("packet", packet()), ("early", early_copy()), ("stream", stream())]);
    for (name, bytes) in &written {
        let documented = documented().remove(name).unwrap_or_default();
        assert_eq!(format!("{documented:02x?}"), format!("{bytes:02x?}"), "example {name}");
    }
    assert_eq!(documented(), written);
}
