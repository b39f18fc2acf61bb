//! The one wrapper around the transports of the tests.
//!
//! [`Hooks`] inject faults. [`Inner`] is one type for all transports, so that a test can choose one
//! at run time.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use memberlist::Transport;
use memberlist::memory::MemoryTransport;
use memberlist::net::NetTransport;
use memberlist::quic::{QuicTransport, TlsConfig, TlsError};
use memberlist::streams::StreamTransport;
use memberlist::tcp::TcpTransport;
use memberlist::transport::{
    Destination, IdleStream, OpenError, ReadWrite, RecvError, SendError, Source, StreamInfo,
    StreamWrapper, Wrapped, Wrapper, lock,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep, timeout_at};

use crate::own_streams::OwnStreams;

/// A kind of traffic.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Traffic {
    /// Packets.
    Packets,
    /// New streams, and checks of a process.
    Streams,
}

/// What happens to an outbound packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The transport sends the packet.
    Sent,
    /// The packet is lost without an error.
    Lost,
    /// The sender waits for this time, and the packet is lost.
    LostAfter(Duration),
}

/// The recorded bytes of one packet or stream.
pub type Tape = Arc<std::sync::Mutex<Vec<u8>>>;

/// Changes the behaviour of a [`TestTransport`]. The defaults change nothing.
pub trait Hooks: Send + Sync + 'static {
    /// Decides on an outbound packet.
    fn packet_fate(&self, _from: SocketAddr, _to: SocketAddr, _bytes: usize) -> Fate {
        Fate::Sent
    }

    /// Returns the tape on which an outbound packet, or the bytes written to an outbound stream,
    /// are recorded.
    fn tape(&self, _traffic: Traffic) -> Option<Tape> {
        None
    }

    /// Returns the tape on which the bytes written to an accepted stream are recorded.
    fn response_tape(&self) -> Option<Tape> {
        None
    }

    /// Delays a dial. The delay counts towards the dial's timeout.
    fn before_dial(&self, _from: SocketAddr, _to: SocketAddr) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Returns the time after which a dial is refused, if it is.
    fn dial_refusal(&self) -> Option<Duration> {
        None
    }

    /// Runs before each attempt to receive a packet or to accept a stream. An error fails the
    /// attempt.
    fn before_receive(&self, _traffic: Traffic) -> Result<(), RecvError> {
        Ok(())
    }

    /// Changes the source of an inbound packet or stream.
    fn source(&self, source: Source) -> Source {
        source
    }

    /// Returns a value that an accepted stream holds until it is dropped or becomes idle.
    fn stream_guard(&self) -> Option<Box<dyn Send>> {
        None
    }

    /// Overrides [`Transport::safe_packet_bytes`].
    fn safe_packet_bytes(&self) -> Option<usize> {
        None
    }

    /// Returns whether [`Transport::needs_connections`] is true for any transport, so that the node
    /// uses a mesh.
    fn needs_connections(&self) -> bool {
        false
    }

    /// Runs at each call of [`Transport::release_connections`].
    fn on_release(&self, _except: &[SocketAddr]) {}
}

impl Hooks for () {}

/// A bug in a wrapper that strikes once.
#[derive(Default)]
pub struct PanicOnce(std::sync::Mutex<Option<Traffic>>);

impl PanicOnce {
    /// Makes the next attempt to receive this kind of traffic panic.
    pub fn arm(&self, traffic: Traffic) {
        *lock(&self.0) = Some(traffic);
    }
}

impl Hooks for PanicOnce {
    fn before_receive(&self, traffic: Traffic) -> Result<(), RecvError> {
        let is_armed = lock(&self.0).take_if(|armed| *armed == traffic).is_some();
        assert!(!is_armed, "on purpose");
        Ok(())
    }
}

/// One of the library's transports, or one of their streams.
pub enum Inner<
    N = NetTransport,
    T = TcpTransport,
    S = OwnStreams,
    Q = QuicTransport,
    M = MemoryTransport,
> {
    /// UDP and TCP.
    Net(N),
    /// TCP alone.
    Tcp(T),
    /// The streams of an application.
    Streams(S),
    /// QUIC.
    Quic(Q),
    /// The in-memory network.
    Memory(M),
}

