//! A connection for packets.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use memberlist_transport::pool::{LOG_TARGET, Standing};
use memberlist_transport::{EcoString, Share, lock};
use rustls::pki_types::CertificateDer;
use tokio::io::Interest;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::liveness::{Expiry, Liveness};
use crate::socket::Socket;
use crate::stream::Link;
use crate::wire::{Arrived, Control, Wire};

/// How long a connection stays open after its last packet, if packets to its peer use another one.
const SPARE_TIMEOUT: Duration = Duration::from_secs(2);
/// Two connections that were dialled from both sides within this time count as simultaneous.
const SIMULTANEOUS: Duration = Duration::from_secs(2);
/// The longest sleep of a connection's task.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// The facts about a peer that its handshake has shown.
#[derive(Debug)]
pub(crate) struct PeerFacts {
    /// The advertised address.
    pub(crate) addr: SocketAddr,
    /// The address of the other end of the connection, if the source of the connection has one.
    pub(crate) remote: Option<SocketAddr>,
    /// The name in the peer's certificate if names are bound, or the name that the application has
    /// verified.
    pub(crate) name: Option<EcoString>,
    /// Whether this node dialled the connection.
    pub(crate) dialled: bool,
    /// The generation of the certificates that the handshake used.
    pub(crate) generation: u64,
    /// The round trip of a ping, if the dial has waited for its answer.
    pub(crate) rtt: Option<Duration>,
}

/// A connection that carries packets in both directions.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) peer: PeerFacts,
    /// The newer connection wins. After simultaneous dials, both ends choose that of the lower
    /// address.
    tie_breaker: Instant,
    /// Whether this node has dialled the address, or the peer has a certificate or a verified name.
    has_proving_handshake: bool,
    /// The part of the receive queue that this connection uses.
    pub(crate) share: Share,
    socket: Socket,
    wire: Mutex<Wire>,
    liveness: Mutex<Liveness>,
    /// Wakes the task of the connection after a change of its state.
    changed: Notify,
    has_ended: AtomicBool,
    ended: Notify,
    is_spare: AtomicBool,
    /// Whether the connection carries packets without a proof.
    is_fallback: AtomicBool,
}

/// An event on an open connection.
#[derive(Debug)]
pub(crate) enum Event {
    Arrived(Arrived),
    /// The peer has not answered a ping in time.
    Unanswered,
}

/// Why a connection has ended.
#[derive(Debug)]
pub(crate) enum End {
    /// The peer has closed it.
    Closed,
    /// This node has closed it.
    ClosedHere,
    Idle,
    /// The peer has stopped answering.
    Silent,
    Failed(io::Error),
}

