//! The network namespace of a cluster, its two halves, and the partition between them.
//!
//! Each node has an address of its own on the loopback device: `127.1.x.y` in one half, and
//! `127.2.x.y` in the other.
//!
//! The transport does not bind outgoing TCP connections, so Linux would give all of them the source
//! 127.0.0.1, so each half runs on threads with a file system user id of their own, which their
//! sockets inherit. A routing rule for that id selects the address of the half's first node as the
//! source.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Uid, setfsuid};
use tokio::runtime::{Builder, Handle, Runtime};

const PORT: u16 = 7946;
const HALVES: usize = 2;

const PARTITION_RULES: &str = "table ip partition {
    chain incoming {
        type filter hook input priority 0
        ip saddr 127.1.0.0/16 ip daddr 127.2.0.0/16 drop
        ip saddr 127.2.0.0/16 ip daddr 127.1.0.0/16 drop
    }
}
";

/// Returns the half of a node, 0 or 1.
pub fn half(node: usize) -> usize {
    node % HALVES
}

/// Returns the address of a node.
pub fn address(node: usize) -> SocketAddr {
    let [high, low] = ((node / HALVES + 1) as u16).to_be_bytes();
    (Ipv4Addr::new(127, half(node) as u8 + 1, high, low), PORT).into()
}

/// The network namespace of this process, and a runtime for each half.
#[derive(Debug)]
pub struct Network {
    runtimes: Vec<Runtime>,
}

impl Network {
    /// Moves this process into a new network namespace. The process must have one thread.
    pub fn create() -> Result<Self> {
        unshare(CloneFlags::CLONE_NEWNET)
            .context("cannot create a network namespace; run the benchmark as root")?;
        // The rule for local addresses has priority 0, and must follow the rules of the halves.
        let mut script =
            "link set lo up\nrule add priority 100 lookup local\nrule del priority 0\n".to_owned();
        let threads = std::thread::available_parallelism()?.get().div_ceil(HALVES);
        let mut runtimes = Vec::new();
        for first_node in 0..HALVES {
            let id = first_node as u32 + 1;
            let source = address(first_node).ip();
            script += &format!("rule add priority {id} uidrange {id}-{id} lookup {id}\n");
            script += &format!("route add local 127.0.0.0/8 dev lo src {source} table {id}\n");
            let mut runtime = Builder::new_multi_thread();
            runtime.worker_threads(threads).enable_all().on_thread_start(move || {
                setfsuid(Uid::from_raw(id));
            });
            runtimes.push(runtime.build()?);
        }
        run_script("ip", "-batch", &script)?;
        Ok(Self { runtimes })
    }

    /// Returns the runtime on which a node must open its sockets.
    pub fn runtime(&self, node: usize) -> &Handle {
        self.runtimes[half(node)].handle()
    }

    /// Drops all packets between the halves.
    pub fn cut(&self) -> Result<()> {
        run_script("nft", "-f", PARTITION_RULES)
    }

    /// Ends the partition.
    pub fn heal(&self) -> Result<()> {
        run_script("nft", "-f", "delete table ip partition\n")
    }

    /// Returns the bytes that all nodes have sent, with headers.
    pub fn sent_bytes(&self) -> Result<u64> {
        let devices = std::fs::read_to_string("/proc/self/net/dev")?;
        let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
        let bytes = counters.and_then(|counters| counters.split_whitespace().next());
        Ok(bytes.context("/proc/self/net/dev has no loopback device")?.parse()?)
    }
}

/// Runs a program that reads its script from standard input.
fn run_script(program: &str, flag: &str, script: &str) -> Result<()> {
    let child = Command::new(program).args([flag, "-"]).stdin(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot start {program}"))?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(script.as_bytes())?;
    }
    ensure!(child.wait()?.success(), "{program} rejected this script:\n{script}");
    Ok(())
}
