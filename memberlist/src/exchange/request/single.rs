//! Requests in the form of releases up to 0.1.2. Each holds one of the [lanes](crate::stream::lanes) until its answer.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::stream::{MessageFrames, StreamError, StreamItem};
use memberlist_protocol::wire::topics;
use memberlist_protocol::{NodeId, Peer};
use memberlist_transport::{ReadWrite, Transport};
use tokio::time::timeout;

use super::{
    ANSWERED, Call, Failure, RequestError, millis, reject_wrong_node, response_to, result_of,
};
use crate::exchange::{Outcome, Shared};
use crate::stream::channel::{Channel, WAIT};
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::lanes::Lanes;
use crate::stream::open::unexpected;
use crate::stream::refused::Refused;

/// The longest head in bytes: flags, timeout, and two names with their lengths.
pub(super) const MAX_HEAD_BYTES: usize = 1 + 4 + 2 * 256;

/// Bit 0 of a head's flags: the sender wants to reuse the stream.
const REUSES: u8 = 1;

/// Status of a response: the body is the answer, and the receiver waits for another request or message.
const ANSWERED_AND_KEPT: u8 = 2;
/// Status of a response: the time of the request is over.
const EXPIRED: u8 = 6;

/// The fields before the payload of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Head {
    /// Whether the sender wants to reuse the stream.
    reuses: bool,
    /// How long the sender waits for the answer, in whole milliseconds.
    timeout: Duration,
    from: NodeId,
    /// The receiver. Another node that now has the address must reject the request.
    to: NodeId,
}

impl Head {
    fn encode(&self, payload: &[u8]) -> Bytes {
        let mut body = vec![u8::from(self.reuses) * REUSES];
        body.extend_from_slice(&millis(self.timeout).to_le_bytes());
        self.from.write(&mut body);
        self.to.write(&mut body);
        body.extend_from_slice(payload);
        body.into()
    }

    /// Returns the head and the payload.
    fn decode(body: &Bytes) -> Result<(Self, Bytes), StreamError> {
        let read = || {
            let (&flags, rest) = body.split_first()?;
            let (millis, mut rest) = rest.split_first_chunk()?;
            let timeout = Duration::from_millis(u32::from_le_bytes(*millis).into());
            let from = NodeId::read(&mut rest)?;
            let to = NodeId::read(&mut rest)?;
            let head = Self { reuses: flags & REUSES != 0, timeout, from, to };
            Some((head, body.slice(body.len() - rest.len()..)))
        };
        read().ok_or(StreamError::Malformed("the head of a request"))
    }
}

/// Makes one attempt of a call.
pub(super) async fn ask<T: Transport>(
    transport: &T,
    context: &StreamContext,
    lanes: &Lanes<T::Stream>,
    call: &Call,
) -> Result<Bytes, Failure> {
    let peer = &call.peer;
    let failed = |error| failure(peer, error);
    let _turn = lanes.wait_for_turn(peer).await;
    let lane = lanes.take_or_open(transport, context, peer, true).await;
    let mut lane = lane.map_err(RequestError::NotDelivered)?;
    lane.channel.use_application_memory().await.map_err(failed)?;
    let reuses = transport.streams_need_connections();
    let from = context.own.clone();
    let head = Head { reuses, timeout: call.remaining(), from, to: call.to.clone() };
    call.is_sent.store(true, Relaxed);
    let request = MessageFrames::request(topics::REQUEST, head.encode(&call.payload));
    lane.channel.ask(request).await.map_err(failed)?;
    let (status, body) = loop {
        match lane.channel.receive_answer().await.map_err(failed)? {
            StreamItem::Response { status: WAIT, .. } => {}
            StreamItem::Response { status, body } => break (status, body),
            other => return Err(RequestError::Interrupted(unexpected(peer, &other)).into()),
        }
    };
    match status {
        ANSWERED_AND_KEPT => {
            if reuses {
                // The answer belongs to the caller now. An idle stream must not hold its share of the memory limit.
                drop(lane.channel.take_share());
                lanes.keep(peer, lane);
            }
            Ok(body)
        }
        EXPIRED => Err(RequestError::Timeout(call.timeout).into()),
        _ => Ok(result_of(peer, status, body)?),
    }
}

fn failure(peer: &Peer, error: ChannelError) -> Failure {
    match error {
        ChannelError::Refused(text)
            if Refused::parse(&text) == Refused::UnknownTopic(topics::REQUEST) =>
        {
            Failure::Unsupported
        }
        ChannelError::Busy(busy) => Failure::Retry(busy.retry_after),
        ChannelError::Refused(_) => {
            RequestError::NotDelivered(error.into_exchange_error(peer.clone())).into()
        }
        _ => RequestError::Interrupted(error.into_exchange_error(peer.clone())).into(),
    }
}

