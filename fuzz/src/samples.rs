//! Valid messages and records, from which the seeds are encoded.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use memberlist_protocol::message::{
    Ack, Alive, Broadcast, BroadcastKind, CrashCheck, CrashStep, Dead, Early, Fragment,
    IndirectPing, Message, Nack, Ping, PingSource, Suspect, View,
};
use memberlist_protocol::wire::stream::{RemoteRecord, SnapshotRecord};
use memberlist_protocol::{Extensions, Node, NodeId, NodeState, Versions};

pub const V4: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 7946);
pub const V6: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), 7946);

/// An extension field with capabilities, a former address and a zone.
pub const EXTENSIONS: &[u8] = b"\x01\x01\x0f\x02\x07\x04\x0a\0\0\x02\x0a\x1f\x03\x04east";

/// A payload that is long and regular enough to be compressed.
pub const COMPRESSIBLE: &[u8] = &[7; 300];

const SOURCE: Option<PingSource<'_>> = Some(PingSource { node: "b", addr: V6 });
pub const PING: Ping<'_> = Ping { sequence: 300, node: "a", source: SOURCE, native: true };
pub const ACK: Ack<'_> = Ack { sequence: 70_000, payload: b"payload", native: true };

pub fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Returns one message of each variant.
pub fn messages() -> Vec<Message<'static>> {
    let suspect = Suspect { incarnation: 1, node: "a", from: "b" };
    let dead = Dead { incarnation: u32::MAX, node: "a", from: "b" };
    let alive = Alive {
        incarnation: 2,
        node: "a",
        addr: V4,
        wide_ipv4: false,
        meta: b"meta",
        versions: Versions::default(),
    };
    let indirect = IndirectPing { sequence: 1, node: "a", target: V4, nack: true, source: SOURCE };
    let kind = BroadcastKind::Named([3; 5]);
    let broadcast = Broadcast {
        origin: "a",
        epoch: 9,
        sequence: 1 << 40,
        hops: 2,
        priority: 1,
        payload: b"x",
        kind,
        fanout: 5,
    };
    vec![
        Message::Ping(PING),
        Message::IndirectPing(indirect),
        Message::Ack(ACK),
        Message::Nack(Nack { sequence: 1 }),
        Message::Suspect(suspect),
        Message::WitnessedSuspect(suspect),
        Message::Alive(alive),
        Message::announcement(Alive { wide_ipv4: true, ..alive }, EXTENSIONS),
        Message::Dead(dead),
        Message::ProvenDead(dead),
        Message::User(COMPRESSIBLE),
        Message::Broadcast(broadcast),
        Message::Fragment(Fragment { index: 0, count: 2, part: broadcast }),
        Message::View(View { digest: 5, node: "a", ask: true }),
        Message::Sync(&[4; 9]),
        Message::Heads(b"\x01a\x01\x01RUN KEY.\x03"),
        Message::MemberState(b"abc\x03\x01a\x01a\0\0\0\x01\x02\0\0\x01k\x01\x01\x01v\0"),
        Message::Early(Early { id: [6; 16], origin: "a", payload: b"hi" }),
        Message::Early(Early { id: [6; 16], origin: "", payload: b"" }),
        Message::CrashCheck(CrashCheck { step: CrashStep::Refused, incarnation: 1, node: "a" }),
    ]
}

/// Returns a record with extensions, and a record without them.
pub fn records() -> Vec<SnapshotRecord> {
    let mut extended = Node::new(id("a"), V4, "meta".into(), Versions::default());
    extended.extensions = Extensions::from_bytes(EXTENSIONS).unwrap();
    let plain = Node::new(id("b"), V6, "".into(), Versions::default());
    vec![
        SnapshotRecord { node: Arc::new(extended), incarnation: 1, state: NodeState::Alive },
        SnapshotRecord { node: Arc::new(plain), incarnation: 300, state: NodeState::Dead },
    ]
}

/// Converts received records to the type that the encoders take.
pub fn snapshot(records: &[RemoteRecord]) -> Vec<SnapshotRecord> {
    let convert = |record: &RemoteRecord| SnapshotRecord {
        node: Arc::new(record.node.clone()),
        incarnation: record.incarnation,
        state: record.state,
    };
    records.iter().map(convert).collect()
}
