//! Commands from the handle and the stream tasks to the node's task.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::{
    DropReason, ExchangeError, Membership, MetaError, NodeId, OperationId, Peer, StateBatch,
    StateError, StreamAnswer, StreamQuestion, StreamResponse,
};
use tokio::sync::{mpsc, oneshot};

use crate::error::Closed;

/// Completes when the caller stops waiting and drops the other end.
pub(crate) type Cancelled = oneshot::Receiver<()>;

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
    /// Signals the end of the wait in the queue. The other end is closed when the stream's task
    /// stops waiting.
    pub(crate) started: oneshot::Sender<()>,
}

/// A peer that has used another key than this node's primary key, and may need the primary key.
#[cfg(feature = "encryption")]
pub(crate) struct PeerWithOtherKey {
    pub(crate) peer: Peer,
    /// The key that the peer used.
    pub(crate) key: memberlist_security::Fingerprint,
    /// Delays the removal of that key until the peer has the primary key. Only the sender of a
    /// push/pull has it.
    pub(crate) _transfer: Option<tokio::sync::OwnedRwLockReadGuard<()>>,
    /// Whether the peer joined with this exchange.
    pub(crate) joins: bool,
}

/// A plain call of the state machine, with the current time.
type Call = Box<dyn FnOnce(&mut Membership, Instant) + Send>;

/// A command to the node's task. Commands are boxed in the queue, because a new channel allocates
/// room for 32 entries.
///
/// Work that needs only the state machine is a [`Call`](Self::Call). All other variants need the
/// state of the driver.
pub(crate) enum Command {
    Call(Call),
    Join {
        peer: Peer,
        /// Whether the node itself started the join. Such a join does not undo a leave.
        automatic: bool,
        cancelled: Cancelled,
        reply: oneshot::Sender<Result<Answered, ExchangeError>>,
    },
    /// The caller of this join has stopped waiting.
    CancelJoin(OperationId),
    Leave(oneshot::Sender<()>),
    /// The reply has a receiver that is ready once the meta has been sent to enough members.
    UpdateMeta(Bytes, oneshot::Sender<Result<oneshot::Receiver<()>, MetaError>>),
    /// The reply follows when the published view has the change.
    UpdateState(StateBatch, oneshot::Sender<Result<(), StateError>>),
    Ping(Peer, oneshot::Sender<Option<Duration>>),
    Shutdown(oneshot::Sender<()>),
    /// A stream that the state machine requested has ended.
    StreamDone(OperationId, StreamResponse),
    /// Requests the answer to a push/pull, which may first wait in the queue.
    ServePushPull(QueuedPushPull),
    /// Requests that the primary key is sent to a peer that used another key.
    #[cfg(feature = "encryption")]
    SendPrimaryKey(PeerWithOtherKey),
    /// A packet of this peer has arrived over a stream: see `exchange::large_packet`.
    LargePacket(Peer, Vec<u8>),
}

/// Sends commands to the node's task. It does not keep the node alive, so the node ends with its
/// last handle.
#[derive(Clone)]
pub(crate) struct Commands(pub(crate) mpsc::WeakSender<Box<Command>>);

impl Commands {
    /// Queues a command. After a shutdown, the command is dropped.
    pub(crate) fn tell(&self, command: Command) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(sender) = self.0.upgrade() {
                let _ = sender.send(Box::new(command)).await;
            }
        })
    }

    /// Waits until the node shuts down. This returns before the node closes its transport.
    #[cfg(feature = "encryption")]
    pub(crate) async fn until_shutdown(&self) {
        if let Some(sender) = self.0.upgrade() {
            sender.closed().await;
        }
    }

    /// Queues a command, and returns its reply.
    pub(crate) async fn ask<R>(
        &self,
        command: impl FnOnce(oneshot::Sender<R>) -> Command,
    ) -> Result<R, Closed> {
        let (reply, answer) = oneshot::channel();
        self.tell(command(reply)).await;
        answer.await.map_err(|_| Closed)
    }

    /// Calls the state machine, and returns the result.
    pub(crate) async fn call<R: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Membership, Instant) -> R + Send + 'static,
    ) -> Result<R, Closed> {
        self.ask(|reply| Command::Call(Box::new(|machine, now| _ = reply.send(call(machine, now)))))
            .await
    }

    /// Queues a call of the state machine, and does not wait for it.
    pub(crate) async fn queue(&self, call: impl FnOnce(&mut Membership, Instant) + Send + 'static) {
        self.tell(Command::Call(Box::new(call))).await;
    }

    /// Counts data that was dropped before it reached the state machine.
    pub(crate) async fn count_drop(&self, reason: DropReason) {
        self.queue(move |machine, _| machine.count_drop(reason)).await;
    }

    /// Counts a drop if an exchange has failed because of its label or key.
    pub(crate) async fn count_layer_error(&self, error: &ExchangeError) {
        if let ExchangeError::Layer { reason, .. } = error {
            self.count_drop(*reason).await;
        }
    }

    /// Counts a drop unless the queue of commands is full.
    #[cfg(feature = "encryption")]
    pub(crate) fn try_count_drop(&self, reason: DropReason) {
        let count = Command::Call(Box::new(move |machine, _| machine.count_drop(reason)));
        if let Some(sender) = self.0.upgrade() {
            let _ = sender.try_send(Box::new(count));
        }
    }

    /// Lets the state machine contact these seeds, if they are no members.
    pub(crate) async fn check_seeds(&self, seeds: Vec<Peer>) {
        self.queue(|machine, now| machine.check_seeds(seeds, now)).await;
    }
}

#[cfg(test)]
impl Default for Commands {
    /// Returns the commands of a node that is shut down.
    fn default() -> Self {
        Self(mpsc::channel(1).0.downgrade())
    }
}
