//! The in-memory transport, with the costs of connections that a scenario chooses, and with a meter.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist::Transport;
use memberlist::memory::{MemoryProcess, MemoryStream, MemoryTransport};
use memberlist::transport::{Destination, OpenError, RecvError, SendError, Source, lock};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::scenario::Settings;

/// Counts for all processes of a run.
#[derive(Default)]
pub(crate) struct Meter {
    sent_bytes: AtomicUsize,
    open_streams: AtomicUsize,
    /// The time of the first write to a stream, and the hash of all writes.
    writes: Mutex<Option<(Instant, DefaultHasher)>>,
}

impl Meter {
    /// Returns the bytes of all packets and streams so far.
    pub(crate) fn sent_bytes(&self) -> usize {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of open streams. Each end counts.
    pub(crate) fn open_streams(&self) -> usize {
        self.open_streams.load(Ordering::Relaxed)
    }

    /// Returns a hash of the time and the size of each write to a stream so far.
    pub(super) fn digest_of_writes(&self) -> u64 {
        lock(&self.writes).as_ref().map_or(0, |(_, hasher)| hasher.finish())
    }

    fn count_write(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut writes = lock(&self.writes);
        let (began, hasher) = writes.get_or_insert_with(|| (Instant::now(), DefaultHasher::new()));
        (began.elapsed(), bytes).hash(hasher);
    }
}

pub(crate) struct Metered {
    inner: MemoryTransport,
    meter: Arc<Meter>,
    has_mesh: bool,
}

impl Metered {
    pub(super) fn new(inner: MemoryTransport, meter: Arc<Meter>, settings: &Settings) -> Self {
        Self { inner, meter, has_mesh: settings.has_mesh }
    }

    fn metered(&self, inner: MemoryStream) -> MeteredStream {
        self.meter.open_streams.fetch_add(1, Ordering::Relaxed);
        MeteredStream { inner, meter: Arc::clone(&self.meter) }
    }
}

impl Transport for Metered {
    type Stream = MeteredStream;

    fn advertise_addr(&self) -> SocketAddr {
        self.inner.advertise_addr()
    }

    async fn send_packet(&self, to: &Destination, packet: &[u8]) -> Result<(), SendError> {
        self.meter.sent_bytes.fetch_add(packet.len(), Ordering::Relaxed);
        self.inner.send_packet(to, packet).await
    }

    fn poll_recv_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>> {
        self.inner.poll_recv_packet(cx, buf)
    }

    async fn open_stream(
        &self,
        to: &Destination,
        timeout: Duration,
    ) -> Result<MeteredStream, OpenError> {
        Ok(self.metered(self.inner.open_stream(to, timeout).await?))
    }

    async fn accept_stream(&self) -> Result<(MeteredStream, Source), RecvError> {
        let (stream, source) = self.inner.accept_stream().await?;
        Ok((self.metered(stream), source))
    }

    fn shows_crashes(&self) -> bool {
        self.inner.shows_crashes()
    }

    fn needs_connections(&self) -> bool {
        self.has_mesh
    }

    fn max_packet_bytes(&self, to: &Destination) -> usize {
        self.inner.max_packet_bytes(to)
    }

    fn memory_process(&self) -> Option<MemoryProcess> {
        self.inner.memory_process()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

pub(crate) struct MeteredStream {
    inner: MemoryStream,
    meter: Arc<Meter>,
}

impl Drop for MeteredStream {
    fn drop(&mut self) {
        self.meter.open_streams.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf).map_ok(|written| {
            self.meter.count_write(written);
            written
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
