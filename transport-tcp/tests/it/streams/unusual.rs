//! Streams that behave unlike a socket.

use std::convert::identity;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use memberlist_transport::Transport;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, DuplexStream, ReadBuf, WriteHalf, join, split};
use tokio::time::{Sleep, sleep};

use super::{SECOND, config, dialling, send, without_dials};
use crate::common::{receive, until};

/// Takes one byte in 10 ms, or none while `is_broken` is set.
struct Slow {
    inner: WriteHalf<DuplexStream>,
    pause: Pin<Box<Sleep>>,
    is_broken: Arc<AtomicBool>,
}

impl Slow {
    fn new(inner: WriteHalf<DuplexStream>, is_broken: Arc<AtomicBool>) -> Self {
        Self { inner, pause: Box::pin(sleep(SECOND / 100)), is_broken }
    }
}

impl AsyncWrite for Slow {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_broken.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(0));
        }
        ready!(self.pause.as_mut().poll(cx));
        self.pause.set(sleep(SECOND / 100));
        Pin::new(&mut self.inner).poll_write(cx, &data[..1])
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_a_slow_write_or_flush() {
    for buffer_bytes in [0, 1024] {
        let slow = move |stream| {
            let (reader, writer) = split(stream);
            join(reader, BufWriter::with_capacity(buffer_bytes, Slow::new(writer, Arc::default())))
        };
        let server = without_dials(config(1));
        let client = dialling(config(2), &server, slow, identity);
        send(&client, &server, b"first").await;
        receive(&server).await;
        send(&client, &server, &[7; 80]).await;
        client.close().await;
        assert_eq!(receive(&server).await.0, [7; 80]);
        until("a shutdown that hangs is given up", || server.connection_count() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_ends_a_connection_whose_reads_do_not_fail() {
    let is_broken = Arc::new(AtomicBool::new(false));
    let switch = Arc::clone(&is_broken);
    let breakable = move |stream| {
        let (reader, writer) = split(stream);
        join(reader, Slow::new(writer, Arc::clone(&is_broken)))
    };
    let server = without_dials(config(1));
    let client = dialling(config(2), &server, breakable, identity);
    send(&client, &server, b"first").await;
    receive(&server).await;
    switch.store(true, Ordering::Relaxed);
    send(&client, &server, b"lost").await;
    switch.store(false, Ordering::Relaxed);
    sleep(SECOND / 100).await;
    assert_eq!(client.connection_count(), 0);
    send(&client, &server, b"again").await;
    assert_eq!(receive(&server).await.0, b"again");
}

#[tokio::test(start_paused = true)]
async fn a_burst_above_the_reads_of_one_turn_arrives_at_once() {
    let server = without_dials(config(1));
    let client = dialling(config(2), &server, identity, identity);
    send(&client, &server, b"first").await;
    receive(&server).await;
    for _ in 0..10 {
        send(&client, &server, &[7; 60_000]).await;
    }
    sleep(SECOND / 100).await;
    assert_eq!(server.stats().packets_received, 11);
}

/// One half of a stream, which panics in its next read or write once `is_armed` is set.
struct Buggy<T> {
    inner: T,
    is_armed: Arc<AtomicBool>,
}

impl<T: Unpin> Buggy<T> {
    fn inner(&mut self) -> Pin<&mut T> {
        assert!(!self.is_armed.swap(false, Ordering::Relaxed), "on purpose");
        Pin::new(&mut self.inner)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Buggy<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.inner().poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Buggy<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.inner().poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(cx)
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_during_a_dial_or_on_a_connection_ends_only_that_connection() {
    for (is_connected, is_write) in [(false, true), (true, true), (true, false)] {
        let switches: [Arc<AtomicBool>; 2] = Default::default();
        let switch = Arc::clone(&switches[usize::from(is_write)]);
        let buggy = move |stream| {
            let (reader, writer) = split(stream);
            let [reads, writes] = switches.clone();
            join(
                Buggy { inner: reader, is_armed: reads },
                Buggy { inner: writer, is_armed: writes },
            )
        };
        let server = without_dials(config(1));
        let client = dialling(config(2), &server, buggy, identity);
        if is_connected {
            send(&client, &server, b"first").await;
            receive(&server).await;
        }

        switch.store(true, Ordering::Relaxed);
        let (from, to) = if is_write { (&client, &server) } else { (&server, &client) };
        send(from, to, b"lost").await;
        sleep(30 * SECOND).await;
        assert!(!switch.load(Ordering::Relaxed), "the stream has panicked");
        assert_eq!(client.connection_count(), 0, "connected: {is_connected}, write: {is_write}");
        send(&client, &server, b"again").await;
        assert_eq!(receive(&server).await.0, b"again");
    }
}
