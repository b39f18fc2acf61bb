//! A path between two nodes with loss, delay and a size limit. Its own address can change.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use memberlist_transport_quic::QuicTransport;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::sleep;

/// The properties of the path, which can change at any time.
#[derive(Default)]
pub(crate) struct Path {
    /// The share of lost datagrams in percent.
    pub(crate) loss: AtomicU32,
    pub(crate) delay_ms: AtomicU32,
    /// Larger datagrams are lost. 0 sets no limit.
    pub(crate) max_bytes: AtomicUsize,
}

impl Path {
    fn loses(&self, rng: &mut StdRng, len: usize) -> bool {
        let most = self.max_bytes.load(Ordering::Relaxed);
        (most > 0 && len > most) || rng.random_range(0..100) < self.loss.load(Ordering::Relaxed)
    }
}

/// Forwards datagrams between one client and one server. The client sends to `addr`. The server
/// sees another address of the relay, which [`move_on`](Relay::move_on) changes.
pub(crate) struct Relay {
    pub(crate) addr: SocketAddr,
    pub(crate) path: Arc<Path>,
    back: watch::Sender<Arc<UdpSocket>>,
}

async fn socket() -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap())
}

fn pass(path: &Path, socket: &Arc<UdpSocket>, datagram: Vec<u8>, to: SocketAddr) {
    let delay = Duration::from_millis(path.delay_ms.load(Ordering::Relaxed).into());
    let socket = Arc::clone(socket);
    tokio::spawn(async move {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        // Fails if the receiver has closed its port.
        let _ = socket.send_to(&datagram, to).await;
    });
}

impl Relay {
    pub(crate) async fn to(server: SocketAddr) -> Self {
        Self::between(socket().await, server).await
    }

    /// Binds a transport that advertises the address of a relay, as behind a port mapping. Its own
    /// dials bypass the relay.
    pub(crate) async fn mapping(
        bind: impl FnOnce(SocketAddr) -> QuicTransport,
    ) -> (QuicTransport, Self) {
        let front = socket().await;
        let transport = bind(front.local_addr().unwrap());
        let relay = Self::between(front, transport.local_addr()).await;
        (transport, relay)
    }

    async fn between(front: Arc<UdpSocket>, server: SocketAddr) -> Self {
        let first = socket().await;
        let addr = front.local_addr().unwrap();
        let path = Arc::new(Path::default());
        let (client, known) = watch::channel(None::<SocketAddr>);
        let (back, mut backs) = watch::channel(first);
        let (there, here) = (Arc::clone(&path), Arc::clone(&path));
        let listening = Arc::clone(&front);
        let sending = backs.clone();
        tokio::spawn(async move {
            let (mut buf, mut rng) = (vec![0; 65_536], StdRng::seed_from_u64(1));
            while let Ok((len, from)) = listening.recv_from(&mut buf).await {
                client.send_replace(Some(from));
                if !there.loses(&mut rng, len) {
                    let back = Arc::clone(&sending.borrow());
                    pass(&there, &back, buf[..len].to_vec(), server);
                }
            }
        });
        tokio::spawn(async move {
            let (mut buf, mut rng) = (vec![0; 65_536], StdRng::seed_from_u64(2));
            loop {
                let back = Arc::clone(&backs.borrow_and_update());
                tokio::select! {
                    received = back.recv_from(&mut buf) => {
                        let (Ok((len, _)), Some(to)) = (received, *known.borrow()) else { continue };
                        if !here.loses(&mut rng, len) {
                            pass(&here, &front, buf[..len].to_vec(), to);
                        }
                    }
                    changed = backs.changed() => if changed.is_err() { return },
                }
            }
        });
        Self { addr, path, back }
    }

    /// Changes the address that the server sees, and returns the new one.
    pub(crate) async fn move_on(&self) -> SocketAddr {
        self.move_on_after(async |_| ()).await
    }

    /// Like `move_on`, with an action before the change.
    pub(crate) async fn move_on_after(&self, act: impl AsyncFnOnce(SocketAddr)) -> SocketAddr {
        let next = socket().await;
        let addr = next.local_addr().unwrap();
        act(addr).await;
        self.back.send_replace(next);
        addr
    }
}
