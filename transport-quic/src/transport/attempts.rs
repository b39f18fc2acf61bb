//! Retries a dial's handshake until the peer responds, without flooding lost hosts.
//!
//! QUIC pads each datagram of an unanswered handshake to 1,200 bytes, and sends ten of them in 5 s.
//! A node keeps checking lost members and seeds, so those datagrams would far exceed its other
//! traffic. A packet to a lost host therefore causes only one datagram, as it does over UDP, and a
//! stream to a lost seed causes two.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use memberlist_transport::{Backoff, lock};
use quinn::Connecting;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Shared;
use crate::driver::guard_spawned;
use crate::endpoint::{Certificates, transport_config};
use crate::error::DialError;
use crate::pool::Dialling;

/// How long to wait for a response before starting another handshake. Doubles on each restart.
///
/// QUIC retransmits its first packet at growing intervals, so it would otherwise be slow to reach a
/// peer that starts late.
const RESTART_AFTER: Duration = Duration::from_millis(1500);
/// The age, in initial round trips, at which QUIC repeats a first packet for the first time.
const REPEAT_ROUND_TRIPS: u32 = 3;
/// The age, in initial round trips, at which QUIC retransmits its first packet for the second time.
/// Until then, new callers share the existing handshake.
const YOUNG_ROUND_TRIPS: u32 = 9;
/// An initial round trip with which QUIC repeats nothing for 30 s. The peer's first answer replaces
/// it.
const UNREPEATED_RTT: Duration = Duration::from_secs(10);

/// A handshake that the peer has answered, and the time of its start.
type Answered = Result<(Connecting, Instant), DialError>;

pub(super) struct Attempts<'a> {
    pub(super) shared: &'a Shared,
    pub(super) addr: SocketAddr,
    pub(super) certificates: &'a Certificates,
    pub(super) server_name: &'a str,
    /// Whether the dial names a member. Otherwise, it is for a seed.
    pub(super) is_for_member: bool,
    pub(super) dialling: &'a Dialling,
}

impl Attempts<'_> {
    /// Starts handshakes until the peer answers one.
    pub(super) async fn first_answer(&self) -> Answered {
        let is_lost = lock(&self.shared.pool).is_lost(self.addr);
        let has_call = self.is_for_member && *self.dialling.urgent.borrow();
        if !is_lost || has_call {
            return self.with_restarts().await;
        }

        tokio::select! {
            biased;
            answered = self.unrepeated() => answered,
            answered = self.for_further_packets() => answered,
            answered = self.for_streams() => answered,
        }
    }

    /// Runs a handshake whose packets QUIC repeats.
    async fn repeated(&self) -> Answered {
        let began = Instant::now();
        let client = self.certificates.client.clone();
        let mut connecting =
            self.shared.endpoint.connect_with(client, self.addr, self.server_name)?;
        connecting.handshake_data().await.map_err(|error| DialError::of(&error))?;
        Ok((connecting, began))
    }

    /// Runs a handshake that sends only its first packet until the peer answers.
    async fn unrepeated(&self) -> Answered {
        let began = Instant::now();
        let mut transport = transport_config(&self.shared.config);
        transport.initial_rtt(UNREPEATED_RTT);
        let mut client = self.certificates.client.clone();
        client.transport_config(Arc::new(transport));

        // The driver of an abandoned handshake would announce the close in another padded datagram.
        let connect = || self.shared.endpoint.connect_with(client, self.addr, self.server_name);
        let (connecting, driver) = guard_spawned(connect);
        let mut connecting = connecting?;
        driver.during(connecting.handshake_data()).await.map_err(|error| DialError::of(&error))?;
        Ok((connecting, began))
    }

    /// Starts a handshake for each further packet, but not before QUIC would have repeated its
    /// first packet.
    async fn for_further_packets(&self) -> Answered {
        let first_gap = self.shared.config.initial_rtt * REPEAT_ROUND_TRIPS;
        let mut gaps = Backoff::new(first_gap, Duration::MAX);
        let mut earliest = Instant::now() + gaps.next_delay();
        self.until_further_packet(earliest).await;
        loop {
            earliest += gaps.next_delay();
            tokio::select! {
                biased;
                answered = self.unrepeated() => return answered,
                () = self.until_further_packet(earliest) => {}
            }
        }
    }

    async fn until_further_packet(&self, earliest: Instant) {
        sleep_until(earliest).await;
        self.dialling.further_packet.notified().await;
    }

    /// Starts the additional handshakes that streams to a lost host need.
    async fn for_streams(&self) -> Answered {
        let mut callers = self.dialling.urgent.subscribe();
        if *callers.borrow() {
            // The first datagram may be lost, or the host may return during the dial.
            self.until_restart(self.shared.config.handshake_timeout / 10 * 9, &mut callers).await;
        } else {
            // This cannot fail, since the dial holds a sender.
            let _ = callers.changed().await;
        }

        if self.is_for_member {
            return self.with_restarts().await;
        }
        loop {
            tokio::select! {
                biased;
                answered = self.unrepeated() => return answered,
                () = self.until_restart(Duration::MAX, &mut callers) => {}
            }
        }
    }

    async fn with_restarts(&self) -> Answered {
        // An address that has failed before gets no timed restarts.
        let has_failed = lock(&self.shared.pool).has_failed(self.addr);
        let mut wait = if has_failed { Duration::MAX } else { RESTART_AFTER };
        let mut callers = self.dialling.urgent.subscribe();
        let restarts = async {
            self.until_restart(wait, &mut callers).await;
            loop {
                wait = wait.saturating_mul(2);
                tokio::select! {
                    biased;
                    answered = self.repeated() => return answered,
                    () = self.until_restart(wait, &mut callers) => {}
                }
            }
        };

        // The first attempt continues, since its answer may only have a long round trip.
        tokio::select! {
            biased;
            answered = self.repeated() => answered,
            answered = restarts => answered,
        }
    }

    /// Waits for this time, or for a further caller, which may have found a new process at the
    /// address.
    async fn until_restart(&self, wait: Duration, callers: &mut watch::Receiver<bool>) {
        let further_caller = async {
            sleep(self.shared.config.initial_rtt * YOUNG_ROUND_TRIPS).await;
            callers.mark_unchanged();
            callers.changed().await
        };
        // Both results start another attempt.
        let _ = timeout(wait, further_caller).await;
    }
}
