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
/// The maximum number of packets that are handled before commands and timers.
const PACKETS_PER_TURN: usize = 64;

thread_local! {
    /// One receive buffer per worker thread, however many nodes the thread runs.
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BUFFER_BYTES]);
}

/// Passes the packets that have arrived to the state machine.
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
                    // A large packet may have arrived over a stream already.
                    if shared.large_packets.is_copy(packet) {
                        continue;
                    }
                    let is_authentic_and_fresh = take_packet(&peer, packet, shared, machine, log);
                    if is_authentic_and_fresh {
                        transport.confirm_packet(&source);
                    }
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                // After a packet, the result must be `Ready`, so that the driver handles the
                // outputs.
                Poll::Pending if taken == 0 => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(()))
    })
}

/// Removes the layers of a packet and passes it to the state machine. Returns whether it was
/// authentic and fresh.
pub(crate) fn take_packet(
    peer: &Peer,
    packet: &mut [u8],
    shared: &Shared,
    machine: &mut Membership,
    log: &RateLimitedLog,
) -> bool {
    let layers = &shared.context.layers;
    match layers.unwrap(packet) {
        Ok(packet) => match machine.accept_packet(peer, packet, now()) {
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

/// Waits until a packet is sent, for at most `budget`, and subtracts the waiting time from
/// `budget`. Returns `None` if the time ran out.
pub(crate) async fn send_within<R>(
    budget: &mut Duration,
    sending: impl Future<Output = R>,
) -> Option<R> {
    let mut sending = std::pin::pin!(sending);
    // A packet for which the network has room is sent even without a budget.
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
