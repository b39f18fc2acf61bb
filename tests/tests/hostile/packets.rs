//! Invalid and forged packets.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist::protocol::message::{Alive, Dead, Message, Ping, Suspect};
use memberlist::protocol::wire::{PacketWriter, Room};
use memberlist::protocol::{Dialect, DropReason, Versions};
use memberlist::{Event, NodeState, Stats};
use memberlist_tests::wait::until_async;
use memberlist_tests::{EventLog, Setup, agree, until};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use super::{check_growth, cluster, newcomer_joins, resident_kib};

const LARGEST_PACKET: usize = 65_507;
const FLOOD: Duration = Duration::from_secs(4);

fn packet(messages: &[Message<'_>], limit: usize) -> Vec<u8> {
    let room = Room { head: 0, tail: 0, max_packet_bytes: limit };
    let mut buf = Vec::new();
    let mut writer = PacketWriter::new(&mut buf, Dialect::Native, true, room);
    for message in messages {
        if !writer.push(message) {
            break;
        }
    }
    writer.finish();
    buf
}

fn random_bytes(rng: &mut StdRng, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rng.fill_bytes(&mut bytes);
    bytes
}

/// Returns an invalid packet. Its kind depends on `turn`.
fn invalid_packet(rng: &mut StdRng, turn: u32) -> Vec<u8> {
    let len = rng.random_range(1..1400);
    let ping = Message::Ping(Ping { sequence: turn, node: "n0", source: None, native: true });
    match turn % 12 {
        // Random bytes.
        0 => random_bytes(rng, len),
        // The first bytes of Go's packets, without and with a label.
        1 => [vec![(turn / 12 % 14) as u8], random_bytes(rng, len)].concat(),
        2 => [vec![244, 5], random_bytes(rng, len)].concat(),
        // A valid start, with another version, with unknown flags, and with a wrong checksum.
        3 => [vec![0x4d, 2, 0], random_bytes(rng, len)].concat(),
        4 => [vec![0x4d, 1, 0x80], random_bytes(rng, len)].concat(),
        5 => [vec![0x4d, 1, 1], random_bytes(rng, len)].concat(),
        // Parts of unknown kinds, parts that are longer than the packet, and empty bodies.
        6 => vec![0x4d, 1, 0, 200, 3, 1, 2, 3, 201, 0],
        7 => vec![0x4d, 1, 0, 6, 0xff, 0xff, 0xff, 0xff, 0x0f, 1],
        8 => vec![0x4d, 1, 0, 6, 3, 0xff, 0xff, 0xff, 5, 0, 7, 1, 0xfb],
        // Parts of known kinds with random bodies, which are too short for an alive message.
        11 if turn % 24 == 11 => {
            let mut packet = vec![0x4d, 1, 0];
            for _ in 0..100 {
                packet.extend([rng.random_range(1..=9), 9]);
                packet.extend(random_bytes(rng, 9));
            }
            packet
        }
        // A truncated packet, and one with a changed bit.
        9 => packet(&[ping], 1400)[..(turn / 12 % 9) as usize + 1].to_vec(),
        10 => {
            let mut bytes = packet(&[ping], 1400);
            let at = rng.random_range(0..bytes.len());
            bytes[at] ^= 1 << rng.random_range(0..8);
            bytes
        }
        // The largest possible packet, sometimes with random bytes and sometimes full of pings.
        _ if turn % 240 == 23 => random_bytes(rng, LARGEST_PACKET),
        _ if turn % 240 == 143 => packet(&vec![ping; 10_000], LARGEST_PACKET),
        _ => Vec::new(),
    }
}

/// The node still answers probes, counts its drops by reason, and needs no more memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_survives_a_flood_of_invalid_packets() {
    let (cluster, nodes) = cluster(5000, |_| {}).await;
    let all: Vec<_> = nodes.iter().collect();
    let log = EventLog::of(all[1]).await;
    let attacker = UdpSocket::bind((all[0].addr().ip(), 0)).await.unwrap();
    let memory = resident_kib();
    let before = all[0].stats().await.unwrap();

    let mut rng = StdRng::seed_from_u64(7);
    let (start, mut turn) = (Instant::now(), 0);
    while start.elapsed() < FLOOD {
        for _ in 0..20 {
            // A packet is lost if the socket is full.
            let _ = attacker.send_to(&invalid_packet(&mut rng, turn), all[0].addr()).await;
            turn += 1;
        }
        // Leave CPU time for the victim.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    agree(&all).await;
    let stats = all[0].stats().await.unwrap();
    let dropped = |reason| stats.drops(reason) - before.drops(reason);
    for reason in [
        DropReason::Truncated,
        DropReason::Malformed,
        DropReason::Checksum,
        DropReason::WrongFormat,
        DropReason::WrongVersion,
        DropReason::UnknownKind,
        DropReason::BadName,
        DropReason::TooManyAnswers,
    ] {
        assert!(dropped(reason) > 0, "none of {turn} packets was dropped as {}", reason.as_str());
    }
    let expected = u64::from(turn) / 4;
    assert!(
        stats.packets_received - before.packets_received > expected,
        "most packets were lost before the node read them"
    );
    assert_eq!(log.count(|event| matches!(event, Event::Left(_) | Event::Joined(_))), 0);
    check_growth(memory);
    newcomer_joins(&cluster, &nodes).await;
}

fn alive<'a>(node: &'a str, addr: SocketAddr, incarnation: u32) -> Message<'a> {
    Message::Alive(Alive {
        incarnation,
        node,
        addr,
        wide_ipv4: false,
        meta: b"",
        versions: Versions::default(),
    })
}

