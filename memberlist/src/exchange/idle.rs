//! Detects a peer's process exit by holding an idle stream open. The state machine decides what to
//! do when it closes.
//!
//! A stream begins with a request and its response. After that, it carries single bytes:
//! keepalives, and a goodbye before it is closed on purpose. Each stream has a task of its own,
//! which needs little memory.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use memberlist_protocol::wire::topics;
use memberlist_protocol::{DropReason, ExchangeError, NodeId, Peer, StreamEnd, StreamResponse};
use memberlist_transport::{IdleStream, lock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Shared;
use crate::dyn_transport::DynTransport;
use crate::log::macros::debug;
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::{DONE, destination};

/// Many proxies close a connection after 30 s without data.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);
/// The acceptor gives up on an opener that is silent for five keepalives.
const MAX_SILENCE: Duration = Duration::from_secs(130);
const KEEPALIVE: u8 = 0;
const GOODBYE: u8 = 1;
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);
/// Caps inbound idle streams. A node normally has three.
const MAX_ACCEPTED: usize = 64;

/// Inbound idle streams.
#[derive(Default)]
pub(crate) struct IdleStreams {
    tasks: Mutex<JoinSet<()>>,
    closing: Arc<Notify>,
}

impl IdleStreams {
    /// Closes all streams with a goodbye, so that peers don't mistake it for a crash.
    pub(crate) fn close(&self) {
        self.closing.notify_waiters();
    }

    /// Drops all streams without a goodbye, as a process exit would.
    pub(crate) fn abort(&self) {
        lock(&self.tasks).abort_all();
    }

    fn have_room(&self) -> bool {
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.len() < MAX_ACCEPTED
    }
}

/// Holds another member's idle stream on a separate task, so that it doesn't count as being served.
pub(super) async fn accept(
    transport: &dyn DynTransport,
    mut channel: Channel,
    shared: &Shared,
    peer: &Peer,
    name: &[u8],
) {
    let name = std::str::from_utf8(name).ok().and_then(|name| NodeId::new(name).ok());
    let is_verified = |name: &NodeId| peer.name.as_ref().is_none_or(|verified| verified == name);
    // A close triggers a crash check on the named member, so a peer may only name itself.
    let Some(opener) = name.filter(is_verified) else {
        return shared.commands.count_drop(DropReason::IdentityMismatch).await;
    };

    if !transport.shows_crashes() || !shared.idle_streams.have_room() {
        shared.context.drops.streams.add_one();
        let _ = channel.send_error("this node accepts no further idle streams").await;
        return;
    }

    // Subscribe before responding, so that we don't miss a leave during the handshake.
    let closing = Arc::clone(&shared.idle_streams.closing).notified_owned();
    let opening = async {
        channel.respond(DONE, "").await?;
        Ok::<_, ChannelError>(transport.make_idle(channel.into_stream(), None).await?)
    };
    let stream = match opening.await {
        Ok(stream) => stream,
        Err(error) => return debug!(%peer, %error, "an idle stream could not be opened"),
    };

    let commands = shared.commands.clone();
    let task = async move {
        let end = keep_open(stream, Side::Acceptor, closing).await;
        commands.queue(move |machine, now| machine.handle_watcher_end(&opener, end, now)).await;
    };
    lock(&shared.idle_streams.tasks).spawn(task.boxed());
}

