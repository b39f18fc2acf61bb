//! The state that the transport and its tasks share.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use memberlist_transport::ip::AdvertisedAddr;
use memberlist_transport::{
    Handshakes, PacketQueue, RateLimit, Source, StreamTimeouts, TimedStream, descriptors, lock,
};
use memberlist_transport_tls::Reloader;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SetOnce, mpsc, watch};

use crate::certificates::Certificates;
use crate::config::TcpConfig;
use crate::pool::{Limits, Pool};
use crate::stats::Counters;
use crate::stream::{Link, TcpLink, TcpStream};
use crate::streams::Dialler;
use crate::tokens::Requests;

/// Limits concurrent outbound TLS handshakes, which would slow each other down on a busy machine.
const HANDSHAKES_AT_A_TIME: usize = 4;
/// Limits how many streams we dial concurrently at the request of peers.
const MAX_REQUESTED: usize = 32;

/// Where a transport's connections come from.
pub(crate) enum Network {
    /// The transport's own TCP sockets.
    Tcp(Arc<AdvertisedAddr>),
    /// Streams that the application dials and accepts.
    Supplied { addr: SocketAddr, dialler: Dialler, requires_names: bool },
}

impl Network {
    pub(crate) fn advertise_addr(&self) -> SocketAddr {
        match self {
            Self::Tcp(advertised) => advertised.get(),
            Self::Supplied { addr, .. } => *addr,
        }
    }

    pub(crate) fn requires_names(&self) -> bool {
        matches!(self, Self::Supplied { requires_names: true, .. })
    }
}

pub(crate) struct Shared {
    pub(crate) config: TcpConfig,
    pub(crate) network: Network,
    /// Open streams watch this, and recheck their peer whenever it's notified.
    pub(crate) certificates: watch::Sender<Arc<Certificates>>,
    pub(crate) reloader: Reloader,
    pub(crate) counters: Arc<Counters>,
    pub(crate) runtime: Handle,
    pub(crate) requests: Requests,
    pub(crate) requested_slots: Arc<Semaphore>,
    pub(crate) inbound_slots: Arc<Semaphore>,
    pub(crate) inbound_handshakes: Arc<Mutex<Handshakes>>,
    pub(crate) handshake_turns: Semaphore,
    pub(crate) accepted: mpsc::Sender<(TcpStream, Source)>,
    pool: Mutex<Pool>,
    pub(crate) received: PacketQueue,
    /// An empty semaphore that closes with the transport. A `watch` channel would wake its waiters
    /// in random order, so in-memory runs wouldn't be reproducible.
    pub(crate) closed: SetOnce<()>,
    pub(crate) warnings: RateLimit,
    #[cfg(feature = "metrics")]
    pub(crate) series: memberlist_transport::metrics::Series,
}

impl Shared {
    pub(crate) fn new(
        config: TcpConfig,
        network: Network,
        runtime: Handle,
    ) -> (Arc<Self>, mpsc::Receiver<(TcpStream, Source)>) {
        // tokio's semaphores and channels panic above this limit.
        let streams = config.max_inbound_streams.min(Semaphore::MAX_PERMITS);
        // Each queued stream holds one of the `inbound_slots`, so this channel is never full.
        let (accepted, receiver) = mpsc::channel(streams);
        let limits = Limits {
            // Leave half of the file descriptors for streams, handshakes and the application, but
            // don't go below the minimum `max_connections` of 2.
            connections: config.max_connections.min((descriptors::limit() / 2).max(2)),
            per_source: config.max_connections_per_source,
            waiting: config.max_packets_waiting,
        };

        let tls = config.tls.clone();
        let shared = Arc::new_cyclic(|weak: &Weak<Self>| Self {
            reloader: Reloader::new(weak.clone(), runtime.clone()),
            network,
            certificates: watch::Sender::new(Arc::new(Certificates { tls, generation: 0 })),
            counters: Arc::default(),
            runtime,
            requests: Requests::default(),
            requested_slots: Arc::new(Semaphore::new(MAX_REQUESTED)),
            inbound_slots: Arc::new(Semaphore::new(streams)),
            inbound_handshakes: Arc::default(),
            handshake_turns: Semaphore::new(HANDSHAKES_AT_A_TIME),
            accepted,
            pool: Mutex::new(Pool::new(limits)),
            received: PacketQueue::new(config.max_packets_received),
            closed: SetOnce::new(),
            warnings: RateLimit::default(),
            #[cfg(feature = "metrics")]
            series: memberlist_transport::metrics::Series::of(crate::stats::CATALOGUE),
            config,
        });
        (shared, receiver)
    }

    pub(crate) fn certificates(&self) -> Arc<Certificates> {
        Arc::clone(&self.certificates.borrow())
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, Pool> {
        lock(&self.pool)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    pub(crate) async fn until_closed(&self) {
        self.closed.wait().await;
    }

    pub(crate) fn warn_refused(&self, peer: Option<SocketAddr>, text: &str) {
        if let Some(peer) = peer {
            self.reloader.note_failure(peer.ip(), text);
        }
        if let Some(more) = self.warnings.allow() {
            let peer = peer.map(tracing::field::display);
            let own_addr = self.network.advertise_addr();
            tracing::warn!(target: "memberlist", %own_addr, peer, more, "rejected a connection: {text}");
        }
    }

    pub(crate) fn stream(&self, link: Link, total: Option<Duration>) -> TcpStream {
        let read = self.config.read_timeout;
        let write = self.config.write_timeout;
        let counters = Arc::clone(&self.counters);
        TimedStream::new(
            TcpLink::new(link, self.certificates.subscribe()),
            StreamTimeouts { read, write, total },
            move || {
                counters.streams_timed_out.add_one();
            },
        )
    }
}