/// All nodes receive forged updates about the members, which refute them. Incarnations that a
/// member could not refute are rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_updates_are_refuted_or_rejected() {
    let (cluster, nodes) = cluster(5000, |config| {
        config.protocol.gossip_to_the_dead_time = Duration::from_secs(1);
    })
    .await;
    let all: Vec<_> = nodes.iter().collect();
    let attacker = UdpSocket::bind((all[0].addr().ip(), 0)).await.unwrap();
    let forged_addr = attacker.local_addr().unwrap();
    let forged = |incarnation| {
        [
            Message::Suspect(Suspect { incarnation, node: "n1", from: "n2" }),
            Message::Dead(Dead { incarnation, node: "n1", from: "n2" }),
            Message::Dead(Dead { incarnation, node: "n2", from: "n2" }),
            Message::Dead(Dead { incarnation, node: "n0", from: "n1" }),
            alive("n1", forged_addr, incarnation),
            alive("n2", forged_addr, incarnation + 1),
        ]
    };
    for incarnation in [1, 2, 3, 1 << 10, u32::MAX - 1, 1 << 31, (1 << 31) - 1] {
        let packet = packet(&forged(incarnation), 1400);
        for node in &all {
            attacker.send_to(&packet, node.addr()).await.unwrap();
        }
    }
    until_async("the forged updates are processed", || async {
        let stats: Stats = all[0].stats().await.unwrap();
        stats.refutations > 0
            && stats.drops(DropReason::IncarnationOutOfRange) > 0
            && stats.drops(DropReason::IncarnationJump) > 0
    })
    .await;
    // A forged leave message and then an alive message at another address do move a member. It does
    // not answer there, is declared dead and reaped, and then returns at its real address.
    agree(&all).await;
    assert!(all.iter().all(|node| node.local_member().unwrap().incarnation < 1 << 12));
    newcomer_joins(&cluster, &nodes).await;
}

/// An attacker invents members. They fill the table up to its limit, and are declared dead after
/// some time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invented_members_do_not_replace_real_ones() {
    const LIMIT: usize = 40;
    let cluster = memberlist_tests::Cluster::new(Setup::Net);
    let nodes = cluster
        .joined_with(3, |config| {
            config.protocol.max_members = LIMIT;
            config.protocol.gossip_to_the_dead_time = Duration::from_millis(100);
            config.protocol.probe_interval = Duration::from_millis(100);
            config.protocol.probe_timeout = Duration::from_millis(50);
            config.protocol.suspicion_mult = 10;
        })
        .await;
    let all: Vec<_> = nodes.iter().collect();
    let attacker = UdpSocket::bind((all[0].addr().ip(), 0)).await.unwrap();
    let unused_addr = attacker.local_addr().unwrap();
    // The node accepts updates only from peers that have sent it a ping with its name.
    let hello = Ping { sequence: 1, node: all[0].name(), source: None, native: true };
    attacker.send_to(&packet(&[Message::Ping(hello)], 1400), all[0].addr()).await.unwrap();
    for i in 0..1000 {
        let name = format!("invented {i}");
        attacker
            .send_to(&packet(&[alive(&name, unused_addr, 1)], 1400), all[0].addr())
            .await
            .unwrap();
        if i % 100 == 0 {
            // The pause prevents an overflow of the socket's buffer.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    until_async("the table was full", || async {
        all[0].stats().await.unwrap().drops(DropReason::TooManyMembers) > 100
    })
    .await;
    for node in &all {
        assert!(node.known_members().len() <= LIMIT);
        let real = |other: &&super::Node| node.member(other.name());
        assert!(all.iter().filter_map(real).all(|member| member.state != NodeState::Dead));
    }
    drop(attacker);
    until("some invented members are declared dead", || {
        let gone = |m: &&memberlist::Member| m.state.is_gone();
        all[0].known_members().iter().filter(gone).count() > 0
    })
    .await;
}