impl Conn {
    /// `own` is the advertised address of this node.
    pub(crate) fn new(link: Link, peer: PeerFacts, own: SocketAddr) -> Self {
        let (socket, tls) = link.into_parts();
        let now = Instant::now();
        let mut liveness = Liveness::new(now);
        if let Some(rtt) = peer.rtt {
            liveness.note_round_trip(rtt);
            // The pong to the dial's ping is still unread.
            liveness.round_trip.note_ping(now - rtt);
        }

        // Both ends get the same result: whether the node with the lower address has dialled.
        let is_of_lower_addr = peer.dialled == (own < peer.addr);
        Self {
            tie_breaker: if is_of_lower_addr { now + SIMULTANEOUS } else { now },
            has_proving_handshake: peer.dialled || tls.is_some() || peer.name.is_some(),
            peer,
            share: Share::default(),
            socket,
            wire: Mutex::new(Wire::new(tls)),
            liveness: Mutex::new(liveness),
            changed: Notify::new(),
            has_ended: AtomicBool::new(false),
            ended: Notify::new(),
            is_spare: AtomicBool::new(false),
            is_fallback: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_usable(&self) -> bool {
        !self.has_ended.load(Ordering::Relaxed)
    }

    /// Returns whether the peer has this name, or names are not checked.
    pub(crate) fn has_name(&self, name: Option<&str>) -> bool {
        match (&self.peer.name, name) {
            (Some(found), Some(wanted)) => found == wanted,
            _ => true,
        }
    }

    pub(crate) fn is_proven(&self) -> bool {
        self.has_proving_handshake || self.share.is_confirmed()
    }

    /// Lets the connection carry packets without a proof, because a dial to its address has failed
    /// or is late.
    pub(crate) fn use_as_fallback(&self) {
        self.is_fallback.store(true, Ordering::Relaxed);
    }

    pub(crate) fn may_carry_packets(&self) -> bool {
        self.is_proven() || self.is_fallback.load(Ordering::Relaxed)
    }

    pub(crate) fn standing(&self, name: Option<&str>) -> Standing<Instant> {
        Standing {
            has_name: self.has_name(name),
            answers: !self.is_unanswered(),
            is_proven: self.is_proven(),
            tie_breaker: self.tie_breaker,
        }
    }

    /// Returns a key that is lowest for the connection that is needed least.
    pub(crate) fn eviction_order(&self) -> (bool, Instant) {
        (self.is_proven(), self.last_used())
    }

    pub(crate) fn last_used(&self) -> Instant {
        lock(&self.liveness).last_used
    }

    pub(crate) fn last_received(&self) -> Instant {
        lock(&self.liveness).last_received
    }

    /// Returns whether the peer has not answered a ping in time.
    pub(crate) fn is_unanswered(&self) -> bool {
        lock(&self.liveness).is_unanswered()
    }

    /// Sends a packet. Returns `false` if it was dropped, because the peer reads too slowly.
    pub(crate) fn send(&self, packet: &[u8]) -> io::Result<bool> {
        let needs_ping = lock(&self.liveness).note_sent(Instant::now());

        let mut wire = lock(&self.wire);
        let sent = wire.send_packet(&self.socket, packet)?;
        self.flush_later(&wire);
        drop(wire);

        if needs_ping {
            self.ping();
        }
        Ok(sent)
    }

    /// Checks whether the peer answers, if it has sent nothing since this node's last packet.
    pub(crate) fn ping_if_silent(&self) {
        if lock(&self.liveness).awaits_answer() {
            self.ping();
        }
    }

    /// Waits until the connection has ended.
    pub(crate) async fn until_ended(&self) {
        let ended = self.ended.notified();
        if self.is_usable() {
            ended.await;
        }
    }

    /// Checks whether the peer answers, unless a check is running.
    pub(crate) fn ping(&self) {
        if lock(&self.liveness).begin_ping(Instant::now()) {
            self.send_ping();
            self.changed.notify_one();
        }
    }

    fn send_ping(&self) {
        lock(&self.liveness).round_trip.note_ping(Instant::now());
        // The task of the connection gets the same error.
        let _ = self.send_control(Control::Ping);
    }

    pub(crate) fn note_pong(&self) {
        lock(&self.liveness).round_trip.note_pong(Instant::now());
    }

    /// Starts to measure the round trip, unless an earlier ping has done so.
    pub(crate) fn measure_round_trip(&self) {
        if !lock(&self.liveness).round_trip.has_pinged() {
            self.send_ping();
        }
    }

    /// Returns the shortest round trip, or zero before its measurement.
    pub(crate) fn round_trip(&self) -> Duration {
        lock(&self.liveness).round_trip.shortest.unwrap_or_default()
    }

    pub(crate) fn send_control(&self, control: Control) -> io::Result<()> {
        let mut wire = lock(&self.wire);
        wire.send_control(&self.socket, control)?;
        self.flush_later(&wire);
        Ok(())
    }

    /// Lets the task of the connection send the rest, if the system has not taken all bytes.
    fn flush_later(&self, wire: &Wire) {
        if wire.has_unsent() {
            self.changed.notify_one();
        }
    }

    /// Sets whether packets to the peer use another connection. A spare one is closed when the peer
    /// stops using it.
    pub(crate) fn set_spare(&self, is_spare: bool) {
        if self.is_spare.swap(is_spare, Ordering::Relaxed) != is_spare {
            self.changed.notify_one();
        }
    }

    /// Closes the connection.
    pub(crate) fn close(&self, reason: &str) {
        if self.has_ended.swap(true, Ordering::Relaxed) {
            return;
        }

        debug!(target: LOG_TARGET, peer = %self.peer.addr, reason, "closed");
        lock(&self.wire).say_goodbye(&self.socket);
        self.socket.begin_shutdown();
        self.ended.notify_waiters();
        self.changed.notify_one();
    }

    /// Completes [`close`](Self::close), in the task of the connection.
    pub(crate) async fn finish_close(&self) {
        self.socket.finish_shutdown().await;
    }

    /// Returns whether a stream of the application has yet to take or to flush a packet.
    pub(crate) fn is_flushing(&self) -> bool {
        self.is_usable() && self.socket.is_flushing()
    }

    /// Returns the certificates of the peer.
    pub(crate) fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let wire = lock(&self.wire);
        let chain = wire.tls().and_then(|tls| tls.peer_certificates());
        chain.map(|chain| chain.to_vec()).unwrap_or_default()
    }

    /// Receives until the connection ends, and passes all events to `handle`.
    pub(crate) async fn run(&self, idle_timeout: Duration, handle: impl Fn(Event)) -> End {
        let end = self.receive(idle_timeout, handle).await.unwrap_or_else(End::Failed);
        match &end {
            End::Closed => self.close("closed by the peer"),
            End::ClosedHere => {}
            End::Idle if self.is_spare.load(Ordering::Relaxed) => {
                self.close("replaced by another connection")
            }
            End::Idle => self.close("idle"),
            End::Silent => self.close("the peer stopped responding"),
            End::Failed(error) => self.close(&error.to_string()),
        }
        end
    }

    async fn receive(&self, idle_timeout: Duration, handle: impl Fn(Event)) -> io::Result<End> {
        let mut timer = pin!(sleep_until(Instant::now() + MAX_SLEEP));
        while self.is_usable() {
            // Arrived data comes before the deadlines, since this process may have been delayed.
            let arrived = self.exchange()?;
            let is_end = arrived.is_end;
            handle(Event::Arrived(arrived));
            if is_end {
                return Ok(End::Closed);
            }

            let is_spare = self.is_spare.load(Ordering::Relaxed);
            let idle_timeout =
                if is_spare { SPARE_TIMEOUT.min(idle_timeout) } else { idle_timeout };
            let now = Instant::now();
            let expiry = lock(&self.liveness).expire(idle_timeout, now);
            match expiry {
                Some(Expiry::Idle) => return Ok(End::Idle),
                Some(Expiry::Silent) => return Ok(End::Silent),
                Some(Expiry::Unanswered) => handle(Event::Unanswered),
                None => {}
            }

            let deadline = lock(&self.liveness).deadline(idle_timeout);
            let wake_at = deadline.map_or(now + MAX_SLEEP, |(at, _)| at.min(now + MAX_SLEEP));
            // A new timer costs as much as a packet, so a timer that is too early stays.
            if timer.is_elapsed() || wake_at < timer.deadline() {
                timer.as_mut().reset(wake_at);
            }

            let interest = if lock(&self.wire).has_unsent() {
                Interest::READABLE | Interest::WRITABLE
            } else {
                Interest::READABLE
            };
            tokio::select! {
                biased;
                ready = self.socket.ready(interest) => ready?,
                () = self.changed.notified() => {}
                () = &mut timer => {}
            }
            // A peer that sends all the time must not keep other tasks waiting.
            consume_budget().await;
        }
        Ok(End::ClosedHere)
    }

    /// Sends waiting bytes, and reads what has arrived.
    fn exchange(&self) -> io::Result<Arrived> {
        let mut wire = lock(&self.wire);
        wire.flush(&self.socket)?;
        let arrived = wire.read(&self.socket)?;
        // TLS may have to answer.
        wire.flush(&self.socket)?;
        drop(wire);

        if !arrived.packets.is_empty() || !arrived.controls.is_empty() {
            lock(&self.liveness).note_received(Instant::now());
        }
        Ok(arrived)
    }
}