/// Passes a request to the application, and sends its answer. Meanwhile, `WAIT` keeps the stream from timing out.
pub(crate) async fn serve(
    channel: &mut Channel<impl ReadWrite>,
    shared: &Shared,
    peer: &Peer,
    body: Bytes,
    may_keep: bool,
) -> Result<Outcome, ChannelError> {
    let (head, payload) = Head::decode(&body)?;
    drop(body);
    if head.to != shared.context.own {
        return reject_wrong_node(channel).await.map(Outcome::Ended);
    }
    let origin = peer.name.clone().unwrap_or(head.from);
    let limit = shared.context.limits.max_user_bytes;
    let asking = shared.handler.ask(origin, payload, channel.take_share(), limit);
    // A sender that has given up must not keep a place among the inbound streams.
    let Some(result) = channel.keep_peer_waiting(timeout(head.timeout, asking), true).await? else {
        return Ok(Outcome::Ended(None));
    };
    let (status, answer) = result.as_ref().map_or((EXPIRED, Bytes::new()), response_to);
    if status == ANSWERED && head.reuses && may_keep && channel.reserve_descriptor() {
        channel.respond(ANSWERED_AND_KEPT, answer).await?;
        return Ok(Outcome::Kept);
    }
    channel.respond(status, answer).await?;
    // The sender closes the stream when it has the answer. Until then, `result` makes a leaving node wait.
    channel.finish_refused().await?;
    Ok(Outcome::Ended(None))
}

#[cfg(test)]
mod tests {
    use memberlist_transport::memory::MemoryNetwork;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::exchange::request::Handler;

    #[tokio::test(start_paused = true)]
    async fn a_slow_handler_answers_in_the_older_form() {
        let network = MemoryNetwork::new(1);
        let client = network.bind(([10, 0, 0, 1], 7946).into()).unwrap();
        let server = network.bind(([10, 0, 0, 2], 7946).into()).unwrap();
        let (handler, mut requests) = Handler::new(1);
        let shared = Shared { handler, ..Shared::testing("b", ()) };
        let context = StreamContext::testing("a", Default::default());
        let call = Call {
            to: shared.context.own.clone(),
            peer: server.advertise_addr().into(),
            run: None,
            payload: "question".into(),
            began: Instant::now(),
            timeout: context.timeout * 10,
            is_sent: Default::default(),
        };
        let serving = async {
            let (stream, source) = server.accept_stream().await.unwrap();
            let mut channel = Channel::accepted(stream, shared.context.clone());
            let Ok(StreamItem::Request { topic: topics::REQUEST, body }) = channel.receive().await
            else {
                panic!("the stream does not begin with a request");
            };
            serve(&mut channel, &shared, &source.addr.into(), body, true).await.unwrap();
        };
        let handling = async {
            let request = requests.next().await.unwrap();
            assert_eq!(request.payload, "question");
            sleep(context.timeout * 5).await;
            request.respond("answer");
            assert_eq!(shared.handler.pending_answers(), 1);
        };
        let lanes = Lanes::new();
        let (answer, (), ()) =
            tokio::join!(ask(&client, &context, &lanes, &call), serving, handling);
        assert_eq!(answer.unwrap(), "answer");
        assert_eq!(shared.handler.pending_answers(), 0);
    }

    fn head(timeout: Duration) -> Head {
        Head { reuses: true, timeout, from: "a".parse().unwrap(), to: "bc".parse().unwrap() }
    }

    #[test]
    fn a_request_has_the_documented_bytes() {
        let head = head(Duration::from_millis(258));
        let body = head.encode(b"hi");
        assert_eq!(&body[..], b"\x01\x02\x01\0\0\x01a\x02bchi");
        assert_eq!(Head::decode(&body).unwrap(), (head, "hi".into()));
    }

    #[test]
    fn a_truncated_head_is_an_error() {
        let body = head(Duration::ZERO).encode(b"");
        assert!((0..body.len()).all(|len| Head::decode(&body.slice(..len)).is_err()));
    }

    #[test]
    fn a_timeout_is_rounded_up_and_limited() {
        let sent =
            |timeout| Head::decode(&head(timeout).encode(b"")).unwrap().0.timeout.as_millis();
        assert_eq!([Duration::from_micros(1001), Duration::MAX].map(sent), [2, u32::MAX.into()]);
    }
}
