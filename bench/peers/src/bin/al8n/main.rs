//! Runs nodes of the crate `memberlist` by al8n, on tokio, over UDP and TCP, or over QUIC with
//! `--quic`. With the argument `packets`, it measures packets.

mod packets;
mod quic;

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use al8n::bytes::Bytes;
use al8n::delegate::{CompositeDelegate, EventDelegate, NodeDelegate, VoidDelegate};
use al8n::net::NetTransportOptions;
use al8n::proto::{EncryptionAlgorithm, MaybeResolvedAddress, NodeState, SecretKey};
use al8n::queue::TransmitLimitedQueue;
use al8n::tokio::{TokioNetTransport, TokioSocketAddrResolver, TokioTcp};
use al8n::transport::Transport;
use al8n::{Broadcast, Memberlist, Options};
use memberlist_bench_fleet::protocol::{CallKind, Hello};
use memberlist_bench_fleet::{Implementation, KEY, Node, Observer, Spec, print, serve};
use tokio::sync::oneshot;

const LEAVE_LIMIT: Duration = Duration::from_secs(30);

type Id = smol_str::SmolStr;
type Delegate = CompositeDelegate<
    Id,
    SocketAddr,
    VoidDelegate<Id, SocketAddr>,
    VoidDelegate<Id, SocketAddr>,
    Deaths,
    VoidDelegate<Id, SocketAddr>,
    Arc<Messages>,
    VoidDelegate<Id, SocketAddr>,
>;

type Tcp = TokioNetTransport<Id, TokioSocketAddrResolver, TokioTcp>;

/// The direct messages that haven't arrived yet. The library has no receipts.
static AWAITED: LazyLock<Mutex<HashMap<Bytes, oneshot::Sender<()>>>> =
    LazyLock::new(Mutex::default);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The library, with a function that returns the options of a node's transport.
struct Al8n<T: Transport>(fn(&Spec) -> Result<T::Options, String>);

struct Peer<T: Transport<Id = Id, ResolvedAddress = SocketAddr>> {
    node: Memberlist<T, Delegate>,
    messages: Arc<Messages>,
    members: Arc<AtomicUsize>,
}

/// Reports dead members.
struct Deaths(Observer);

impl EventDelegate for Deaths {
    type Id = Id;
    type Address = SocketAddr;

    async fn notify_join(&self, _: Arc<NodeState<Id, SocketAddr>>) {}

    async fn notify_leave(&self, node: Arc<NodeState<Id, SocketAddr>>) {
        // The library does not distinguish deaths from leave messages. The benchmark ignores the
        // nodes that it stops with a leave message.
        self.0.died(node.id());
    }

    async fn notify_update(&self, _: Arc<NodeState<Id, SocketAddr>>) {}
}

/// Forwards each broadcast once. The library leaves that to the application.
struct Messages {
    queue: TransmitLimitedQueue<RelayedBroadcast, Arc<AtomicUsize>>,
    seen: Mutex<HashSet<Bytes>>,
    observer: Observer,
}

/// A broadcast in the queue.
#[derive(Debug)]
struct RelayedBroadcast(Bytes);

impl Broadcast for RelayedBroadcast {
    type Id = String;
    type Message = Bytes;

    fn id(&self) -> Option<&String> {
        None
    }

    fn invalidates(&self, _: &Self) -> bool {
        false
    }

    fn message(&self) -> &Bytes {
        &self.0
    }

    fn encoded_len(message: &Bytes) -> usize {
        message.len()
    }

    async fn finished(&self) {}

    fn is_unique(&self) -> bool {
        true
    }
}

impl Messages {
    /// Stores a message. Returns whether it is new.
    fn insert(&self, message: &Bytes) -> bool {
        lock(&self.seen).insert(message.clone())
    }
}

impl NodeDelegate for Messages {
    async fn notify_message(&self, message: Cow<'_, [u8]>) {
        let message = Bytes::copy_from_slice(&message);
        let awaited = lock(&AWAITED).remove(&message);
        if let Some(arrived) = awaited {
            // The call may have reached its limit.
            let _ = arrived.send(());
        } else if self.insert(&message) {
            self.observer.received(message.len());
            self.queue.queue_broadcast(RelayedBroadcast(message)).await;
        }
    }

