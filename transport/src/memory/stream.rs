//! In-memory streams, built from one pipe per direction.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::alarm::Alarm;
use super::link::{Dice, LinkConfig};
use super::process::MemoryProcess;
use super::uplink::Uplink;
use crate::lock;

/// How many bytes a stream buffers in each direction, in flight or unread. Writes wait once the
/// buffer is full.
pub const STREAM_BUFFER_BYTES: usize = 64 * 1024;

/// One end of a stream between two [`MemoryTransport`](super::MemoryTransport)s.
///
/// Dropping it closes the write half after any data already written, and makes the peer's later
/// writes fail with [`io::ErrorKind::BrokenPipe`].
pub struct MemoryStream {
    owner: MemoryProcess,
    outgoing: Arc<Pipe>,
    incoming: Arc<Pipe>,
}

impl MemoryStream {
    pub(super) fn new(owner: MemoryProcess, outgoing: Arc<Pipe>, incoming: Arc<Pipe>) -> Self {
        Self { owner, outgoing, incoming }
    }

    /// Waits while the owning process is frozen. Fails if a new host at the peer's address has
    /// reset the stream.
    fn poll_usable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.owner.poll_running(cx));
        if self.outgoing.is_reset() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for MemoryStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStream")
            .field("local", &self.outgoing.from)
            .field("peer", &self.outgoing.to)
            .finish()
    }
}

impl AsyncRead for MemoryStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_usable(cx))?;
        self.incoming.poll_read(cx, buf).map(Ok)
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_usable(cx))?;
        let written = self.outgoing.poll_write(cx, data);
        // If this write triggered a reset, wake our own reader so that it sees the error too.
        if self.outgoing.is_reset() {
            let reader = self.incoming.state().read_waker.take();
            wake(reader);
        }
        written
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.owner.poll_running(cx));
        self.outgoing.finish();
        Poll::Ready(Ok(()))
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        self.outgoing.finish();
        self.incoming.abandon();
    }
}

/// One direction of a stream.
#[derive(Debug)]
pub(super) struct Pipe {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    uplink: Arc<Uplink>,
    state: Mutex<PipeState>,
}

#[derive(Debug)]
struct PipeState {
    /// Data in flight or unread, with the time at which each chunk arrives. The times never
    /// decrease.
    chunks: VecDeque<(Instant, Bytes)>,
    buffered_bytes: usize,
    last_due: Instant,
    /// When the reader sees EOF. Set once the writer has finished.
    end_due: Option<Instant>,
    reader_gone: bool,
    link: LinkConfig,
    stalled: bool,
    /// Set when the host at either end vanishes. Nothing is delivered after that.
    is_lost: bool,
    /// Whether the writer has undelivered data that TCP would keep retransmitting to the vanished
    /// host.
    has_lost_bytes: bool,
    dice: Dice,
    alarm: Alarm,
    read_waker: Option<Waker>,
    write_waker: Option<Waker>,
}

impl Pipe {
    pub(super) fn new(from: SocketAddr, to: SocketAddr, dice: Dice, uplink: Arc<Uplink>) -> Self {
        let state = PipeState {
            chunks: VecDeque::new(),
            buffered_bytes: 0,
            last_due: Instant::now(),
            end_due: None,
            reader_gone: false,
            link: LinkConfig::default(),
            stalled: false,
            is_lost: false,
            has_lost_bytes: false,
            dice,
            alarm: Alarm::default(),
            read_waker: None,
            write_waker: None,
        };
        Self { from, to, uplink, state: Mutex::new(state) }
    }

    /// Updates the link, and returns wakers that the caller must wake after releasing its locks.
    pub(super) fn set_link(&self, link: LinkConfig, stalled: bool) -> [Option<Waker>; 2] {
        let mut state = self.state();
        state.link = link;
        state.stalled = stalled;
        if stalled {
            return [None, None];
        }
        [state.read_waker.take(), state.write_waker.take()]
    }

    pub(super) fn lose(&self) {
        let mut state = self.state();
        state.is_lost = true;
        state.has_lost_bytes |= !state.chunks.is_empty();
    }

    /// Returns whether retransmissions for a vanished host have reached its replacement, which
    /// responds with a reset.
    fn is_reset(&self) -> bool {
        let state = self.state();
        state.has_lost_bytes && !state.stalled
    }

    fn state(&self) -> MutexGuard<'_, PipeState> {
        lock(&self.state)
    }

    fn poll_write(&self, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        // Over a blocked or lost link, the writer can't find out that the reader is gone.
        if state.end_due.is_some() || (state.reader_gone && !state.is_silent()) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        // Handle an empty write here, or the code below would mistake it for a full buffer.
        if data.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let len = data.len().min(STREAM_BUFFER_BYTES - state.buffered_bytes);
        if len == 0 {
            state.write_waker = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let (len, queued) = self.uplink.send_segment(len);
        let due = state.next_due(queued);
        state.has_lost_bytes |= state.is_lost;
        state.chunks.push_back((due, Bytes::copy_from_slice(&data[..len])));
        state.buffered_bytes += len;

        let reader = state.read_waker.take();
        drop(state);
        wake(reader);
        Poll::Ready(Ok(len))
    }

    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<()> {
        let mut state = self.state();
        let before = buf.remaining();
        let outcome = state.poll_fill(cx, buf);
        if buf.remaining() == before {
            if outcome.is_pending() {
                state.read_waker = Some(cx.waker().clone());
            }
            return outcome;
        }

        let writer = state.write_waker.take();
        drop(state);
        wake(writer);
        Poll::Ready(())
    }

    /// Closes the write side.
    pub(super) fn finish(&self) {
        let mut state = self.state();
        if state.end_due.is_none() {
            state.end_due = Some(state.next_due(Duration::ZERO));
        }
        let reader = state.read_waker.take();
        drop(state);
        wake(reader);
    }

    /// Closes the read side, discarding unread data.
    pub(super) fn abandon(&self) {
        let mut state = self.state();
        state.reader_gone = true;
        state.chunks.clear();
        state.buffered_bytes = 0;
        let writer = state.write_waker.take();
        drop(state);
        wake(writer);
    }
}

impl PipeState {
    fn is_silent(&self) -> bool {
        self.stalled || self.is_lost
    }

    /// Returns when data will arrive, given that it spends `queued` in the sender's uplink queue.
    fn next_due(&mut self, queued: Duration) -> Instant {
        let due = Instant::now() + queued + self.link.draw_delay(&mut self.dice);
        self.last_due = self.last_due.max(due);
        self.last_due
    }

    /// Copies the data that has arrived into `buf`. Only returns `Ready` on EOF or when `buf` is
    /// full, so `Pending` doesn't mean that nothing was copied.
    fn poll_fill(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<()> {
        if self.is_silent() {
            return Poll::Pending;
        }
        while buf.remaining() > 0 {
            let Some((due, chunk)) = self.chunks.front_mut() else {
                return match self.end_due {
                    Some(due) => self.alarm.poll_until(due, cx),
                    None => Poll::Pending,
                };
            };
            if self.alarm.poll_until(*due, cx).is_pending() {
                return Poll::Pending;
            }

            let len = chunk.len().min(buf.remaining());
            buf.put_slice(&chunk[..len]);
            chunk.advance(len);
            self.buffered_bytes -= len;
            if chunk.is_empty() {
                self.chunks.pop_front();
            }
        }
        Poll::Ready(())
    }
}

pub(super) fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}
