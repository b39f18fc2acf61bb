//! Runs many nodes of one membership library in one process, for the benchmark that compares
//! libraries.
//!
//! Each library has a program that implements the [`protocol`]. It reads one [`Command`] a line,
//! executes it on its nodes, and writes one [`Answer`] a line. The program measures only times. The
//! benchmark reads the CPU time, memory and traffic of the process from the system.
//!
//! For a library in Rust, implement [`Implementation`] and [`Node`], and call [`serve`].
//! `tests/go-peer/fleet.go` is the same in Go.

mod nodes;
mod observations;
pub mod packets;
pub mod payload;
pub mod protocol;
pub mod table;

use std::future::Future;
use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

pub use self::nodes::Fleet;
pub use self::observations::Observations;
use self::protocol::{Answer, CallKind, Command, Hello};

/// The key of encrypted clusters. Libraries with AES-128 use the first 16 bytes, others all of
/// them.
pub const KEY: [u8; 32] = *b"a key that everybody may know, 1";

/// A membership library.
pub trait Implementation: Send + Sync + 'static {
    /// One running node.
    type Node: Node;

    /// Returns the name in the table, and the version.
    fn hello(&self) -> Hello;

    /// Starts a node without other members, with the library's settings for a LAN.
    ///
    /// Only the libraries of the slice `distance` need to support `advertise` and `wan`.
    fn start(
        &self,
        spec: Spec,
        observations: Observer,
    ) -> impl Future<Output = Result<Self::Node, String>> + Send;
}

/// A node of a library.
pub trait Node: Send + Sync + 'static {
    /// Returns the address at which other nodes reach this one.
    fn addr(&self) -> SocketAddr;

    /// Joins the cluster of a node.
    fn join(&self, seed: SocketAddr) -> impl Future<Output = Result<(), String>> + Send;

    /// Returns the number of live members, with this node and suspected ones.
    fn live_count(&self) -> impl Future<Output = usize> + Send;

    /// Sends a message to all other members.
    fn broadcast(&self, payload: Vec<u8>) -> impl Future<Output = Result<(), String>> + Send;

    /// Makes a direct call to a member, and waits for its receipt or its response.
    fn call(
        &self,
        kind: CallKind,
        _to: &str,
        _payload: Vec<u8>,
    ) -> impl Future<Output = Result<(), String>> + Send {
        async move { Err(format!("this program does not support calls of the kind {kind:?}")) }
    }

    /// Sends a leave message.
    fn leave(&self) -> impl Future<Output = Result<(), String>> + Send;

    /// Stops the node without a leave message, as close to a crash as the library allows. After
    /// that, the port is free.
    fn stop(&self) -> impl Future<Output = ()> + Send;
}

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The name.
    pub name: String,
    /// The number in the name.
    pub number: usize,
    /// The address to bind. Port 0 selects a free port.
    pub bind: SocketAddr,
    /// The address at which other nodes reach this node. `None` for the bound address.
    pub advertise: Option<SocketAddr>,
    /// Whether the node has the library's settings for a WAN.
    pub wan: bool,
    /// Whether the cluster has [`KEY`].
    pub encrypted: bool,
}

/// Receives the events of one node.
#[derive(Clone, Debug)]
pub struct Observer {
    number: usize,
    observations: Arc<Observations>,
}

impl Observer {
    /// Call this when the node declares a member dead. Suspicions and leaves do not count.
    pub fn died(&self, name: &str) {
        self.observations.died(self.number, name);
    }

    /// Call this when the node receives a broadcast of this length.
    pub fn received(&self, bytes: usize) {
        self.observations.received(self.number, bytes);
    }

    /// Returns the node's application state, for a push/pull.
    pub fn writes(&self) -> u8 {
        self.observations.writes(self.number)
    }

    /// Call this when the node receives a peer's application state.
    pub fn merge_writes(&self, writes: u8) {
        self.observations.merge_writes(self.number, writes);
    }
}

/// Runs the program of a library: executes the commands of standard input until its end.
///
/// # Panics
/// If the runtime cannot be created.
pub fn serve<I: Implementation>(implementation: I) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .expect("a runtime with its threads");
    let hello = implementation.hello();
    if !print(&hello) {
        return ExitCode::FAILURE;
    }
    let mut fleet = Fleet::new(implementation);
    for line in commands() {
        let answer = match parse(&line) {
            Ok(command) => runtime.block_on(fleet.execute(command)),
            Err(error) => Answer::failed(error),
        };
        if !print(&answer) {
            break;
        }
    }
    ExitCode::FAILURE
}

/// Returns the lines of standard input. The process exits at the end of the input, even during a
/// command, because the benchmark has ended.
fn commands() -> std::sync::mpsc::Receiver<String> {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            // The receiver is dropped when standard output is closed.
            let _ = sender.send(line);
        }
        std::process::exit(0);
    });
    receiver
}

fn parse(line: &str) -> Result<Command, String> {
    serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))
}

/// Prints a value as one JSON object on a line. Returns false if standard output is closed.
pub fn print(what: &impl serde::Serialize) -> bool {
    let mut out = std::io::stdout().lock();
    serde_json::to_writer(&mut out, what).is_ok() && writeln!(out).is_ok() && out.flush().is_ok()
}
