//! The interface between memberlist and the network.
//!
//! A [`Transport`] carries *packets* and *streams*. Packets may be lost, duplicated or reordered.
//! Streams are reliable. The trait does not depend on the protocol that runs over it.
//!
//! - [`Transport`] is the trait. Its documentation is the contract for implementations.
//! - [`Wrapper`] changes or observes a part of another transport.
//! - [`memory`] is a network inside the process, with delay, loss and partitions, for tests.
//! - [`ip`], [`TimedStream`], [`concerns_one_peer`] and [`counters!`] are shared by transports over
//!   IP sockets.
//! - [`conformance`] checks an implementation against the contract.
//!
//! Items that this reference hides are shared by the crates of this library. They can change in any
//! release.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(missing_debug_implementations)]

mod addr;
mod backoff;
#[doc(hidden)]
pub mod blocking;
mod certificates;
mod cluster_keys;
pub mod conformance;
mod counters;
#[doc(hidden)]
pub mod descriptors;
mod error;
mod forward;
mod handshakes;
pub mod ip;
mod lock;
pub mod memory;
#[cfg(feature = "metrics")]
#[doc(hidden)]
pub mod metrics;
mod network_error;
mod packet_queue;
#[doc(hidden)]
pub mod pool;
mod rate_limit;
mod timed_stream;
mod wrapper;

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite};

/// A string that is cheap to clone. Node names use it.
pub use ecow::EcoString;

pub use addr::canonical_addr;
#[doc(hidden)]
pub use backoff::Backoff;
pub use certificates::CertificateStatus;
pub use cluster_keys::ClusterKeys;
#[doc(hidden)]
pub use counters::CountDocs;
pub use counters::Counter;
pub use error::{HandshakeRejection, OpenError, RecvError, SendError};
pub use handshakes::{HandshakeSlot, Handshakes};
pub use lock::lock;
pub use network_error::concerns_one_peer;
#[doc(hidden)]
pub use network_error::{MtuTooSmall, concerns_one_packet, exceeds_mtu, is_send_queue_full};
pub use packet_queue::{MAX_PACKET_BYTES, PacketQueue, Share};
#[doc(hidden)]
pub use rate_limit::RateLimit;
pub use timed_stream::{StreamTimeouts, TimedStream};
pub use wrapper::{StreamInfo, StreamWrapper, Wrapped, WrappedStream, Wrapper};

/// The receiver of a packet or stream.
///
/// A transport that authenticates peers with TLS uses `name` to choose the server name and to check
/// the certificate. Other transports ignore it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Destination {
    /// The peer's advertised address.
    pub addr: SocketAddr,
    /// The member's name, if the caller knows it. A clone of the name is cheap.
    pub name: Option<EcoString>,
}

impl From<SocketAddr> for Destination {
    fn from(addr: SocketAddr) -> Self {
        Self { addr, name: None }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name}/{}", self.addr),
            None => write!(f, "{}", self.addr),
        }
    }
}

/// The sender of a packet or stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Source {
    /// The sender's address as the transport sees it. An answer to a packet can be sent to this
    /// address. For a stream it may be an ephemeral port.
    pub addr: SocketAddr,
    /// The name that the transport has *verified*, for example with a certificate. `None` if it
    /// verifies no names. A name that the peer only claims never appears here.
    pub authenticated_name: Option<EcoString>,
}

impl From<SocketAddr> for Source {
    fn from(addr: SocketAddr) -> Self {
        Self { addr, authenticated_name: None }
    }
}

/// A stream or connection without time limits, of any type. See [`Transport::make_idle`].
pub type IdleStream = Box<dyn ReadWrite>;

/// A type that can be read and written. All such types implement it.
pub trait ReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ReadWrite for S {}