/// Evaluates `$call` with the content of any variant. `$variant` is the constructor of this
/// variant.
macro_rules! dispatch {
    ($value:expr, |$inner:ident| $call:expr) => {
        match $value {
            Inner::Net($inner) => $call,
            Inner::Tcp($inner) => $call,
            Inner::Streams($inner) => $call,
            Inner::Quic($inner) => $call,
            Inner::Memory($inner) => $call,
        }
    };
    ($value:expr, |$inner:ident, $variant:ident| $call:expr) => {
        dispatch!(@each $value, $inner, $variant, $call, Net Tcp Streams Quic Memory)
    };
    (@each $value:expr, $inner:ident, $variant:ident, $call:expr, $($name:ident)*) => {
        match $value {
            $(Inner::$name($inner) => {
                let $variant = Inner::$name;
                $call
            })*
        }
    };
}

/// A transport of the library with [`Hooks`].
pub type TestTransport = Wrapped<Inner, Hooked>;

/// Applies [`Hooks`] to a transport.
pub struct Hooked {
    hooks: Arc<dyn Hooks>,
    idle_streams_made: Arc<AtomicUsize>,
}

impl Hooked {
    /// Returns the number of streams that have become idle, in both directions.
    pub fn idle_streams_made(&self) -> usize {
        self.idle_streams_made.load(Ordering::Relaxed)
    }

    /// Waits until the hooks allow a dial. Returns the rest of the timeout.
    async fn delay_dial(
        &self,
        inner: &Inner,
        to: &Destination,
        timeout: Duration,
    ) -> Result<Duration, OpenError> {
        let deadline = Instant::now() + timeout;
        let allowed = self.hooks.before_dial(inner.advertise_addr(), to.addr);
        let timed_out = |_| OpenError::Timeout { to: to.addr, timeout };
        timeout_at(deadline, allowed).await.map_err(timed_out)?;
        Ok(deadline.saturating_duration_since(Instant::now()))
    }
}

impl Wrapper<Inner> for Hooked {
    async fn send_packet(
        &self,
        inner: &Inner,
        to: &Destination,
        packet: &[u8],
    ) -> Result<(), SendError> {
        if let Some(tape) = self.hooks.tape(Traffic::Packets) {
            lock(&tape).extend(packet);
        }
        match self.hooks.packet_fate(inner.advertise_addr(), to.addr, packet.len()) {
            Fate::Sent => inner.send_packet(to, packet).await?,
            Fate::Lost => {}
            Fate::LostAfter(delay) => sleep(delay).await,
        }
        Ok(())
    }

    fn poll_recv_packet(
        &self,
        inner: &Inner,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>> {
        self.hooks.before_receive(Traffic::Packets)?;
        inner.poll_recv_packet(cx, buf).map_ok(|(len, source)| (len, self.hooks.source(source)))
    }

    fn safe_packet_bytes(&self, inner: &Inner) -> Option<usize> {
        self.hooks.safe_packet_bytes().or(inner.safe_packet_bytes())
    }

    async fn open_stream(
        &self,
        inner: &Inner,
        to: &Destination,
        timeout: Duration,
    ) -> Result<InnerStream, OpenError> {
        if let Some(delay) = self.hooks.dial_refusal() {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            return Err(OpenError::Io {
                to: to.addr,
                source: io::ErrorKind::ConnectionRefused.into(),
            });
        }

        let timeout = self.delay_dial(inner, to, timeout).await?;
        inner.open_stream(to, timeout).await
    }

    async fn accept_stream(&self, inner: &Inner) -> Result<(InnerStream, Source), RecvError> {
        self.hooks.before_receive(Traffic::Streams)?;
        let (stream, source) = inner.accept_stream().await?;
        Ok((stream, self.hooks.source(source)))
    }

    fn wrap_stream(&self, stream: StreamInfo) -> Box<dyn StreamWrapper> {
        Box::new(HookedStream {
            tape: if stream.is_inbound {
                self.hooks.response_tape()
            } else {
                self.hooks.tape(Traffic::Streams)
            },
            guard: if stream.is_inbound { self.hooks.stream_guard() } else { None },
            idle_streams_made: Arc::clone(&self.idle_streams_made),
        })
    }

    async fn check_process(
        &self,
        inner: &Inner,
        to: &Destination,
        timeout: Duration,
    ) -> Result<(), OpenError> {
        let timeout = self.delay_dial(inner, to, timeout).await?;
        inner.check_process(to, timeout).await
    }

    fn needs_connections(&self, inner: &Inner) -> bool {
        self.hooks.needs_connections() || inner.needs_connections()
    }

    fn release_connections(&self, inner: &Inner, except: &[SocketAddr]) {
        self.hooks.on_release(except);
        inner.release_connections(except);
    }
}

struct HookedStream {
    tape: Option<Tape>,
    guard: Option<Box<dyn Send>>,
    idle_streams_made: Arc<AtomicUsize>,
}

impl StreamWrapper for HookedStream {
    fn poll_write(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = inner.poll_write(cx, bytes);
        if let (Poll::Ready(Ok(len)), Some(tape)) = (&written, &self.tape) {
            lock(tape).extend(&bytes[..*len]);
        }
        written
    }