    async fn broadcast_messages<F>(&self, limit: usize, _: F) -> impl Iterator<Item = Bytes> + Send
    where
        F: Fn(Bytes) -> (usize, Bytes) + Send + Sync + 'static,
    {
        self.queue.get_broadcasts(limit).await.into_iter()
    }
}

fn tcp_options(spec: &Spec) -> Result<<Tcp as Transport>::Options, String> {
    let mut options = NetTransportOptions::new(Id::new(&spec.name));
    options.add_bind_address(spec.bind);
    Ok(options)
}

impl<T: Transport<Id = Id, ResolvedAddress = SocketAddr, Options: Send>> Implementation
    for Al8n<T>
{
    type Node = Peer<T>;

    fn hello(&self) -> Hello {
        Hello { implementation: "al8n".into(), version: "0.8.5".into() }
    }

    async fn start(&self, spec: Spec, observer: Observer) -> Result<Peer<T>, String> {
        let transport = self.0(&spec)?;
        // The defaults have these two values swapped. The other libraries probe once a second.
        let mut options = Options::lan()
            .with_probe_interval(Duration::from_secs(1))
            .with_probe_timeout(Duration::from_millis(500));
        if spec.encrypted {
            let key = SecretKey::try_from(&KEY[..16]).map_err(|error| error.to_string())?;
            options = options
                .with_primary_key(key)
                .with_encryption_algo(EncryptionAlgorithm::default())
                .with_gossip_verify_outgoing(true)
                .with_gossip_verify_incoming(true);
        }
        let members = Arc::new(AtomicUsize::new(1));
        let messages = Arc::new(Messages {
            queue: TransmitLimitedQueue::new(4, Arc::clone(&members)),
            seen: Mutex::default(),
            observer: observer.clone(),
        });
        let delegate = CompositeDelegate::new()
            .with_event_delegate(Deaths(observer))
            .with_node_delegate(Arc::clone(&messages));
        let started = Memberlist::<T, _>::with_delegate(delegate, transport, options).await;
        let node = started.map_err(|error| error.to_string())?;
        Ok(Peer { node, messages, members })
    }
}

impl<T: Transport<Id = Id, ResolvedAddress = SocketAddr>> Node for Peer<T> {
    fn addr(&self) -> SocketAddr {
        *self.node.advertise_address()
    }

    async fn join(&self, seed: SocketAddr) -> Result<(), String> {
        let joined = self.node.join(MaybeResolvedAddress::Resolved(seed)).await;
        joined.map(drop).map_err(|error| error.to_string())
    }

    async fn live_count(&self) -> usize {
        let count = self.node.num_online_members().await;
        self.members.store(count, std::sync::atomic::Ordering::Relaxed);
        count
    }

    async fn broadcast(&self, payload: Vec<u8>) -> Result<(), String> {
        let payload = Bytes::from(payload);
        self.messages.insert(&payload);
        self.messages.queue.queue_broadcast(RelayedBroadcast(payload)).await;
        Ok(())
    }

    async fn call(&self, kind: CallKind, to: &str, payload: Vec<u8>) -> Result<(), String> {
        if kind != CallKind::Message {
            return Err("the library has no requests".into());
        }
        let member = self.node.by_id(&Id::new(to)).await.ok_or("the receiver is unknown")?;
        let payload = Bytes::from(payload);
        let (arrived, arrival) = oneshot::channel();
        lock(&AWAITED).insert(payload.clone(), arrived);

        let sent = self.node.send_reliable(member.address(), payload).await;
        sent.map_err(|error| error.to_string())?;
        arrival.await.map_err(|error| error.to_string())
    }

    async fn leave(&self) -> Result<(), String> {
        self.node.leave(LEAVE_LIMIT).await.map(drop).map_err(|error| error.to_string())
    }

    async fn stop(&self) {
        if let Err(error) = self.node.shutdown().await {
            eprintln!("al8n: a node could not be stopped: {error}");
        }
    }
}

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("packets") if print(&packets::measure()) => ExitCode::SUCCESS,
        Some("packets") => ExitCode::FAILURE,
        _ if std::env::args().any(|it| it == "--quic") => serve(Al8n::<quic::Quic>(quic::options)),
        _ => serve(Al8n::<Tcp>(tcp_options)),
    }
}
