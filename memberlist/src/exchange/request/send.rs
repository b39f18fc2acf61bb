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

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::future::join_all;
    use memberlist_protocol::wire::stream::StreamItem;
    use memberlist_protocol::wire::topics;
    use memberlist_protocol::{Extensions, Node, Versions};
    use memberlist_transport::memory::{LinkConfig, MemoryNetwork, MemoryTransport};

    use super::*;
    use crate::events::view::tests::member;
    use crate::events::{Event, Notice};
    use crate::exchange::request::Handler;
    use crate::stream::channel::Channel;
    use crate::stream::refused::UNKNOWN_TOPIC;

    /// Serves streams as release 0.1.2 does, and returns each payload. Counts the rejected multiplexed streams.
    fn spawn_older_member(transport: MemoryTransport) -> Arc<AtomicUsize> {
        let (handler, mut requests) = Handler::new(1);
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                let answer = request.payload.clone();
                request.respond(answer);
            }
        });
        let shared = Arc::new(Shared { handler, ..Shared::testing("b", ()) });
        let rejected = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&rejected);
        tokio::spawn(async move {
            while let Ok((stream, source)) = transport.accept_stream().await {
                let shared = Arc::clone(&shared);
                let counter = Arc::clone(&counter);
                tokio::spawn(async move {
                    let mut channel = Channel::accepted(stream, shared.context.clone());
                    let Ok(StreamItem::Request { topic, body }) = channel.receive().await else {
                        return;
                    };
                    if topic == topics::REQUEST {
                        let peer = source.addr.into();
                        single::serve(&mut channel, &shared, &peer, body, false).await.unwrap();
                    } else {
                        counter.fetch_add(1, Relaxed);
                        channel.send_error(&format!("{UNKNOWN_TOPIC}{topic}")).await.unwrap();
                        channel.finish().await.unwrap();
                    }
                });
            }
        });
        rejected
    }

    /// Sends a request every 2 ms to an older member with these extensions. Returns the number of rejected streams.
    async fn ask_older_member(extensions: Extensions) -> usize {
        let network = MemoryNetwork::new(1);
        let delay = Duration::from_millis(5);
        network.set_default_link(LinkConfig { delay, ..LinkConfig::default() });
        let transport = &Arc::new(network.bind(([10, 0, 0, 1], 7946).into()).unwrap());
        let addr = ([10, 0, 0, 2], 7946).into();
        let rejected = spawn_older_member(network.bind(addr).unwrap());

        let mut node = Node::new("b".parse().unwrap(), addr, Bytes::new(), Versions::default());
        node.extensions = extensions;
        let mut member = member("b");
        member.node = Arc::new(node);
        let shared = &Arc::new(Shared::testing("a", ()));
        shared.hub.publish(Notice::Event(Event::Joined(member)));
        let sender =
            Sender { transport, shared, streams: &RequestStreams::default(), lanes: &Lanes::new() };
        // This leaves time for a few dials, but not for a long backoff.
        let timeout = delay * 20;
        join_all((0..200).map(async |call| {
            sleep(Duration::from_millis(2) * call).await;
            let answer = sender.send("b", call.to_string().into(), timeout).await;
            assert_eq!(answer.unwrap(), call.to_string());
        }))
        .await;
        rejected.load(Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_without_the_capability_gets_the_older_form_at_once() {
        // Kind 1 is the set of capabilities.
        let capabilities = [1 << Capability::KeepsExtensions as u8];
        let extensions = Extensions::new([(1, &capabilities[..])]).unwrap();
        assert_eq!(ask_older_member(extensions).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_rejects_the_topic_gets_the_older_form() {
        assert!(ask_older_member(Extensions::default()).await > 0);
    }
}
