//! Runs QUIC over an in-memory network, for tests in virtual time.

#![cfg_attr(
    not(feature = "in-memory"),
    allow(dead_code, reason = "only the feature creates a host")
)]

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use memberlist_transport::memory::MemoryProcess;
use memberlist_transport::{Transport, lock};
use quinn::{AsyncUdpSocket, UdpPoller};
use quinn_udp::{RecvMeta, Transmit};

#[derive(Clone, Debug)]
pub(crate) struct MemoryHost {
    pub(crate) socket: Arc<dyn ClosableSocket>,
    pub(crate) process: MemoryProcess,
}

/// A socket whose address can be freed while quinn still holds it.
pub(crate) trait ClosableSocket: AsyncUdpSocket {
    fn close(&self);
}

impl MemoryHost {
    /// Seeds quinn's random number generator. No TLS secret is derived from it.
    pub(crate) fn seed(&self) -> [u8; 32] {
        std::array::from_fn(|index| self.process.seed().to_le_bytes()[index % 8])
    }
}

#[cfg(feature = "in-memory")]
impl crate::QuicTransport {
    /// Runs QUIC on a [`MemoryNetwork`](memberlist_transport::memory::MemoryNetwork), for tests
    /// with a paused clock. It uses no certificates, so the node must have keys.
    ///
    /// Streams travel in packets too, so only the network's faults for packets apply, and a
    /// crashed process looks like a lost host. Closing the transport frees the address of `host`.
    ///
    /// To repeat a run exactly, build the runtime with `global_queue_interval(1)`. Whether a late
    /// handshake packet wakes a task depends on its ciphertext, which differs between runs. By
    /// default, tokio counts such polls to decide when it runs the tasks that a delegate has woken.
    ///
    /// # Errors
    /// Fails like [`bind`](Self::bind).
    pub fn in_memory(
        host: memberlist_transport::memory::MemoryTransport,
    ) -> Result<Self, crate::BindError> {
        let process = host.process().clone();
        Self::bind(crate::QuicConfig::in_memory(host, process)?)
    }
}

#[cfg(feature = "in-memory")]
impl crate::QuicConfig {
    /// Creates the config of [`QuicTransport::in_memory`](crate::QuicTransport::in_memory), so that
    /// a test can change its settings or wrap `host`. Get `process` from
    /// [`Transport::memory_process`].
    ///
    /// # Errors
    /// Fails like [`without_certificates`](Self::without_certificates).
    pub fn in_memory(
        host: impl Transport,
        process: MemoryProcess,
    ) -> Result<Self, crate::TlsError> {
        let addr = host.advertise_addr();
        let socket = Arc::new(MemorySocket { addr, host: Mutex::new(Some(host)) });
        let memory = Some(MemoryHost { socket, process });
        Ok(Self { memory, ..Self::without_certificates(addr)? })
    }
}

struct MemorySocket<T> {
    addr: SocketAddr,
    /// `None` once it is closed, when it neither sends nor receives.
    host: Mutex<Option<T>>,
}

impl<T: Transport> fmt::Debug for MemorySocket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemorySocket").field(&self.addr).finish()
    }
}

impl<T: Transport> ClosableSocket for MemorySocket<T> {
    fn close(&self) {
        lock(&self.host).take();
    }
}

impl<T: Transport> AsyncUdpSocket for MemorySocket<T> {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(host) = &*lock(&self.host) else { return Ok(()) };
        let to = transmit.destination.into();
        // One poll is enough, because only a frozen process would block. As with UDP, an error just
        // loses the datagram.
        let sending = pin!(host.send_packet(&to, transmit.contents));
        let _ = sending.poll(&mut Context::from_waker(Waker::noop()));
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(host) = &*lock(&self.host) else { return Poll::Pending };
        // Once the process has exited, this error stops quinn's drivers.
        let received = ready!(host.poll_recv_packet(cx, &mut bufs[0]));
        let (len, source) = received.map_err(io::Error::other)?;
        meta[0] = RecvMeta { addr: source.addr, len, stride: len, ..RecvMeta::default() };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
