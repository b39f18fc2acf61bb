//! The time to write and encrypt a gossip packet, and to decrypt and read it, compared with the
//! crate `memberlist`.
//!
//! Both use AES-128-GCM.

use std::fmt::Write;
use std::net::SocketAddr;
use std::process::Command as Process;
use std::time::Instant;

use memberlist::protocol::message::{Alive, Message};
use memberlist::protocol::replay::{ReplayGuard, SessionId, Stamp};
use memberlist::protocol::wire::{PacketReader, PacketWriter, Room};
use memberlist::protocol::{Dialect, Versions, WireFormat};
use memberlist::security::{Keyring, SecretKey};
use memberlist::testing::NodeLayers;
use memberlist::{Config, Encryption};
use memberlist_bench_fleet::KEY;
use memberlist_bench_fleet::packets::{PACKET_BYTES, PacketTimes};
use memberlist_bench_fleet::table::{Spread, Table};

use crate::cluster::programs::{Library, Programs};
use crate::cluster::worker::Program;

/// One measurement of each library.
pub(crate) struct Round {
    pub(crate) ours: PacketTimes,
    /// The time of this library with replay protection, divided by the time without.
    pub(crate) replay_cost: f64,
    pub(crate) theirs: Option<PacketTimes>,
}

impl Round {
    /// Measures this library, and then the program of the other crate if there is one.
    pub(crate) fn measure(peer: Option<&Program>) -> Result<Self, String> {
        let total = |times: &PacketTimes| times.seal_ns + times.open_ns;
        let ours = measure(true)?;
        let replay_cost = total(&ours) / total(&measure(false)?);
        let measure_peer = |program: &Program| {
            let output = Process::new(&program.path).arg("packets").output();
            let output = output.map_err(|error| error.to_string())?;
            serde_json::from_slice(&output.stdout).map_err(|error| format!("al8n packets: {error}"))
        };
        Ok(Self { ours, replay_cost, theirs: peer.map(measure_peer).transpose()? })
    }
}

/// Measures both libraries alternately, and returns a table of the medians.
///
/// # Errors
/// Fails if the layers cannot be created. If the other crate is missing, only this library is
/// measured, and the table has a note.
pub fn compare(rounds: u16) -> Result<String, String> {
    let peer = Programs::of_this_workspace().build(Library::Al8n);
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let round = Round::measure(peer.as_ref().ok())?;
        ours.push(round.ours);
        theirs.extend(round.theirs);
        ratios.push(Some(round.replay_cost));
    }
    let cost = Spread::of(&ratios).median;
    Ok(format!(
        "{}\nTime with replay protection, relative to without: {cost:.3}\n",
        table(&ours, &theirs, peer.err())
    ))
}

/// A figure of one measurement.
type Figure = fn(&PacketTimes) -> f64;

fn table(ours: &[PacketTimes], theirs: &[PacketTimes], absent: Option<String>) -> String {
    let median = |times: &[PacketTimes], of: Figure| {
        let all: Vec<_> = times.iter().map(|times| Some(of(times))).collect();
        Spread::of(&all).finite_median()
    };
    let rows: [(&str, Figure); 4] = [
        ("messages in the packet", |times| times.messages as f64),
        ("sealed packet, bytes", |times| times.bytes as f64),
        ("encode and seal, ns", |times| times.seal_ns),
        ("open and decode, ns", |times| times.open_ns),
    ];
    let mut table = Table::new(["ours", "al8n", "ratio"]);
    for (what, of) in rows {
        let figures = [ours, theirs].map(|times| median(times, of));
        let shown =
            figures.map(|figure| figure.map_or("-".into(), |figure| format!("{figure:.0}")));
        let ratio = match figures {
            [Some(ours), Some(theirs)] => format!("{:.2}", ours / theirs),
            _ => "-".into(),
        };
        table.add_row(what, shown.into_iter().chain([ratio]));
    }
    let mut text = format!("{table:#}\n");
    if let Some(why) = absent {
        let _ = writeln!(text, "\nal8n: NOT MEASURED, {why}");
    }
    text
}

