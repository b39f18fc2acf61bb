//! Records which paths carry large packets, and which large packets have arrived.

use std::collections::{HashMap, VecDeque};
use std::hash::Hasher;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes};
use memberlist_protocol::wire::stream::StreamError;
use memberlist_protocol::{Explanation, Finding, Peer, Shown};
use memberlist_transport::{RateLimit, lock};
use siphasher::sip::SipHasher13;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::log::macros::warn;
use crate::metrics::sample::Counters;

/// How long to cache the result of a check.
const KNOWN_FOR: Duration = Duration::from_secs(600);
/// Consecutive losses before we blame the path's MTU, since a single loss can have any cause.
const LOST_IN_A_ROW: u32 = 3;
const MAX_PATHS: usize = 4096;
/// Caps the packets waiting for a stream. Beyond this, packets go unchecked, or are dropped if
/// their path is known to lose them.
const MAX_WAITING: usize = 256;
const MAX_STREAMS: usize = 8;
/// How many large datagrams the receiver remembers, to recognise their copies.
const MAX_ARRIVED: usize = 8192;
/// How many stream copies the receiver remembers, to drop their originals if those arrive late.
const MAX_OVER_STREAMS: usize = 256;

pub(crate) struct LargePackets {
    /// Packets up to this size need no check.
    safe_bytes: usize,
    paths: Mutex<HashMap<IpAddr, Path>>,
    arrived: Mutex<Arrived>,
    drops: Arc<Counters>,
    waiting: Arc<Semaphore>,
    pub(super) streams: Semaphore,
    log: RateLimit,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Path {
    /// `lost` counts consecutive losses.
    Unknown { lost: u32 },
    /// `carries` is true if large packets get through. The path is rechecked after `until`.
    Known { carries: bool, until: Instant },
}

/// Digests of recently received large packets, oldest first.
#[derive(Default)]
struct Arrived {
    as_packets: VecDeque<u64>,
    /// Packets that came over a stream, and may still arrive as datagrams.
    over_streams: VecDeque<u64>,
}

pub(crate) enum Route {
    Packet,
    /// Send a datagram, then a copy over a stream to check that it arrived.
    Checked(Place),
    /// Send over a stream only.
    Stream(Place),
    /// The path needs a stream, but too many packets are already waiting for one.
    Dropped,
}

/// A slot in the queue for streams.
pub(crate) struct Place {
    _permit: OwnedSemaphorePermit,
    pub(super) is_check: bool,
}

impl LargePackets {
    pub(crate) fn new(safe_bytes: Option<usize>, drops: Arc<Counters>) -> Self {
        Self {
            safe_bytes: safe_bytes.unwrap_or(usize::MAX),
            paths: Mutex::default(),
            arrived: Mutex::default(),
            drops,
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
            streams: Semaphore::new(MAX_STREAMS),
            log: RateLimit::default(),
        }
    }

    pub(crate) fn is_large(&self, len: usize) -> bool {
        len > self.safe_bytes
    }

    pub(crate) fn route(&self, to: SocketAddr) -> Route {
        let carries = self.carries(to.ip());
        if carries == Some(true) {
            return Route::Packet;
        }

        let is_check = carries.is_none();
        if !is_check {
            self.drops.rerouted.add_one();
        }
        match Arc::clone(&self.waiting).try_acquire_owned() {
            Ok(permit) if is_check => Route::Checked(Place { _permit: permit, is_check }),
            Ok(permit) => Route::Stream(Place { _permit: permit, is_check }),
            Err(_) if is_check => Route::Packet,
            Err(_) => Route::Dropped,
        }
    }

    /// Returns whether large packets get through to `ip`, or `None` if that needs checking.
    pub(super) fn carries(&self, ip: IpAddr) -> Option<bool> {
        match lock(&self.paths).get(&ip) {
            Some(Path::Known { carries, until }) if Instant::now() < *until => Some(*carries),
            _ => None,
        }
    }

    /// Marks a path as working. Also used for peers that can't be checked.
    pub(super) fn note_arrival(&self, ip: IpAddr) {
        self.note(ip, Path::Known { carries: true, until: Instant::now() + KNOWN_FOR });
    }

    pub(super) fn note_loss(&self, to: &Peer) {
        self.drops.rerouted.add_one();
        let lost = match lock(&self.paths).get(&to.addr.ip()) {
            Some(Path::Unknown { lost }) => lost + 1,
            // Another check settled this path meanwhile.
            Some(Path::Known { until, .. }) if Instant::now() < *until => return,
            _ => 1,
        };

        if lost < LOST_IN_A_ROW {
            return self.note(to.addr.ip(), Path::Unknown { lost });
        }
        self.note(to.addr.ip(), Path::Known { carries: false, until: Instant::now() + KNOWN_FOR });
        if let Some(more) = self.log.allow() {
            warn!(to = %Shown(to), over_bytes = self.safe_bytes, more,
                "large packets to this member are lost, so this node sends them over streams; check the MTU of the path");
        }
    }

    fn note(&self, ip: IpAddr, path: Path) {
        let mut paths = lock(&self.paths);
        if paths.len() >= MAX_PATHS && !paths.contains_key(&ip) {
            // Forget everything. Rechecking only costs a few streams.
            paths.clear();
        }
        paths.insert(ip, path);
    }

    pub(crate) fn explain(&self, mut explanation: Explanation) -> Explanation {
        let ip = explanation.member.as_ref().map(|member| member.addr().ip());
        if ip.and_then(|ip| self.carries(ip)) == Some(false) {
            explanation.findings.push(Finding::LosesLargePackets(self.safe_bytes));
        }
        explanation
    }

    // ---- receiver

