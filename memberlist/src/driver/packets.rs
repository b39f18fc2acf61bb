//! Passes packets from the transport to the state machine.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist_protocol::{DropReason, Membership, Peer};
use memberlist_transport::RecvError;

use super::now;
use crate::dyn_transport::DynTransport;
use crate::exchange::shared::Shared;
use crate::log::RateLimitedLog;
use crate::stream::open::peer_of;

/// The largest packet that any transport can receive.
const RECEIVE_BUFFER_BYTES: usize = 64 * 1024;
/// Caps each batch of packets, so that they can't starve commands and timers.
const PACKETS_PER_TURN: usize = 64;

thread_local! {
    /// Shared by all nodes on a worker thread, to save memory.
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BUFFER_BYTES]);
}

pub(crate) fn receive(
    cx: &mut Context<'_>,
    transport: &dyn DynTransport,
    shared: &Shared,
    machine: &mut Membership,
    log: &RateLimitedLog,
) -> Poll<Result<(), RecvError>> {
    RECEIVE_BUFFER.with_borrow_mut(|buf| {
        for taken in 0..PACKETS_PER_TURN {
            match transport.poll_recv_packet(cx, buf) {
                Poll::Ready(Ok((len, source))) => {
                    let Some(peer) = peer_of(&source) else {
                        machine.count_drop(DropReason::IdentityMismatch);
                        continue;
                    };

                    let packet = &mut buf[..len];
                    // Skip a large packet that already arrived over a stream.
                    if shared.large_packets.is_copy(packet) {
                        continue;
                    }
                    let is_authentic_and_fresh = take_packet(&peer, packet, shared, machine, log);
                    if is_authentic_and_fresh {
                        transport.confirm_packet(&source);
                    }
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                // If we handled any packets, return `Ready` so that the driver flushes its outputs.
                Poll::Pending if taken == 0 => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(()))
    })
}

/// Unwraps a packet and passes it to the state machine. Returns whether it was authentic and fresh.
pub(crate) fn take_packet(
    peer: &Peer,
    packet: &mut [u8],
    shared: &Shared,
    machine: &mut Membership,
    log: &RateLimitedLog,
) -> bool {
    let layers = &shared.context.layers;
    match layers.unwrap(packet) {
        Ok(packet) => match machine.handle_packet(peer, packet, now()) {
            Ok(is_fresh) => is_fresh,
            Err(error) => {
                log.unreadable(peer, &error);
                false
            }
        },
        Err(error) => {
            machine.count_drop(error.reason());
            shared.keys.note_rejected_packet(peer.addr, &error);
            shared.warn_of_rejection(peer.addr, "rejected a packet", &error);
            false
        }
    }
}

/// Awaits `sending` for at most `budget`, and deducts the time spent. Returns `None` on timeout.
pub(crate) async fn send_within<R>(
    budget: &mut Duration,
    sending: impl Future<Output = R>,
) -> Option<R> {
    let mut sending = std::pin::pin!(sending);
    // Try once even if the budget is spent.
    if let Poll::Ready(sent) = poll_fn(|cx| Poll::Ready(sending.as_mut().poll(cx))).await {
        return Some(sent);
    }
    if budget.is_zero() {
        return None;
    }

    let began = tokio::time::Instant::now();
    let sent = tokio::time::timeout(*budget, sending).await.ok();
    *budget = budget.saturating_sub(began.elapsed());
    sent
}
