//! The protocol between the benchmark and the program of a library: one JSON object a line.
//!
//! The program first sends a [`Hello`], then reads each [`Command`] and answers it, until the end
//! of its standard input. Nodes are numbered from 0 and named `node-0`, `node-1`, …; node 0 is the
//! seed.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The first line of a program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The library, and its transport if it has several.
    pub implementation: String,
    /// The version of the library.
    pub version: String,
}

/// A command. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    /// Start nodes that do not know each other.
    Create {
        /// The number of nodes.
        nodes: usize,
        /// Whether the nodes encrypt.
        encrypted: bool,
        /// The number of the first node, if further nodes run in other processes.
        #[serde(default)]
        first: usize,
        /// The addresses of each node. Without them, nodes bind free ports of 127.0.0.1.
        #[serde(default)]
        hosts: Vec<Host>,
        /// Whether the nodes have the library's settings for a WAN, instead of those for a LAN.
        #[serde(default)]
        wan: bool,
    },
    /// All other nodes join the seed. Complete when every node lists all nodes.
    Join {
        /// The simultaneous joins.
        in_flight: usize,
        /// The limit.
        limit_ms: u64,
        /// The time between the end of a join and the start of the next one.
        #[serde(default)]
        pause_ms: u64,
        /// The address of the seed, if it may run in another process.
        #[serde(default)]
        seed: Option<SocketAddr>,
        /// The number of nodes in all processes.
        #[serde(default)]
        total: Option<usize>,
    },
    /// The seed sends a broadcast. Complete when all other nodes have it.
    Broadcast {
        /// The length of the broadcast.
        bytes: usize,
        /// The limit.
        limit_ms: u64,
    },
    /// Count the broadcasts that these nodes have received since their start.
    CountReceipts {
        /// The numbers of the nodes.
        nodes: Vec<usize>,
    },
    /// One node makes direct calls, all at the same time. Complete when each call has returned. If
    /// the library has no receipts, a call is complete when its payload arrives.
    Call(Calls),
    /// End nodes without a leave message. Complete when every other node has declared each of them
    /// dead.
    Kill {
        /// The numbers of the nodes.
        nodes: Vec<usize>,
        /// The limit.
        limit_ms: u64,
    },
    /// Nodes send a leave message and end. Complete when no other node lists them.
    Leave {
        /// The numbers of the nodes.
        nodes: Vec<usize>,
        /// The limit.
        limit_ms: u64,
    },
    /// All nodes that are gone start again with their names and addresses, and join the seed.
    /// Complete when every node lists all nodes.
    Restart {
        /// The simultaneous joins.
        in_flight: usize,
        /// The limit.
        limit_ms: u64,
    },
    /// A partition is about to begin. From now on, deaths of nodes on the other side are expected.
    Split {
        /// The number of the first node on the second side.
        boundary: usize,
    },
    /// The partition has ended. Complete when every node lists all nodes, and no further node dies
    /// for `quiet_ms`.
    Heal {
        /// The time without deaths. It does not count towards the result.
        quiet_ms: u64,
        /// The limit.
        limit_ms: u64,
    },
    /// Each side of a partition applies its own write to the application state of all its nodes.
    WriteState {
        /// The number of the first node on the second side.
        boundary: usize,
    },
    /// Complete when the application state of every node has both writes.
    AwaitState {
        /// The limit.
        limit_ms: u64,
    },
}

impl Command {
    /// Returns the command that starts nodes on free ports of 127.0.0.1, with LAN settings.
    pub fn create_on_loopback(nodes: usize, encrypted: bool, first: usize) -> Self {
        Self::Create { nodes, encrypted, first, hosts: Vec::new(), wan: false }
    }
}

/// The addresses of a node that has a host of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The address to bind.
    pub bind: SocketAddr,
    /// The address at which other nodes reach the node.
    pub advertise: SocketAddr,
}

/// The direct calls of one command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calls {
    /// The kind of all calls.
    pub kind: CallKind,
    /// The number of the calling node.
    pub from: usize,
    /// For each call, the number of its receiver.
    pub to: Vec<usize>,
    /// The length of each payload.
    pub bytes: usize,
    /// The limit.
    pub limit_ms: u64,
}

/// The kind of a direct call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallKind {
    /// A reliable message.
    Message,
    /// A request, which gets a short response.
    Request,
}

/// The answer to a command. Fields that do not belong to the command are empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// The error, if the command could not be executed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The time until the command was complete. `None` if that took longer than its limit.
    pub took_ms: Option<f64>,
    /// The address of the first node, after it was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<SocketAddr>,
    /// The joins or leave messages that the library reported as failed.
    pub failed: usize,
    /// The nodes, or pairs of nodes, whose view or data was incomplete at the end.
    pub missing: usize,
    /// For each killed node: the time until the first other node declared it dead. `None` if no
    /// node did.
    pub first_ms: Vec<Option<f64>>,
    /// For each killed node: the time until the last other node declared it dead. `None` if one did
    /// not.
    pub last_ms: Vec<Option<f64>>,
    /// The time of each direct call, in any order. `None` if the call failed or reached the limit.
    pub calls_ms: Vec<Option<f64>>,
    /// The number of received broadcasts.
    pub receipts: usize,
    /// How often a running node was declared dead, since the start of the program.
    pub false_deaths: usize,
    /// The ports of all nodes, before a partition.
    pub ports: Vec<u16>,
    /// The number of nodes that a node of their own side has declared dead since the partition
    /// began.
    pub victims: usize,
}

impl Answer {
    pub(crate) fn failed(error: String) -> Self {
        Self { error: Some(error), ..Self::default() }
    }
}