/// Carries packets and streams between nodes.
///
/// The first seven methods are required, and the rest have defaults. To wrap another transport,
/// implement [`Wrapper`] instead, which forwards every method that you don't override.
///
/// # Contract
///
/// **Packets** are datagrams. They may be lost, repeated or reordered without an error. A packet
/// that arrives is whole: never a part of a packet, and never two packets joined. A packet of zero
/// bytes is never delivered. Packets between two nodes do not wait for an open stream between them.
///
/// **Streams** are bidirectional and reliable, as TCP connections are.
/// - Each direction is closed on its own by `shutdown`. After the peer's `shutdown`, a read returns
///   0 bytes.
/// - Dropping a stream without `shutdown` may discard bytes that the peer has not read. The peer's
///   reads and writes then end, with or without an error.
/// - The dialling side writes first. The accepting side may see a stream only when its first byte
///   or its end arrives.
/// - Packets and streams have no common order, and neither have two streams.
///
/// **Limits.** A packet of at most [`max_packet_bytes`](Self::max_packet_bytes) is never refused
/// with [`SendError::TooLarge`]. An implementation bounds its own queues. It drops *packets*, not
/// streams, when a queue is full.
///
/// **Cancel safety.** Every future may be dropped before it is ready. A later call still receives
/// the packets and inbound streams. A cancelled dial leaves no stream open.
///
/// **Concurrency.** All methods may be called at the same time, with one exception:
/// [`poll_recv_packet`](Self::poll_recv_packet) and [`accept_stream`](Self::accept_stream) have one
/// caller each, since only the last waker is kept.
///
/// **Close.** When [`close`](Self::close) returns, the local ports are free, nothing more is
/// received or sent, and waiting calls have returned `Closed`. It may be called more than once.
/// Streams that were returned before belong to the caller, and `close` need not end them.
///
/// **Addresses** are canonical: an IPv4 address never appears as an IPv4-mapped IPv6 address.
///
/// The suite in [`conformance`] checks this contract, as far as a test can.
pub trait Transport: Send + Sync + 'static {
    /// A reliable stream to a peer.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Returns the address at which other nodes reach this node, for packets and streams.
    fn advertise_addr(&self) -> SocketAddr;

    /// Sends one packet.
    ///
    /// The future is ready when the network has taken the packet. The packet may still be lost. An
    /// implementation does not block for long: if a buffer is full, it drops the packet. The caller
    /// may drop the future, and the packet with it.
    ///
    /// # Errors
    /// - [`SendError::TooLarge`] if the packet exceeds the limit for this peer.
    /// - [`SendError::Io`] if the operating system refused it.
    /// - [`SendError::Closed`] after [`close`](Self::close).
    fn send_packet(
        &self,
        to: &Destination,
        packet: &[u8],
    ) -> impl Future<Output = Result<(), SendError>> + Send;

    /// Receives one packet into the caller's buffer, and returns its length and source.
    ///
    /// The buffer is only used during the call. So many nodes can share one, for example in a
    /// thread-local. It needs at least 65,536 bytes: a packet that does not fit is dropped.
    ///
    /// # Errors
    /// - [`RecvError::Closed`] after [`close`](Self::close), at every call.
    /// - [`RecvError::Io`] for temporary errors.
    fn poll_recv_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>>;

    /// Returns the size in bytes of the largest packet that can be sent to this peer now. It may
    /// change over time.
    fn max_packet_bytes(&self, to: &Destination) -> usize;

    /// Opens a stream to a peer within `timeout`.
    ///
    /// # Errors
    /// - [`OpenError::Timeout`] if it took longer.
    /// - [`OpenError::Io`] if the peer or the operating system refused the stream.
    /// - [`OpenError::Closed`] after [`close`](Self::close).
    fn open_stream(
        &self,
        to: &Destination,
        timeout: Duration,
    ) -> impl Future<Output = Result<Self::Stream, OpenError>> + Send;

    /// Waits for a stream from a peer.
    ///
    /// # Errors
    /// - [`RecvError::Closed`] after [`close`](Self::close), at every call.
    /// - [`RecvError::Io`] for temporary errors.
    fn accept_stream(
        &self,
    ) -> impl Future<Output = Result<(Self::Stream, Source), RecvError>> + Send;

    /// Closes the transport, as the [contract](Self#contract) says.
    fn close(&self) -> impl Future<Output = ()> + Send;

    // ---- changes of the address

    /// Checks whether the address of this node has changed, and returns the current one.
    ///
    /// [`advertise_addr`](Self::advertise_addr) returns the same address from then on. A node calls
    /// this method every 30 s, before it joins, and after
    /// [`interfaces_changed`](Self::interfaces_changed). The default keeps the address.
    ///
    /// # Errors
    /// Fails if this node cannot be reached at its address any more, and has no other one.
    fn renew_advertise_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.advertise_addr())
    }

    /// Reports whether members reach this node at its address. It is `None` if the node has no
    /// members.
    ///
    /// A node calls this method before each [`renew_advertise_addr`](Self::renew_advertise_addr). A
    /// transport with several addresses should keep one that members reach. The default does
    /// nothing.
    fn set_reached(&self, is_reached: Option<bool>) {
        let _ = is_reached;
    }

    /// Waits until the addresses of this machine change. The default never returns.
    fn interfaces_changed(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    // ---- sizes of packets

    /// Returns a size in bytes that [`max_packet_bytes`](Self::max_packet_bytes) is never below,
    /// for any peer.
    ///
    /// Packets for all members must fit this size. It is constant. The default is the limit for
    /// packets to this node itself, which suits transports with one limit for all peers.
    fn assured_packet_bytes(&self) -> usize {
        self.max_packet_bytes(&self.advertise_addr().into())
    }

    /// Returns the size in bytes up to which packets reach every peer. Larger packets may be lost
    /// without an error.
    ///
    /// A node sends larger packets only for messages that need them, and checks whether they
    /// arrive. The default is `None`: the transport itself makes sure that all packets up to the
    /// limit can arrive.
    fn safe_packet_bytes(&self) -> Option<usize> {
        None
    }

    // ---- crash detection

    /// Returns whether this transport shows that a peer's process has exited. Nodes use this to
    /// detect crashes at once.
    ///
    /// Then the operating system closes the [idle streams](Self::make_idle) of a process that ends,
    /// and [`check_process`](Self::check_process) is refused. The default is `false`: probes find
    /// the crashes. A transport over TCP returns [`ip::TCP_SHOWS_CRASHES`], which is `false` on
    /// Windows.
    fn shows_crashes(&self) -> bool {
        false
    }

    /// Turns a stream into an idle stream, which stays open for a long time and shows the end of
    /// the peer's process.
    ///
    /// Both sides call this at the same point of their exchange. The dialling side passes the
    /// receiver as `to`, the accepting side passes `None`. An idle stream has no time limits, and
    /// does not count towards a limit for the number of streams. Nodes call this only if
    /// [`shows_crashes`](Self::shows_crashes) returns `true`.
    ///
    /// The default returns the stream unchanged.
    ///
    /// # Errors
    /// Fails if the peers cannot agree on an idle stream in time.
    fn make_idle(
        &self,
        stream: Self::Stream,
        to: Option<&Destination>,
    ) -> impl Future<Output = io::Result<IdleStream>> + Send {
        let _ = to;
        std::future::ready(Ok(Box::new(stream) as IdleStream))
    }

    /// Checks within `timeout` whether a process listens at the peer's address.
    ///
    /// The default opens a stream.
    ///
    /// # Errors
    /// The same as for [`open_stream`](Self::open_stream). [`OpenError::Io`] with
    /// [`ConnectionRefused`](io::ErrorKind::ConnectionRefused) means that the peer's operating
    /// system has no such process.
    fn check_process(
        &self,
        to: &Destination,
        timeout: Duration,
    ) -> impl Future<Output = Result<(), OpenError>> + Send {
        async move { self.open_stream(to, timeout).await.map(drop) }
    }

    // ---- connections

    /// Returns whether the first packet to a peer costs a connection, as it does over QUIC.
    ///
    /// Then a node sends most packets to a few peers. All nodes choose these peers alike, so that
    /// both ends use a connection. The default is `false`: a packet to a new peer costs no more
    /// than any other, as over UDP.
    fn needs_connections(&self) -> bool {
        false
    }

    /// Reports that the node has accepted the packet that
    /// [`poll_recv_packet`](Self::poll_recv_packet) returned last.
    ///
    /// The packet had the cluster's label and key, if any, and was no replay. So a transport
    /// without certificates can trust the connection that carried the packet. The default does
    /// nothing.
    fn confirm_packet(&self, source: &Source) {
        let _ = source;
    }

    /// Reports that the node no longer needs its present connections, except those to these
    /// addresses.
    ///
    /// A node calls this once after its join, if it [needs connections](Self::needs_connections)
    /// and the cluster is large. The transport may close the connections that are unused. The
    /// default does nothing.
    fn release_connections(&self, except: &[SocketAddr]) {
        let _ = except;
    }

    /// Returns the round-trip time to this peer, if the transport measures it.
    fn rtt(&self, to: &Destination) -> Option<Duration> {
        let _ = to;
        None
    }

    /// Returns whether a new stream costs more than a message on an open one, as it does over TCP
    /// and QUIC.
    ///
    /// The default is `false`.
    #[deprecated(
        note = "nodes keep their streams open on every transport, and no longer call this method"
    )]
    fn streams_need_connections(&self) -> bool {
        false
    }

    // ---- keys and certificates

    /// Returns whether the transport itself encrypts everything that it sends.
    ///
    /// This method is for applications. No node calls it, so the result changes no behaviour.
    fn is_encrypted(&self) -> bool {
        false
    }

    /// Returns whether the transport authenticates its peers with the node's keys. The default is
    /// `false`.
    ///
    /// Then a node starts only with keys, always rejects plaintext, and calls
    /// [`set_cluster_keys`](Self::set_cluster_keys).
    fn needs_cluster_keys(&self) -> bool {
        false
    }

    /// Receives the node's keys once, at its start, if the transport
    /// [needs them](Self::needs_cluster_keys).
    fn set_cluster_keys(&self, keys: Arc<dyn ClusterKeys>) {
        let _ = keys;
    }

    /// Returns this node's authenticated name, if any.
    ///
    /// Peers see it as [`Source::authenticated_name`]. They reject messages of a node that uses
    /// another name.
    fn own_name(&self) -> Option<EcoString> {
        None
    }

    /// Returns the state of this node's certificates, if it has any. The node calls this for each
    /// update of its metrics.
    fn certificate_status(&self) -> Option<CertificateStatus> {
        None
    }

    // ---- metrics

    /// Sets the labels of the metrics that the transport itself writes, if it writes any.
    ///
    /// A node calls this once, when it starts. So each node of a process has its own series.
    fn set_metrics_labels(&self, labels: &[(String, String)]) {
        let _ = labels;
    }

    /// Writes the transport's own metrics to the current recorder of the crate `metrics`. The
    /// default writes none.
    ///
    /// A node calls this with its own recorder as the current one, each time it updates its
    /// counters.
    fn write_metrics(&self) {}

    // ---- simulation

    /// Returns the simulated process of a transport on a
    /// [`MemoryNetwork`](crate::memory::MemoryNetwork).
    ///
    /// A node takes the seed of its random choices from the process, and pauses while the process
    /// is frozen. The default is `None`: the node uses the system's random numbers.
    fn memory_process(&self) -> Option<memory::MemoryProcess> {
        None
    }
}
