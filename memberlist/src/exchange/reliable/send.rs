//! The sender of reliable messages.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::{Capability, ExchangeError, Peer};
use memberlist_transport::{Backoff, Transport};
use tokio::time::{Instant, sleep, timeout};

use super::id::MessageId;
use super::{NO_ROOM, single};
use crate::error::SendError;
use crate::exchange::call::{
    ACCEPTED, Call, Caller, Failure, NO_APPLICATION, WRONG_NODE, wrong_node,
};
use crate::exchange::multiplex::{PIECE_BYTES, Purpose};
use crate::exchange::turns::Cost;

/// A message between its attempts.
struct Message {
    call: Call,
    dialect: Dialect,
    id: MessageId,
    /// Whether an earlier attempt or an earlier call may have delivered the message.
    may_be_delivered: bool,
}

impl Message {
    fn is_multiplexed(&self) -> bool {
        self.dialect == Dialect::Native && self.call.to.supports(Capability::MultiplexesMessages)
    }

    fn cost(&self) -> Cost {
        let bytes = self.call.payload.len();
        if self.is_multiplexed() && bytes <= PIECE_BYTES {
            Cost::Small { bytes }
        } else {
            Cost::Large
        }
    }
}

impl<T: Transport> Caller<'_, T> {
    /// See [`Memberlist::send_reliable`](crate::Memberlist::send_reliable). `id` is set if the application has chosen it.
    pub(crate) async fn send_reliable(
        &self,
        name: &str,
        id: Option<MessageId>,
        payload: Bytes,
    ) -> Result<(), SendError> {
        let shared = self.shared;
        let to = self.live_member(name).ok_or_else(|| SendError::NotAMember(name.to_owned()))?;
        let limit = shared.context.limits.max_user_bytes;
        if payload.len() > limit {
            return Err(SendError::TooLarge { len: payload.len(), limit });
        }

        let peer = Peer::of(&to);
        let run = to.run_id();
        let message = Message {
            dialect: shared.dialect_for(&peer).await?,
            may_be_delivered: id.is_some(),
            id: id.unwrap_or_else(|| shared.reliable.new_id()).towards(&to.id),
            call: Call::new(to, payload),
        };

        // The timeout only reports the delay. The message keeps waiting for its receipt.
        let mut sending = pin!(self.send_in_turn(&peer, message));
        let sent = match timeout(shared.context.timeout, &mut sending).await {
            Ok(sent) => sent,
            Err(_) => {
                // If the process has gone, its application is not the cause.
                if self.live_member(name).is_some_and(|member| member.run_id() == run) {
                    shared.reliable.report_delay(&peer, shared.context.timeout);
                }
                sending.await
            }
        };

        if let Err(error) = &sent {
            shared.count_layer_error(error).await;
        }
        Ok(sent?)
    }

    async fn send_in_turn(&self, peer: &Peer, message: Message) -> Result<(), ExchangeError> {
        let _turn = self.turns.wait(peer, message.cost()).await;
        let sent = self.send_until_confirmed(peer, message).await;
        // Any error but a rejection means that the peer gives no usable answer.
        if sent.as_ref().is_err_and(|error| !matches!(error, ExchangeError::Refused { .. })) {
            self.turns.release(peer);
        }
        sent
    }

    /// Sends a message and waits for its receipt.
    ///
    /// If a stream breaks without a receipt, this retries for `stream_timeout`. It retries for as long as the peer is busy.
    async fn send_until_confirmed(
        &self,
        peer: &Peer,
        mut message: Message,
    ) -> Result<(), ExchangeError> {
        let retry_time = self.shared.context.timeout;
        let mut give_up_at = None;
        let mut backoff = Backoff::default();
        loop {
            self.refresh_record(&mut message.call);
            let failure = match self.attempt(&message).await {
                Ok(NO_ROOM) => Failure::Busy(Duration::ZERO),
                Ok(status) => return result_of(status, peer),
                Err(failure) => failure,
            };

            // Any retry to an older release first asks whether the payload is needed. After a busy
            // answer, that spares a payload for which the member may still have no room.
            message.may_be_delivered = true;
            let delay = backoff.next_delay();
            let error = match failure {
                Failure::Busy(retry_after) => {
                    // A busy peer is alive, so the time for retries starts again.
                    sleep(retry_after.max(delay)).await;
                    give_up_at = Some(Instant::now() + retry_time);
                    message.call.was_deferred = true;
                    continue;
                }
                Failure::Refused(error) => return Err(error),
                // If the first dial fails, the member has nothing whose receipt could be lost.
                Failure::Unreachable(error) if give_up_at.is_none() => return Err(error),
                Failure::Unreachable(error) | Failure::Broken(error) => error,
                // A retry can succeed once the record of the restarted member has arrived.
                Failure::Unsupported => refusal(peer, "it has restarted with an older release"),
            };

            let give_up_at = *give_up_at.get_or_insert(Instant::now() + retry_time);
            if Instant::now() + delay >= give_up_at {
                return Err(error);
            }
            sleep(delay).await;
        }
    }

    /// Takes the member's latest record at this address. A restarted member may run another release.
    fn refresh_record(&self, call: &mut Call) {
        if let Some(latest) = self.live_member(&call.to.id) {
            if latest.addr == call.to.addr {
                call.to = latest;
            }
        }
    }

    /// Makes one attempt in the best form that the member supports. Returns the status of the receipt.
    async fn attempt(&self, message: &Message) -> Result<u8, Failure> {
        let Message { call, dialect, id, may_be_delivered } = message;
        if message.is_multiplexed() {
            return Ok(self.multiplex(call, Purpose::Message(*id)).await?.status);
        }

        // The boxes keep the larger futures of the older forms out of each message's future.
        if *dialect == Dialect::Native {
            match Box::pin(single::send_with_head(self, call, *id, *may_be_delivered)).await {
                Err(Failure::Unsupported) => {}
                result => return result,
            }
        }
        Box::pin(single::send_without_head(self, call, *dialect)).await
    }
}

/// Returns the result that the status of a receipt reports.
fn result_of(status: u8, peer: &Peer) -> Result<(), ExchangeError> {
    match status {
        ACCEPTED => Ok(()),
        WRONG_NODE => Err(wrong_node(peer)),
        NO_APPLICATION => Err(refusal(peer, "its application no longer accepts messages")),
        _ => {
            let message = format!("unexpected status {status}");
            Err(ExchangeError::BadAnswer { peer: peer.clone(), message })
        }
    }
}

fn refusal(peer: &Peer, reason: &str) -> ExchangeError {
    ExchangeError::Refused { peer: peer.clone(), message: reason.to_owned() }
}
