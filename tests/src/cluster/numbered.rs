//! Nodes on the in-memory network whose names and addresses follow from a number.
//!
//! The network's seed and a node's address decide the node's random choices. So another address
//! gives another run.

use std::net::SocketAddr;

use memberlist::{Builder, Config};

use super::{Cluster, TestNode};

/// Returns the address `10.0.0.<last_byte>:7946`.
pub fn host(last_byte: u8) -> SocketAddr {
    ([10, 0, 0, last_byte], 7946).into()
}

/// Returns the address of a node with its own host. Node 0 has `10.0.0.1:7946`.
pub fn addr(number: usize) -> SocketAddr {
    ([10, 0, (number / 250) as u8, (number % 250 + 1) as u8], 7946).into()
}

/// Returns the address of a node on a host that all nodes share. Node 0 has `10.0.0.1:7000`.
pub fn addr_on_one_host(number: u16) -> SocketAddr {
    ([10, 0, 0, 1], 7000 + number).into()
}

/// Returns a builder with the preset for a LAN. Node 0 has the name `n0`.
pub fn builder(number: usize) -> Builder {
    Builder::new(Config::lan(format!("n{number}")))
}

impl Cluster {
    /// Starts a node at the [`addr`] of this number, and joins node 0.
    pub async fn start_and_join(&self, number: usize, builder: Builder) -> TestNode {
        let node = self.start_at(addr(number), builder).await;
        node.join(addr(0)).await.unwrap();
        node
    }

    /// Starts this many nodes, each with the [`builder`] of its number, and joins them to node 0.
    pub async fn numbered(&self, count: usize) -> Vec<TestNode> {
        let mut nodes = Vec::new();
        for number in 0..count {
            nodes.push(self.start_and_join(number, builder(number)).await);
        }
        nodes
    }
}