/// Returns a guard that has had packets from 200 peers, the last one at this address.
fn guard(own: SessionId, peer: SocketAddr) -> ReplayGuard {
    let mut guard = ReplayGuard::new(own);
    for number in (0..200).rev() {
        let stamp = ReplayGuard::new(SessionId::new(u64::from(number + 1) << 32)).stamp(own);
        guard.check(stamp, SocketAddr::new(peer.ip(), peer.port() + number), Instant::now());
    }
    guard
}

fn measure(has_stamps: bool) -> Result<PacketTimes, String> {
    let mut config = Config::lan("a");
    let key = SecretKey::from_bytes(&KEY[..16]).map_err(|error| error.to_string())?;
    config.encryption = Some(Encryption::new(Keyring::new(key)));
    let layers = NodeLayers::new(&config).map_err(|error| error.to_string())?;
    let names: Vec<String> = (0..200).map(|number| format!("node-{number:06}")).collect();
    let mut packet = Vec::new();
    let peer = SocketAddr::from(([10, 0, 0, 1], 7946));
    let session = SessionId::new(u64::MAX);
    let [mut sender, mut receiver] = [(); 2].map(|()| guard(session, peer));
    let mut stamp = || has_stamps.then(|| sender.stamp(sender.session_at(peer).expect("a peer")));
    let mut fresh = ReplayGuard::new(SessionId::new(0));
    let now = Instant::now();
    seal(&layers, &names, stamp(), &mut packet);
    let (arrived, mut copy) = (packet.clone(), Vec::new());
    let mut reader = PacketReader::default();
    let open = || {
        // Decryption changes the packet.
        copy.clear();
        copy.extend_from_slice(&arrived);
        let plain = layers.unwrap(&mut copy).expect("a valid packet");
        let mut messages = 0;
        let mut read = reader.read(WireFormat::Native, plain).expect("a packet");
        if std::hint::black_box(read.take_stamp()).is_some() {
            // The packet's own stamp would count as a replay, which takes less time.
            std::hint::black_box(receiver.check(fresh.stamp(session), peer, now));
        }
        read.for_each(|message| messages += usize::from(std::hint::black_box(message).is_ok()));
        messages
    };
    Ok(PacketTimes::measure(|| seal(&layers, &names, stamp(), &mut packet), open))
}

/// Writes as many messages as fit, like the state machine, and encrypts them, like the driver.
fn seal(
    layers: &NodeLayers,
    names: &[String],
    stamp: Option<Stamp>,
    packet: &mut Vec<u8>,
) -> usize {
    let head = layers.head();
    let room = Room {
        head,
        tail: 16,
        max_packet_bytes: head + PACKET_BYTES + 16 + stamp.map_or(0, |_| Stamp::BYTES),
    };
    // Encryption replaces the checksum.
    let mut writer = PacketWriter::new(packet, Dialect::Native, false, room);
    assert!(stamp.is_none_or(|stamp| writer.push_stamp(stamp)));
    for (name, number) in names.iter().zip(0_u8..) {
        let addr = SocketAddr::from(([10, 0, 0, number], 7946));
        let (meta, versions) = (&b"some meta"[..], Versions::default());
        let alive = Alive { incarnation: 1, node: name, addr, wide_ipv4: false, meta, versions };
        if !writer.push(&Message::Alive(alive)) {
            break;
        }
    }
    writer.finish();
    layers.wrap(packet).expect("a seal");
    packet.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encrypted_packet_is_full_and_can_be_read() {
        let times = measure(true).expect("the layers");
        assert!(times.messages > 20, "{times:?}");
        assert!((PACKET_BYTES - 50..PACKET_BYTES + 60).contains(&times.bytes), "{times:?}");
        let text = table(&[times], &[], Some("there is no network".into()));
        assert!(text.contains("NOT MEASURED, there is no network"), "{text}");
    }
}