    /// Records a received datagram. Returns `true` if its copy already arrived over a stream.
    pub(crate) fn is_copy(&self, packet: &[u8]) -> bool {
        if !self.is_large(packet.len()) {
            return false;
        }
        let digest = digest(packet);
        let mut arrived = lock(&self.arrived);
        let is_copy = remove(&mut arrived.over_streams, digest);
        if !is_copy {
            add(&mut arrived.as_packets, digest, MAX_ARRIVED);
        }
        is_copy
    }

    /// Parses a stream copy into its sender and packet. Returns `None` if the original arrived.
    pub(crate) fn read(
        &self,
        peer: &Peer,
        mut body: Bytes,
    ) -> Result<Option<(Peer, Vec<u8>)>, StreamError> {
        let port = body.try_get_u16().ok().filter(|port| *port > 0);
        let port =
            port.ok_or(StreamError::Malformed("a large packet without the port of its sender"))?;

        let digest = digest(&body);
        let mut arrived = lock(&self.arrived);
        if remove(&mut arrived.as_packets, digest) {
            return Ok(None);
        }
        add(&mut arrived.over_streams, digest, MAX_OVER_STREAMS);
        let from = Peer { addr: SocketAddr::new(peer.addr.ip(), port), name: peer.name.clone() };
        Ok(Some((from, body.into())))
    }
}

fn digest(packet: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(packet);
    hasher.finish()
}

fn remove(digests: &mut VecDeque<u64>, digest: u64) -> bool {
    let Some(at) = digests.iter().position(|other| *other == digest) else { return false };
    digests.remove(at);
    true
}

fn add(digests: &mut VecDeque<u64>, digest: u64, most: usize) {
    if digests.len() >= most {
        digests.pop_front();
    }
    digests.push_back(digest);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn safe_is_1000() -> LargePackets {
        LargePackets::new(Some(1000), Arc::default())
    }

    fn addr() -> SocketAddr {
        "10.0.0.2:7946".parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn several_losses_in_a_row_mark_a_path_as_narrow_for_ten_minutes() {
        let (large, to) = (safe_is_1000(), Peer::from(addr()));
        assert!(!large.is_large(1000) && large.is_large(1001));
        for _ in 0..LOST_IN_A_ROW {
            assert!(matches!(large.route(addr()), Route::Checked(_)));
            large.note_loss(&to);
        }
        assert_eq!(large.drops.snapshot().rerouted, u64::from(LOST_IN_A_ROW));
        assert!(matches!(large.route(addr()), Route::Stream(_)));
        tokio::time::advance(KNOWN_FOR).await;
        assert!(matches!(large.route(addr()), Route::Checked(_)));
        large.note_loss(&to);
        large.note_arrival(addr().ip());
        assert!(matches!(large.route(addr()), Route::Packet));
        assert_eq!(large.drops.snapshot().rerouted, u64::from(LOST_IN_A_ROW) + 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_queue_of_large_packets_is_limited() {
        let (large, to) = (safe_is_1000(), Peer::from(addr()));
        let waiting: Vec<_> = (0..MAX_WAITING).map(|_| large.route(addr())).collect();
        assert!(matches!(large.route(addr()), Route::Packet));
        for _ in 0..LOST_IN_A_ROW {
            large.note_loss(&to);
        }
        assert!(matches!(large.route(addr()), Route::Dropped));
        drop(waiting);
        assert!(matches!(large.route(addr()), Route::Stream(_)));
    }

    #[test]
    fn a_packet_that_arrives_both_ways_is_handled_once() {
        let (large, peer) = (safe_is_1000(), Peer::from(addr()));
        let packet = |n: u8| vec![n; 1200];
        let over_stream =
            |n: u8| large.read(&peer, [&[0, 9], &packet(n)[..]].concat().into()).unwrap();
        assert!(!large.is_copy(&packet(1)));
        assert!(over_stream(1).is_none());
        let (from, taken) = over_stream(2).unwrap();
        assert_eq!((from.addr, taken), (SocketAddr::new(addr().ip(), 9), packet(2)));
        assert!(large.is_copy(&packet(2)));
        // The application sends the same bytes again.
        assert!(!large.is_copy(&packet(2)) && !large.is_copy(&packet(2)));
        large.read(&peer, Bytes::from_static(&[0, 0, 1])).unwrap_err();
        large.read(&peer, Bytes::from_static(&[9])).unwrap_err();
        assert!(!large.is_copy(&[3; 10]) && !large.is_copy(&[3; 10]));
    }

    #[test]
    fn a_packet_from_a_stream_keeps_the_verified_name_of_its_sender() {
        let peer = Peer::named(addr(), "a".parse().unwrap());
        let (from, _) = safe_is_1000().read(&peer, vec![7; 1200].into()).unwrap().unwrap();
        assert_eq!(from.name, peer.name);
    }

    #[test]
    fn only_the_latest_packets_are_remembered() {
        let large = safe_is_1000();
        let packet = |n: usize| [&n.to_le_bytes()[..], &[0; 1000]].concat();
        for n in 0..=MAX_OVER_STREAMS {
            large.read(&addr().into(), [&[0, 9], &packet(n)[..]].concat().into()).unwrap();
        }
        assert!(!large.is_copy(&packet(0)));
        assert!(large.is_copy(&packet(1)));
    }

    #[test]
    fn the_number_of_known_paths_is_limited() {
        let large = safe_is_1000();
        let ip = |n: usize| IpAddr::from((n as u32).to_be_bytes());
        for n in 0..=MAX_PATHS {
            large.note_arrival(ip(n));
        }
        assert!(lock(&large.paths).len() <= MAX_PATHS);
        assert_eq!(large.carries(ip(MAX_PATHS)), Some(true));
    }
}