    fn on_idle(&mut self) {
        self.tape = None;
        self.guard = None;
        self.idle_streams_made.fetch_add(1, Ordering::Relaxed);
    }
}

impl Inner {
    /// Wraps this transport.
    pub fn with_hooks(self, hooks: Arc<dyn Hooks>) -> TestTransport {
        Wrapped::new(self, Hooked { hooks, idle_streams_made: Arc::default() })
    }

    /// Replaces the certificates.
    ///
    /// # Panics
    /// If the transport does not support certificates.
    pub fn reload(&self, tls: TlsConfig) -> Result<(), TlsError> {
        match self {
            Inner::Tcp(inner) => inner.reload(tls),
            Inner::Quic(inner) => inner.reload(tls),
            Inner::Net(_) | Inner::Streams(_) | Inner::Memory(_) => {
                panic!("the transport has no certificates")
            }
        }
    }

    /// Returns the handle for certificate files. Panics like [`reload`](Self::reload).
    pub fn reloader(&self) -> &memberlist::quic::Reloader {
        match self {
            Inner::Tcp(inner) => inner.reloader(),
            Inner::Quic(inner) => inner.reloader(),
            Inner::Net(_) | Inner::Streams(_) | Inner::Memory(_) => {
                panic!("the transport has no certificates")
            }
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the transport's method")]
impl Transport for Inner {
    type Stream = InnerStream;

    memberlist::transport::forward_to_variants!(dispatch);

    async fn open_stream(
        &self,
        to: &Destination,
        timeout: Duration,
    ) -> Result<InnerStream, OpenError> {
        dispatch!(self, |inner, variant| Box::pin(inner.open_stream(to, timeout))
            .await
            .map(variant))
    }

    async fn accept_stream(&self) -> Result<(InnerStream, Source), RecvError> {
        dispatch!(self, |inner, variant| {
            let (stream, source) = inner.accept_stream().await?;
            Ok((variant(stream), source))
        })
    }

    async fn make_idle(
        &self,
        stream: InnerStream,
        to: Option<&Destination>,
    ) -> io::Result<IdleStream> {
        match (self, stream) {
            (Inner::Net(inner), Inner::Net(stream)) => inner.make_idle(stream, to).await,
            (Inner::Tcp(inner), Inner::Tcp(stream)) => inner.make_idle(stream, to).await,
            (Inner::Streams(inner), Inner::Streams(stream)) => inner.make_idle(stream, to).await,
            (Inner::Quic(inner), Inner::Quic(stream)) => inner.make_idle(stream, to).await,
            (Inner::Memory(inner), Inner::Memory(stream)) => inner.make_idle(stream, to).await,
            _ => panic!("the stream belongs to another transport"),
        }
    }
}

type StreamOf<T> = <T as Transport>::Stream;
type InnerStream = Inner<
    StreamOf<NetTransport>,
    StreamOf<TcpTransport>,
    StreamOf<StreamTransport>,
    StreamOf<QuicTransport>,
    StreamOf<MemoryTransport>,
>;

impl AsyncRead for InnerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        dispatch!(&mut *self, |inner| Pin::new(inner).poll_read(cx, buf))
    }
}

impl AsyncWrite for InnerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        dispatch!(&mut *self, |inner| Pin::new(inner).poll_write(cx, buf))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        dispatch!(&mut *self, |inner| Pin::new(inner).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        dispatch!(&mut *self, |inner| Pin::new(inner).poll_shutdown(cx))
    }
}
