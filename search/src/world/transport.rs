//! The in-memory transport, with the costs of connections that a scenario chooses, and with a
//! meter.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use memberlist::Transport;
use memberlist::memory::{MemoryStream, MemoryTransport};
use memberlist::transport::{
    Destination, ReadWrite, SendError, StreamInfo, StreamWrapper, Wrapped, WrappedStream, Wrapper,
    lock,
};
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
    pub(crate) fn digest_of_writes(&self) -> u64 {
        lock(&self.writes).as_ref().map_or(0, |(_, hasher)| hasher.finish())
    }

    fn count_write(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut writes = lock(&self.writes);
        let (began, hasher) = writes.get_or_insert_with(|| (Instant::now(), DefaultHasher::new()));
        (began.elapsed(), bytes).hash(hasher);
    }
}

pub(crate) type Metered = Wrapped<MemoryTransport, Metering>;
pub(crate) type MeteredStream = WrappedStream<MemoryStream>;

pub(crate) struct Metering {
    meter: Arc<Meter>,
    has_mesh: bool,
}

impl Metering {
    pub(crate) fn new(meter: Arc<Meter>, settings: &Settings) -> Self {
        Self { meter, has_mesh: settings.has_mesh }
    }
}

impl Wrapper<MemoryTransport> for Metering {
    async fn send_packet(
        &self,
        inner: &MemoryTransport,
        to: &Destination,
        packet: &[u8],
    ) -> Result<(), SendError> {
        self.meter.sent_bytes.fetch_add(packet.len(), Ordering::Relaxed);
        inner.send_packet(to, packet).await
    }

    fn wrap_stream(&self, _: StreamInfo) -> Box<dyn StreamWrapper> {
        self.meter.open_streams.fetch_add(1, Ordering::Relaxed);
        Box::new(OpenStream(Arc::clone(&self.meter)))
    }

    fn needs_connections(&self, _: &MemoryTransport) -> bool {
        self.has_mesh
    }
}

/// Counts one end of a stream, and its writes.
struct OpenStream(Arc<Meter>);

impl StreamWrapper for OpenStream {
    fn poll_write(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(inner.poll_write(cx, bytes))?;
        self.0.count_write(written);
        Poll::Ready(Ok(written))
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.open_streams.fetch_sub(1, Ordering::Relaxed);
    }
}
