//! Reports datagrams that the operating system refused to send.
//!
//! quinn sends from its own tasks and would close a connection on any error, so the socket treats a
//! refused datagram as lost and records the error here. The next packet to that peer returns it, as
//! on a connected UDP socket, and so does a stream that fails to open.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use memberlist_transport::{
    MtuTooSmall, RateLimit, canonical_addr, exceeds_mtu, is_send_queue_full, lock,
};
use tokio::time::Instant;

/// The UDP payload that every QUIC path must carry (RFC 9000 section 14).
pub(crate) const MIN_DATAGRAM_BYTES: usize = 1200;
/// How long an error is kept. quinn retransmits sooner, which renews or clears it.
const MAX_AGE: Duration = Duration::from_secs(10);
const MAX_PEERS: usize = 256;

struct Refusal {
    error: io::Error,
    datagram_bytes: usize,
    at: Instant,
    is_reported: bool,
}

impl Refusal {
    fn is_recent(&self) -> bool {
        self.at.elapsed() < MAX_AGE
    }

    fn to_error(&self) -> io::Error {
        match self.error.raw_os_error() {
            _ if exceeds_mtu(&self.error) => io::Error::other(MtuTooSmall),
            Some(code) => io::Error::from_raw_os_error(code),
            None => self.error.kind().into(),
        }
    }
}

#[derive(Default)]
pub(crate) struct SendErrors {
    refusals: Mutex<BTreeMap<SocketAddr, Refusal>>,
    warnings: RateLimit,
}

impl SendErrors {
    pub(crate) fn note_sent(&self, to: SocketAddr, datagram_bytes: usize) {
        let to = canonical_addr(to);
        let mut refusals = lock(&self.refusals);
        // Sending a smaller datagram successfully doesn't show that an MTU error is over.
        let is_over = |it: &Refusal| !exceeds_mtu(&it.error) || datagram_bytes >= it.datagram_bytes;
        if refusals.get(&to).is_some_and(is_over) {
            refusals.remove(&to);
        }
    }

    pub(crate) fn note_refused(&self, to: SocketAddr, datagram_bytes: usize, error: io::Error) {
        // quinn's MTU discovery deals with oversized datagrams, and a full queue is congestion.
        let is_oversized = exceeds_mtu(&error) && datagram_bytes > MIN_DATAGRAM_BYTES;
        if is_oversized || is_send_queue_full(&error) {
            return;
        }

        let peer = canonical_addr(to);
        if exceeds_mtu(&error)
            && let Some(more) = self.warnings.allow()
        {
            tracing::warn!(target: "memberlist", %peer, more, "{MtuTooSmall}");
        }

        let mut refusals = lock(&self.refusals);
        if refusals.len() >= MAX_PEERS {
            refusals.retain(|addr, refusal| *addr != peer && refusal.is_recent());
        }
        if refusals.len() < MAX_PEERS {
            let at = Instant::now();
            refusals.insert(peer, Refusal { error, datagram_bytes, at, is_reported: false });
        }
    }

    pub(crate) fn current(&self, to: SocketAddr) -> Option<io::Error> {
        lock(&self.refusals).get(&to).filter(|it| it.is_recent()).map(Refusal::to_error)
    }

    /// Like [`current`](Self::current), but returns each refusal only once.
    pub(crate) fn take_new(&self, to: SocketAddr) -> Option<io::Error> {
        let mut refusals = lock(&self.refusals);
        let refusal = refusals.get_mut(&to).filter(|it| it.is_recent() && !it.is_reported)?;
        refusal.is_reported = true;
        Some(refusal.to_error())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn errors_are_kept_for_a_limited_number_of_peers() {
        let errors = SendErrors::default();
        let is_kept = |port: u16| {
            let to = ([10, 0, 0, 1], port).into();
            errors.note_refused(to, 100, io::ErrorKind::PermissionDenied.into());
            errors.current(to).is_some()
        };
        assert_eq!((0..300).filter(|port| is_kept(*port)).count(), MAX_PEERS);

        tokio::time::advance(MAX_AGE).await;
        assert!(is_kept(300));
    }
}
