//! The sender of requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::{Dialect, WireFormat};
use memberlist_protocol::{Capability, ExchangeError, NodeState, Peer};
use memberlist_transport::{Backoff, Transport};
use tokio::time::{Instant, sleep, sleep_until};

use super::multiplex::pool::RequestStreams;
use super::{Call, Failure, RequestError, single};
use crate::command::Command;
use crate::exchange::Shared;
use crate::stream::lanes::Lanes;
use crate::stream::memory::Share;

/// How often a waiting request checks that its member is live. With a watch, each change of the view would wake all
/// requests.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The parts of a node that send requests.
pub(crate) struct Sender<'a, T: Transport> {
    pub(crate) transport: &'a Arc<T>,
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) streams: &'a RequestStreams,
    pub(crate) lanes: &'a Lanes<T::Stream>,
}

impl<T: Transport> Sender<'_, T> {
    /// See [`Memberlist::request`](crate::Memberlist::request).
    pub(crate) async fn send(
        &self,
        name: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let Shared { context, hub, handler, .. } = &**self.shared;
        let max_bytes = context.limits.max_user_bytes;
        let limit = max_bytes.saturating_sub(single::MAX_HEAD_BYTES);
        if payload.len() > limit {
            return Err(RequestError::TooLarge { len: payload.len(), limit });
        }
        let member = hub.member(name).filter(|member| member.state.is_live());
        let to = member.ok_or_else(|| RequestError::NotAMember(name.to_owned()))?.node;
        if to.id == context.own {
            let asking = handler.ask(to.id.clone(), payload, Share::default(), max_bytes);
            let answer = tokio::time::timeout(timeout, asking).await;
            return Ok(answer.map_err(|_| RequestError::Timeout(timeout))??.bytes);
        }
        // A record can lose its extensions on the way, and then shows nothing about the member's release.
        let multiplexes = to.supports(Capability::MultiplexesRequests) || to.extensions.is_empty();
        let call = Call {
            to: to.id.clone(),
            peer: Peer::of(&to),
            run: to.run_id(),
            payload,
            began: Instant::now(),
            timeout,
            is_sent: Arc::default(),
        };
        let result = self.ask_in_time(&call, multiplexes).await;
        if let Err(RequestError::NotDelivered(error)) = &result {
            self.shared.count_layer_error(error).await;
        }
        result
    }

    /// Runs a call until it has a result, its time is over, or its member is lost.
    async fn ask_in_time(&self, call: &Call, multiplexes: bool) -> Result<Bytes, RequestError> {
        let loss = tokio::select! {
            biased;
            result = self.ask(call, multiplexes) => return result,
            () = sleep(call.timeout) => None,
            error = loss_of_member(self.shared, call) => Some(error),
        };
        // The attempt is withdrawn now, so `is_sent` no longer changes.
        Err(match (loss, call.is_sent.load(Relaxed)) {
            (Some(error), true) => RequestError::Interrupted(error),
            (Some(error), false) => RequestError::NotDelivered(error),
            (None, true) => RequestError::Timeout(call.timeout),
            (None, false) => RequestError::NotDelivered(ExchangeError::Timeout {
                peer: call.peer.clone(),
                timeout: call.timeout,
            }),
        })
    }

    /// Makes attempts until the member accepts or rejects the request.
    async fn ask(&self, call: &Call, mut multiplexes: bool) -> Result<Bytes, RequestError> {
        let Self { transport, shared, streams, lanes } = *self;
        check_format(shared, &call.peer).await?;
        let mut backoff = Backoff::default();
        let mut is_first = true;
        loop {
            let attempt = if multiplexes {
                streams.attempt(transport, shared, call, is_first).await
            } else {
                // The box keeps the larger future of the older form out of each call's future.
                Box::pin(single::ask(&**transport, &shared.context, lanes, call)).await
            };
            let delay = match attempt {
                Ok(answer) => return Ok(answer),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Unsupported) if !multiplexes => return Err(RequestError::NoHandler),
                Err(Failure::Unsupported) => {
                    multiplexes = false;
                    continue;
                }
                Err(Failure::Retry(delay)) => delay,
            };
            call.is_sent.store(false, Relaxed);
            is_first = false;
            sleep(delay.max(backoff.next_delay())).await;
        }
    }
}

/// Waits until the member can no longer answer, and returns the error for the caller.
///
/// A member that has left can still answer the requests that it has received.
async fn loss_of_member(shared: &Shared, call: &Call) -> ExchangeError {
    loop {
        sleep(MEMBER_CHECK_INTERVAL).await;
        let message = match shared.hub.member(&call.to).map(|member| member.state) {
            Some(NodeState::Dead) => "the member was declared dead",
            None | Some(NodeState::Left) if !call.is_sent.load(Relaxed) => "the member has left",
            _ => continue,
        };
        let peer = call.peer.clone();
        return ExchangeError::Io { peer, message: message.to_owned(), refused: false };
    }
}

/// Checks that the member reads the native format. Go's format has no requests.
///
/// A member shows its format in its acks, and may not have been probed yet. This function pings it until it answers.
async fn check_format(shared: &Shared, peer: &Peer) -> Result<(), RequestError> {
    let is_mixed = shared.context.format == WireFormat::Mixed;
    while is_mixed && shared.dialect_for(peer).await? != Dialect::Native {
        let next_ping = Instant::now() + shared.probe_timeout;
        if shared.commands.ask(|reply| Command::Ping(peer.clone(), reply)).await?.is_some() {
            break;
        }
        sleep_until(next_ping).await;
    }
    match shared.dialect_for(peer).await? {
        Dialect::Native => Ok(()),
        Dialect::Hashicorp => Err(RequestError::NoHandler),
    }
}
