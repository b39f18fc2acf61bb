//! Retries of a reliable message, against a scripted receiver.

use std::sync::Arc;

use bytes::Bytes;
use memberlist_protocol::wire::stream::StreamItem;
use memberlist_protocol::wire::topics;
use memberlist_protocol::{ExchangeError, Node, Peer, Versions};
use memberlist_transport::memory::{MemoryNetwork, MemoryTransport};
use tokio::time::Instant;

use crate::dyn_transport::DynTransport;
use crate::error::SendError;
use crate::events::view::tests::member;
use crate::events::{Event, Notice};
use crate::exchange::Shared;
use crate::exchange::call::ACCEPTED;
use crate::exchange::caller::Caller;
use crate::exchange::multiplex::entry::{Entry, Head, Start};
use crate::exchange::multiplex::pool::CallStreams;
use crate::exchange::reliable::MessageId;
use crate::stream::channel::Channel;
use crate::stream::channel::duplex::BatchWriter;
use crate::stream::context::StreamContext;
use crate::stream::open::DONE;
use crate::stream::refused::WRONG_KEY;

/// A sender named "a", and the transport of its member "b".
struct Sender {
    shared: Arc<Shared>,
    transport: Arc<dyn DynTransport>,
    streams: CallStreams,
    receiver: MemoryTransport,
}

impl Sender {
    fn new() -> Self {
        let network = MemoryNetwork::new(1);
        let [own, receiver] =
            [1, 2].map(|host| network.bind(([10, 0, 0, host], 7946).into()).unwrap());

        let mut member = member("b");
        let (id, addr) = (member.node.id.clone(), receiver.advertise_addr());
        member.node = Arc::new(Node::new(id, addr, Bytes::new(), Versions::default()));
        let shared = Arc::new(Shared::testing("a", ()));
        shared.hub.publish(Notice::Event(Event::Joined(member)));
        Self { shared, transport: Arc::new(own), streams: CallStreams::default(), receiver }
    }

    async fn send(&self) -> Result<(), SendError> {
        let Self { shared, transport, streams, .. } = self;
        let caller = Caller { transport, shared, streams, turns: &Default::default() };
        caller.send_reliable("b", None, "hello".into()).await
    }

    /// Accepts the next stream, and reads its opening.
    async fn accept(&self) -> Channel {
        let (stream, _) = self.receiver.accept_stream().await.unwrap();
        let context = StreamContext::testing("b", Default::default());
        let mut channel = Channel::accepted(stream, context);
        let opening = channel.receive().await.unwrap();
        assert!(matches!(opening, StreamItem::Request { topic: topics::MULTIPLEX, .. }));
        channel
    }

    /// Reads the message on the next stream. Returns its call ID and message ID. The stream breaks
    /// when the writer is dropped.
    async fn receive(&self) -> (u32, MessageId, BatchWriter) {
        let mut channel = self.accept().await;
        channel.respond(DONE, "").await.unwrap();
        let (mut reader, writer) = channel.split();
        let mut batch = reader.receive(self.shared.context.timeout).await.unwrap();
        match Entry::read(&mut batch, usize::MAX).unwrap() {
            Entry::Start(Start { id, head: Head::Message(message), .. }) => (id, message, writer),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_a_broken_stream_has_the_same_identifier() {
    let a = Sender::new();
    let receiving = async {
        let (_, first, broken) = a.receive().await;
        drop(broken);

        let (call, second, mut writer) = a.receive().await;
        assert_eq!(first, second);
        let mut receipt = Vec::new();
        Entry::Receipt(call, ACCEPTED).write(&mut receipt);
        writer.send([receipt.into()]).await.unwrap();
        writer
    };
    assert_eq!(tokio::join!(a.send(), receiving).0, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_sender_gives_up_after_one_timeout_of_broken_streams() {
    let a = Sender::new();
    let breaking = async {
        loop {
            a.receive().await;
        }
    };
    let began = Instant::now();
    let sent = tokio::select! { sent = a.send() => sent, never = breaking => never };
    sent.unwrap_err();
    assert!(began.elapsed() <= 2 * a.shared.context.timeout, "{:?}", began.elapsed());
}

/// The message was delivered, its receipt is lost, and the key of the retry was just removed.
#[tokio::test(start_paused = true)]
async fn a_rejected_retry_is_final() {
    let a = Sender::new();
    let receiving = async {
        a.receive().await;
        a.accept().await.send_error(WRONG_KEY).await.unwrap();
        a.accept().await
    };
    let sent = tokio::select! {
        biased;
        _ = receiving => panic!("the sender opened a third stream"),
        sent = a.send() => sent,
    };
    let peer = Peer::named(a.receiver.advertise_addr(), "b".parse().unwrap());
    assert_eq!(sent, Err(ExchangeError::Refused { peer, message: WRONG_KEY.to_owned() }.into()));
}
