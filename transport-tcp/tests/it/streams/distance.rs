//! Long round trips, in virtual time.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use memberlist_transport::Transport;
use memberlist_transport_tcp::streams::{Acceptor, StreamTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, sleep, sleep_until};

use super::{SECOND, config, send};
use crate::common::{MAX_WAIT, receive, to};

const BUFFER_BYTES: usize = 4096;

async fn forward(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    delay: Duration,
) {
    let (sender, mut in_flight) = unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = [0; BUFFER_BYTES];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            if sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_err() {
                return;
            }
        }
    });

    while let Some((arrival, bytes)) = in_flight.recv().await {
        sleep_until(arrival).await;
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
    to.shutdown().await.unwrap();
}

/// The way from one transport to the other.
struct Path {
    round_trip: Duration,
    peer: OnceLock<Acceptor>,
    dials: AtomicUsize,
}

impl Path {
    /// Takes two round trips, as TCP with TLS does.
    async fn dial(self: Arc<Self>) -> io::Result<DuplexStream> {
        self.dials.fetch_add(1, Ordering::Relaxed);
        sleep(2 * self.round_trip).await;

        let (near, near_link) = duplex(BUFFER_BYTES);
        let (far, far_link) = duplex(BUFFER_BYTES);
        let (from_near, to_near) = split(near_link);
        let (from_far, to_far) = split(far_link);
        tokio::spawn(forward(from_near, to_far, self.round_trip / 2));
        tokio::spawn(forward(from_far, to_near, self.round_trip / 2));

        self.peer.get().unwrap().hand_over(far).unwrap();
        Ok(near)
    }
}

fn host(number: u8, round_trip: Duration) -> (StreamTransport, Arc<Path>) {
    let path = Arc::new(Path { round_trip, peer: OnceLock::new(), dials: AtomicUsize::new(0) });
    let dialled = Arc::clone(&path);
    let transport = StreamTransport::new(config(number), move |_| Arc::clone(&dialled).dial());
    (transport.unwrap(), path)
}

/// Returns a client, the server that it has dialled, and the server's path to the client.
async fn connected(round_trip_ms: u64) -> (StreamTransport, StreamTransport, Arc<Path>) {
    let round_trip = Duration::from_millis(round_trip_ms);
    let (client, to_server) = host(1, round_trip);
    let (server, to_client) = host(2, round_trip);
    to_server.peer.get_or_init(|| server.acceptor());
    to_client.peer.get_or_init(|| client.acceptor());

    // A packet does not wait for a slow dial.
    send(&client, &server, b"starts the dial").await;
    sleep(3 * round_trip).await;
    send(&client, &server, b"hello").await;
    server.confirm_packet(&receive(&server).await.1);
    (client, server, to_client)
}

#[tokio::test(start_paused = true)]
async fn a_distant_peer_gets_time_to_open_a_requested_stream() {
    // Above 250 ms, the first dial starts before the round trip is measured.
    for (round_trip_ms, dials) in [(2, 0), (150, 0), (300, 1), (700, 1)] {
        let (client, server, to_client) = connected(round_trip_ms).await;
        for _ in 0..5 {
            server.open_stream(&to(&client), MAX_WAIT).await.unwrap();
        }
        sleep(5 * SECOND).await;

        assert_eq!(to_client.dials.load(Ordering::Relaxed), dials, "{round_trip_ms} ms");
        assert_eq!(server.stats().handshakes_failed, 0, "{round_trip_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_leaves_time_for_the_own_dial() {
    let (client, server, _) = connected(700).await;
    for _ in 0..3 {
        // The requested stream would take 2.1 s.
        server.open_stream(&to(&client), Duration::from_millis(1700)).await.unwrap();
    }
}