/// Opens an idle stream and waits for it to end. Dropping `stop`'s sender closes it with a goodbye.
pub(crate) async fn open(
    transport: &dyn DynTransport,
    context: &StreamContext,
    peer: Peer,
    stop: oneshot::Receiver<()>,
) -> Result<StreamResponse, ExchangeError> {
    let opening = async move {
        let mut channel = context.open(transport, &peer).await?;
        channel
            .request(&peer, topics::IDLE, Bytes::copy_from_slice(context.own.as_bytes()))
            .await?;
        // The acceptor only ever sends a goodbye, which can arrive together with the response.
        if channel.has_unread_bytes() {
            return Ok(None);
        }

        let idle = transport.make_idle(channel.into_stream(), Some(&destination(&peer))).await;
        idle.map(Some).map_err(|error| ChannelError::Io(error).into_exchange_error(peer))
    };
    // Boxed, so that the handshake's much larger future is freed before the long wait.
    let Some(stream) = Box::pin(opening).await? else {
        return Ok(StreamResponse::Ended(StreamEnd::Goodbye));
    };
    Ok(StreamResponse::Ended(keep_open(stream, Side::Opener, stop.map(drop)).await))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Opener,
    Acceptor,
}

/// Waits for the peer to close the stream, or closes it with a goodbye when `stop` resolves.
async fn keep_open(
    mut stream: IdleStream,
    side: Side,
    stop: impl Future<Output = ()>,
) -> StreamEnd {
    let mut stop = std::pin::pin!(stop);
    let mut buf = [0; 8];
    loop {
        let quiet_time = if side == Side::Opener { KEEPALIVE_INTERVAL } else { MAX_SILENCE };
        tokio::select! {
            biased;
            () = &mut stop => {
                // The peer may be gone already.
                let _ = timeout(GOODBYE_TIMEOUT, async {
                    stream.write_all(&[GOODBYE]).await?;
                    stream.shutdown().await
                })
                .await;
                return StreamEnd::Goodbye;
            }
            read = stream.read(&mut buf) => match read {
                Ok(0) => return StreamEnd::Closed,
                Ok(len) if buf[..len].contains(&GOODBYE) => return StreamEnd::Goodbye,
                Ok(_) => {}
                Err(_) => return StreamEnd::Failed,
            },
            () = sleep(quiet_time) => {
                // Only the opener sends keepalives, so a timeout at the acceptor means that the
                // opener is gone.
                if side == Side::Acceptor || send_keepalive(&mut stream).await.is_err() {
                    return StreamEnd::Failed;
                }
            }
        }
    }
}

