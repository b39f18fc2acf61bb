//! Commands from the handle and the stream tasks to the node's task.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::RemoteState;
use memberlist_protocol::{
    BroadcastError, Config, DropReason, ExchangeError, Explanation, Health, Membership, MetaError,
    NodeId, OperationId, Peer, Priority, ReconfigureError, Relation, StateBatch, StateError, Stats,
    StreamAnswer, StreamEnd, StreamQuestion, StreamResponse, Tombstone,
};
use tokio::sync::{mpsc, oneshot};

#[cfg(feature = "encryption")]
use crate::layers::KnownMember;

/// Completes when the caller stops waiting and drops the other end.
pub(crate) type Cancelled = oneshot::Receiver<()>;

/// The result of a broadcast command.
pub(crate) enum Broadcasted {
    Done(Result<(), BroadcastError>),
    /// The queue has no room yet. The caller gets the relation back, and retries after this time.
    Later(Relation<Arc<str>>, Duration),
}

/// The result of a successful join exchange.
pub(crate) struct Answered {
    /// The name of the node at the address, if it sent one.
    pub(crate) by: Option<NodeId>,
    /// The number of members that the node reported.
    pub(crate) records: usize,
}

/// A request on a stream that the state machine answers.
pub(crate) struct Question {
    pub(crate) peer: Peer,
    pub(crate) dialect: Dialect,
    pub(crate) question: StreamQuestion,
    pub(crate) reply: oneshot::Sender<StreamAnswer>,
}

impl Question {
    pub(crate) fn answer(self, machine: &mut Membership, now: Instant) {
        let answer = machine.answer_stream(&self.peer, self.dialect, self.question, now);
        // An accepted push/pull must be finished, even if its task has stopped waiting.
        if let Err(StreamAnswer::SendState { .. }) = self.reply.send(answer) {
            machine.finish_push_pull(self.peer, None, now);
        }
    }
}

/// A peer that has sent its state and requests this node's.
pub(crate) struct QueuedPushPull {
    pub(crate) question: Question,
    /// Signals the end of the wait in the queue. The other end is closed when the stream's task stops waiting.
    pub(crate) started: oneshot::Sender<()>,
}

/// A peer that used another key than this node's primary key in an exchange of states.
#[cfg(feature = "encryption")]
pub(crate) struct Newcomer {
    pub(crate) peer: Peer,
    /// The key that the peer used.
    pub(crate) key: memberlist_security::Fingerprint,
    /// The keys of this node when the exchange began. The key of the peer may be removed before the peer is
    /// dialled.
    pub(crate) keys_at_start: crate::layers::StreamKeys,
    /// Whether the peer joined with this exchange.
    pub(crate) joins: bool,
}

/// A command to the node's task. Commands are boxed in the queue, because a new channel allocates room for 32 entries.
pub(crate) enum Command {
    Join {
        peer: Peer,
        /// Whether the node itself started the join. Such a join does not undo a leave.
        automatic: bool,
        cancelled: Cancelled,
        reply: oneshot::Sender<Result<Answered, ExchangeError>>,
    },
    /// The resolved seeds of a periodic check.
    CheckSeeds(Vec<Peer>),
    StopReconnecting {
        name: String,
        reply: oneshot::Sender<()>,
    },
    Leave {
        reply: oneshot::Sender<()>,
    },
    UpdateMeta {
        meta: Bytes,
        reply: oneshot::Sender<Result<oneshot::Receiver<()>, MetaError>>,
    },
    UpdateState {
        batch: StateBatch,
        reply: oneshot::Sender<Result<(), StateError>>,
    },
    Ping {
        peer: Peer,
        reply: oneshot::Sender<Option<Duration>>,
    },
    Broadcast {
        payload: Bytes,
        relation: Relation<Arc<str>>,
        priority: Priority,
        reply: oneshot::Sender<Broadcasted>,
    },
    /// Requests the number of broadcasts that were not sent yet.
    UnsentBroadcasts {
        reply: oneshot::Sender<usize>,
    },
    Send {
        to: Peer,
        payload: Bytes,
        reply: oneshot::Sender<Result<(), BroadcastError>>,
    },
    BroadcastsAvailable,
    /// Requests whether other members have confirmed this node's view.
    CheckSettled {
        reply: oneshot::Sender<bool>,
    },
    /// Requests the format in which this node sends to a peer.
    Dialect {
        peer: Peer,
        reply: oneshot::Sender<Dialect>,
    },
    Tombstone {
        name: Box<str>,
        reply: oneshot::Sender<Option<Tombstone>>,
    },
    /// Requests all members, including reaped ones.
    #[cfg(feature = "encryption")]
    KnownMembers {
        reply: oneshot::Sender<Vec<KnownMember>>,
    },
    Stats {
        reply: oneshot::Sender<Stats>,
    },
    Explain {
        name: Box<str>,
        reply: oneshot::Sender<Option<Explanation>>,
    },
    Health {
        reply: oneshot::Sender<Health>,
    },
    Settings {
        reply: oneshot::Sender<Config>,
    },
    Reconfigure {
        settings: Box<Config>,
        reply: oneshot::Sender<Result<(), ReconfigureError>>,
    },
    RoundTrips {
        reply: oneshot::Sender<Vec<(NodeId, Duration)>>,
    },
    Shutdown {
        reply: oneshot::Sender<()>,
    },

    /// Asks whether members reach this node at its address.
    IsReached {
        reply: oneshot::Sender<Option<bool>>,
    },
    /// Reports the current address of this node, as the transport has found it.
    OwnAddress {
        found: io::Result<SocketAddr>,
    },

    /// The caller of this join has stopped waiting.
    CancelJoin {
        id: OperationId,
    },
    /// A stream that the state machine requested has ended.
    StreamDone {
        id: OperationId,
        response: StreamResponse,
    },
    /// Requests the answer to a peer's request on a stream.
    Answer(Question),
    /// Requests the answer to a push/pull, which may first wait in the queue.
    ServePushPull(QueuedPushPull),
    /// Requests that the primary key is sent to a peer that used another key.
    #[cfg(feature = "encryption")]
    SendPrimaryKey(Newcomer),
    /// The idle stream of another member has ended.
    WatcherEnded {
        watcher: NodeId,
        end: StreamEnd,
    },
    /// Counts data that was dropped before it reached the state machine.
    CountDrop {
        reason: DropReason,
    },
    /// A packet that arrived over a stream: see `large_packets`.
    LargePacket {
        from: Peer,
        packet: Vec<u8>,
    },
    /// The push/pull with this peer has ended. `state` is the peer's state if the exchange succeeded.
    FinishPushPull {
        peer: Peer,
        state: Option<RemoteState>,
    },
}

/// Waits until a join ends. `None` stands for an exchange that is no join: this function then waits for ever.
pub(crate) async fn join_cancelled(running: Option<mpsc::Sender<()>>) {
    match running {
        Some(running) => running.closed().await,
        None => std::future::pending().await,
    }
}
