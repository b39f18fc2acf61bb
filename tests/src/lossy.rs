//! A network on loopback that loses and delays datagrams.
//!
//! Every node has its own relay, and advertises the address of this relay. A relay forwards each
//! datagram to its node through the relay of the sender. So the datagram arrives from the address
//! that the sender advertises, and the answer takes the same way back.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::transport::lock;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The relays of one network. They end when it is dropped.
pub struct LossyNetwork {
    loss_percent: u32,
    delay: Duration,
    nodes: Arc<Mutex<HashMap<SocketAddr, Arc<UdpSocket>>>>,
    relays: JoinSet<()>,
}

impl LossyNetwork {
    /// Creates a network that loses this share of the datagrams, and delays the others.
    pub fn new(loss_percent: u32, delay: Duration) -> Self {
        Self { loss_percent, delay, nodes: Arc::default(), relays: JoinSet::new() }
    }

    /// Binds a relay for a node that does not run yet. After the node's start, pass the relay to
    /// [`connect`](Self::connect).
    pub async fn relay(&mut self) -> Relay {
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        Relay { addr: socket.local_addr().unwrap(), socket }
    }

    /// Connects a relay with its node, which listens at the address `node`.
    pub fn connect(&mut self, relay: Relay, node: SocketAddr) {
        lock(&self.nodes).insert(node, Arc::clone(&relay.socket));
        let (loss, delay) = (self.loss_percent, self.delay);
        let nodes = Arc::clone(&self.nodes);
        let mut rng = StdRng::seed_from_u64(relay.addr.port().into());
        self.relays.spawn(async move {
            let mut buf = vec![0; 65_536];
            loop {
                let Ok((len, from)) = relay.socket.recv_from(&mut buf).await else { continue };
                let Some(sender) = lock(&nodes).get(&from).cloned() else { continue };
                if rng.random_range(0..100) < loss {
                    continue;
                }
                let datagram = buf[..len].to_vec();
                tokio::spawn(async move {
                    sleep(delay).await;
                    // A datagram that cannot be sent is lost.
                    let _ = sender.send_to(&datagram, node).await;
                });
            }
        });
    }
}

/// A relay that is not connected yet.
pub struct Relay {
    /// The address that the node advertises.
    pub addr: SocketAddr,
    socket: Arc<UdpSocket>,
}