async fn send_keepalive(stream: &mut IdleStream) -> std::io::Result<()> {
    stream.write_all(&[KEEPALIVE]).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};

    use super::*;

    async fn end_of(
        act: impl AsyncFnOnce(tokio::io::DuplexStream) -> Option<tokio::io::DuplexStream>,
    ) -> StreamEnd {
        let (near, far) = tokio::io::duplex(64);
        let kept = tokio::spawn(keep_open(Box::new(near), Side::Acceptor, pending()));
        let _open = act(far).await;
        kept.await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_goodbye_differs_from_a_closed_stream() {
        let closed = end_of(async |mut far| {
            far.write_all(&[KEEPALIVE, KEEPALIVE]).await.unwrap();
            None
        });
        assert_eq!(closed.await, StreamEnd::Closed);
        let goodbye = end_of(async |mut far| {
            far.write_all(&[KEEPALIVE, GOODBYE]).await.unwrap();
            None
        });
        assert_eq!(goodbye.await, StreamEnd::Goodbye);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leave_right_after_the_opening_sends_a_goodbye() {
        let network = memberlist_transport::memory::MemoryNetwork::new(1);
        network.set_shows_crashes(true);
        let [a, b] = [1, 2].map(|host| network.bind(([10, 0, 0, host], 7946).into()).unwrap());
        let shared = Shared::testing("b", ());

        let accepting = async {
            let (stream, source) = b.accept_stream().await.unwrap();
            let mut channel = Channel::accepted(stream, shared.context.clone());
            channel.receive().await.unwrap();
            accept(&b, channel, &shared, &source.addr.into(), b"a").await;
            shared.idle_streams.close();
        };
        let opening = async {
            let context = StreamContext::testing("a", Default::default());
            let mut channel = context.open(&a, &b.advertise_addr().into()).await.unwrap();
            channel.send(MessageFrames::request(topics::IDLE, "a".into())).await.unwrap();
            let mut received = Vec::new();
            channel.into_stream().read_to_end(&mut received).await.unwrap();
            received
        };
        let began = tokio::time::Instant::now();
        let (received, ()) = tokio::join!(opening, accepting);
        assert!(began.elapsed() < MAX_SILENCE);
        assert_eq!(received.last(), Some(&GOODBYE));
    }

    #[tokio::test(start_paused = true)]
    async fn the_stream_of_a_lost_host_ends() {
        let began = tokio::time::Instant::now();
        let minute = Duration::from_secs(60);
        let silent = end_of(async |mut far| {
            for _ in 0..5 {
                sleep(minute).await;
                far.write_all(&[KEEPALIVE]).await.unwrap();
            }
            Some(far)
        });
        assert_eq!(silent.await, StreamEnd::Failed);
        assert_eq!(began.elapsed(), minute * 5 + MAX_SILENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn keepalives_pass_a_stream_that_buffers() {
        let (near, mut far) = tokio::io::duplex(64);
        let near = Box::new(tokio::io::BufWriter::new(near));
        tokio::spawn(keep_open(near, Side::Opener, pending()));
        assert_eq!(timeout(MAX_SILENCE, far.read_u8()).await.unwrap().unwrap(), KEEPALIVE);
    }

    #[tokio::test(start_paused = true)]
    async fn keepalives_are_sent_until_the_stream_is_closed_on_purpose() {
        let (near, mut far) = tokio::io::duplex(64);
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async { drop(stopped.await) };
        let kept = tokio::spawn(keep_open(Box::new(near), Side::Opener, stopped));
        tokio::time::sleep(KEEPALIVE_INTERVAL * 2 + Duration::from_secs(1)).await;
        drop(stop);
        assert_eq!(kept.await.unwrap(), StreamEnd::Goodbye);
        let mut sent = Vec::new();
        far.read_to_end(&mut sent).await.unwrap();
        assert_eq!(sent, [KEEPALIVE, KEEPALIVE, GOODBYE]);
    }

    /// Requests an idle stream under the claimed name. Returns it if the node accepts it.
    async fn request_stream(
        shared: &Shared,
        verified: Option<&str>,
        claimed: &str,
    ) -> Option<Channel> {
        let network = memberlist_transport::memory::MemoryNetwork::new(1);
        network.set_shows_crashes(true);
        let [a, b] = [1, 2].map(|host| network.bind(([10, 0, 0, host], 7946).into()).unwrap());
        let mut opener = shared.context.open(&a, &b.advertise_addr().into()).await.unwrap();

        let (stream, source) = b.accept_stream().await.unwrap();
        let channel = Channel::accepted(stream, shared.context.clone());
        let peer = Peer { addr: source.addr, name: verified.map(|name| name.parse().unwrap()) };
        accept(&b, channel, shared, &peer, claimed.as_bytes()).await;
        let response = opener.receive().await;
        matches!(response, Ok(StreamItem::Response { status: DONE, .. })).then_some(opener)
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_can_open_an_idle_stream_only_in_its_own_name() {
        let shared = Shared::testing("b", ());
        for (verified, claimed, is_accepted) in
            [(None, "a", true), (Some("a"), "a", true), (Some("c"), "a", false), (None, "", false)]
        {
            let stream = request_stream(&shared, verified, claimed).await;
            assert_eq!(stream.is_some(), is_accepted, "{verified:?} as {claimed:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_idle_streams_is_limited() {
        let shared = Shared::testing("b", ());
        let mut streams = Vec::new();
        for _ in 0..MAX_ACCEPTED {
            streams.push(request_stream(&shared, None, "a").await.unwrap());
        }
        assert!(request_stream(&shared, None, "a").await.is_none());
        assert_eq!(shared.context.drops.snapshot().streams, 1);

        streams.pop();
        sleep(Duration::from_secs(1)).await;
        assert!(request_stream(&shared, None, "a").await.is_some());
    }
}
