//! The lower limit for idle nodes: pings and answers over tokio's sockets.
//!
//! Each node pings another one once a second. There is no membership and no failure detection. With
//! the same settings, runtime and kernel, a library cannot have lower figures.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use memberlist_bench_fleet::protocol::Hello;
use memberlist_bench_fleet::{Implementation, Node, Observer, Spec};
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

/// The interval of the LAN settings.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// About as long as a ping without updates.
const PING: [u8; 40] = [b'p'; 40];
const ACK: [u8; 20] = [b'a'; 20];

/// Nodes that ping each other.
#[derive(Clone, Debug, Default)]
pub struct Bare {
    addrs: Arc<Mutex<Vec<SocketAddr>>>,
}

/// One of these nodes.
#[derive(Debug)]
pub struct BareNode {
    all: Bare,
    addr: SocketAddr,
    task: JoinHandle<()>,
}

impl Bare {
    fn with_addrs<R>(&self, with: impl FnOnce(&mut Vec<SocketAddr>) -> R) -> R {
        with(&mut self.addrs.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Implementation for Bare {
    type Node = BareNode;

    fn hello(&self) -> Hello {
        Hello { implementation: "bare".into(), version: env!("CARGO_PKG_VERSION").into() }
    }

    async fn start(&self, spec: Spec, _: Observer) -> Result<BareNode, String> {
        let socket = UdpSocket::bind(spec.bind).await.map_err(|error| error.to_string())?;
        let addr = socket.local_addr().map_err(|error| error.to_string())?;
        let number = self.with_addrs(|addrs| {
            addrs.push(addr);
            addrs.len()
        });
        let task = tokio::spawn(ping_and_answer(socket, self.clone(), number));
        Ok(BareNode { all: self.clone(), addr, task })
    }
}

async fn ping_and_answer(socket: UdpSocket, all: Bare, number: usize) {
    let mut buf = [0; 2048];
    // The nodes ping at different times, like nodes that were started one after the other.
    let mut next = Instant::now() + PROBE_INTERVAL * (number as u32 % 199) / 199;
    let mut target = number;
    loop {
        tokio::select! {
            received = socket.recv_from(&mut buf) => {
                if let Ok((len, from)) = received
                    && buf[..len].starts_with(b"p") {
                        // An answer may be lost, as on a network.
                        let _ = socket.try_send_to(&ACK, from);
                    }
            }
            () = sleep_until(next) => {
                next += PROBE_INTERVAL;
                target += 1;
                let to = all.with_addrs(|addrs| addrs[target % addrs.len()]);
                let _ = socket.try_send_to(&PING, to);
            }
        }
    }
}

impl Node for BareNode {
    fn addr(&self) -> SocketAddr {
        self.addr
    }

    async fn join(&self, _: SocketAddr) -> Result<(), String> {
        Ok(())
    }

    async fn live_count(&self) -> usize {
        self.all.with_addrs(|addrs| addrs.len())
    }

    async fn broadcast(&self, _: Vec<u8>) -> Result<(), String> {
        Err("not supported".into())
    }

    async fn leave(&self) -> Result<(), String> {
        Err("not supported".into())
    }

    async fn stop(&self) {
        self.task.abort();
    }
}
