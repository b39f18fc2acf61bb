//! Idle streams, which show that the peer's process has exited. The state machine decides what follows from their end.
//!
//! A stream begins with a request and its response. After that, it carries single bytes: keepalives, and a
//! goodbye before it is closed on purpose. Each stream has a task of its own, which needs little memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::{
    ExchangeError, NodeId, OperationId, Peer, StreamEnd, StreamResponse, WATCH_TOPIC,
};
use memberlist_transport::{IdleStream, Transport, lock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::command::Command;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::{DONE, destination, open, unexpected};

/// The time between two keepalives of the opener. Many proxies close a connection after 30 s without data.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);
/// The time without a keepalive after which the opener's host counts as lost. Release 0.1.1 sends one each minute.
const MAX_SILENCE: Duration = Duration::from_secs(130);
const KEEPALIVE: u8 = 0;
const GOODBYE: u8 = 1;
/// The longest time to send a goodbye.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of idle streams that other members may open. Normally there are three.
const MAX_WATCHERS: usize = 64;

/// The idle streams that this node has opened. Dropping a sender closes its stream with a goodbye.
pub(crate) type Watches = BTreeMap<OperationId, oneshot::Sender<()>>;

/// The idle streams that other members have opened.
#[derive(Default)]
pub(crate) struct Watchers {
    tasks: Mutex<JoinSet<()>>,
    /// Closes all streams with a goodbye.
    closing: Notify,
}

impl Watchers {
    /// Closes all streams with a goodbye, because this node leaves.
    pub(crate) fn close(&self) {
        self.closing.notify_waiters();
    }

    /// Ends all streams at once, as the exit of the process does.
    pub(crate) fn abort(&self) {
        lock(&self.tasks).abort_all();
    }

    /// Returns whether another stream may be opened.
    pub(crate) fn have_room(&self) -> bool {
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.len() < MAX_WATCHERS
    }

    /// Keeps a stream of this member until it ends, and reports the end.
    pub(crate) fn keep(
        self: &Arc<Self>,
        stream: IdleStream,
        watcher: NodeId,
        commands: mpsc::WeakSender<Box<Command>>,
    ) {
        let watchers = Arc::clone(self);
        let task = async move {
            let end = keep_open(stream, Side::Acceptor, watchers.closing.notified()).await;
            // The task must not keep itself alive after the node has ended.
            drop(watchers);
            if let Some(commands) = commands.upgrade() {
                // An error means that the node is shut down.
                let _ = commands.send(Command::WatcherEnded { watcher, end }.into()).await;
            }
        };
        lock(&self.tasks).spawn(task);
    }
}

/// Opens an idle stream to a peer, and waits for its end.
pub(crate) async fn watch<T: Transport>(
    transport: Arc<T>,
    context: StreamContext,
    peer: Peer,
    stop: oneshot::Receiver<()>,
) -> Result<StreamResponse, ExchangeError> {
    // The exchange needs much more memory than the idle stream. It is freed before the long wait.
    let opening = async move { open_idle(&*transport, &context, &peer).await };
    let stream = Box::pin(opening).await?;
    let stopped = async {
        // Nothing is ever sent. The sender is dropped to close the stream.
        let _ = stop.await;
    };
    Ok(StreamResponse::Ended(keep_open(stream, Side::Opener, stopped).await))
}

async fn open_idle<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
) -> Result<IdleStream, ExchangeError> {
    let mut channel =
        open(transport, context, peer, Dialect::Native, context.timeout, None).await?;
    let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
    let own = Bytes::copy_from_slice(context.own.as_str().as_bytes());
    channel.ask(MessageFrames::request(WATCH_TOPIC, own)).await.map_err(failed)?;
    match channel.receive().await.map_err(failed)? {
        StreamItem::Response { status: DONE, .. } => {
            let idle = transport.make_idle(channel.into_stream(), Some(&destination(peer))).await;
            idle.map_err(|error| failed(error.into()))
        }
        StreamItem::Error(message) => Err(ExchangeError::Refused { peer: peer.clone(), message }),
        other => Err(unexpected(peer, &other)),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Opener,
    Acceptor,
}

/// Waits until the peer closes the stream, or closes it with a goodbye when `stop` is ready.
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
                if side == Side::Acceptor || stream.write_all(&[KEEPALIVE]).await.is_err() {
                    return StreamEnd::Failed;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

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
}
