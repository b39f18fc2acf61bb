//! A test of three hosts under the network simulator `turmoil`, with a partition.
//!
//! The nodes gossip over turmoil's TCP, so its faults affect them and the application's own
//! connections alike. The test cuts off one host, and then heals the network. It runs in virtual
//! time, and a seed decides the whole run.
//!
//! ```text
//! cargo run --release --example turmoil_test
//! cargo test -p memberlist-examples --example turmoil_test
//! ```

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use memberlist::memory::MemoryNetwork;
use memberlist::streams::{Connection, StreamConfig, StreamTransport};
use memberlist::{Config, Memberlist, Transport};
use turmoil::net::{TcpListener, TcpStream};
use turmoil::{Result, Sim};

type Node = Memberlist<StreamTransport>;

// ---- the glue -----------------------------------------------------------------------------------

const PORT: u16 = 7946;

fn addr_of(host: &str) -> SocketAddr {
    SocketAddr::new(turmoil::lookup(host), PORT)
}

/// Starts a node on the current host of the simulation. `seed` decides the node's random choices.
async fn start_node(host: &str, config: Config, seed: u64) -> Result<Node> {
    let addr = addr_of(host);
    let mut streams = StreamConfig::new(addr);
    // Only the seed comes from this network. It carries no traffic.
    streams.memory_process = MemoryNetwork::new(seed).bind(addr)?.memory_process();
    let transport = StreamTransport::new(streams, |to| TcpStream::connect(to.addr))?;
    let acceptor = transport.acceptor();
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    tokio::spawn(async move {
        while let Ok((stream, from)) = listener.accept().await {
            // A rejected stream is closed, and the peer dials again.
            let _ = acceptor.hand_over(Connection::from(stream).with_remote_addr(from));
        }
    });
    Ok(Memberlist::start(transport, config).await?)
}

// ---- the test -----------------------------------------------------------------------------------

const HOSTS: [&str; 3] = ["ada", "bob", "eve"];
/// The longest time of the simulation. It is virtual, so it can be long.
const BOUND: Duration = Duration::from_secs(600);

/// The node of each host that has started.
type Nodes = Rc<RefCell<BTreeMap<&'static str, Node>>>;

async fn run_host(host: &'static str, nodes: Nodes, seed: u64) -> Result {
    let mut config = Config::lan(host);
    config.seeds = vec![addr_of("ada").to_string()];
    let node = start_node(host, config, seed).await?;
    nodes.borrow_mut().insert(host, node);
    std::future::pending().await
}

/// Runs the simulation until each host lists the expected members. Returns the time since its
/// start.
fn until_listed(sim: &mut Sim<'_>, nodes: &Nodes, expected: [&str; 3]) -> Result<Duration> {
    let names =
        |node: &Node| node.members().iter().map(|it| it.name()).collect::<Vec<_>>().join(" ");
    loop {
        let listed: Vec<String> = nodes.borrow().values().map(names).collect();
        if listed == expected {
            return Ok(sim.elapsed());
        }
        if sim.elapsed() > BOUND {
            return Err(format!("the hosts list {listed:?} instead of {expected:?}").into());
        }
        sim.step()?;
    }
}

/// Returns the times at which the cluster has formed, split and merged.
fn split_and_merge(seed: u64) -> Result<[Duration; 3]> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(BOUND * 2)
        .tick_duration(Duration::from_millis(5))
        .build();
    let nodes = Nodes::default();
    for host in HOSTS {
        let nodes = Rc::clone(&nodes);
        sim.host(host, move || run_host(host, Rc::clone(&nodes), seed));
    }
    let formed = until_listed(&mut sim, &nodes, ["ada bob eve"; 3])?;

    sim.partition("eve", "ada");
    sim.partition("eve", "bob");
    let split = until_listed(&mut sim, &nodes, ["ada bob", "ada bob", "eve"])?;

    sim.repair("eve", "ada");
    sim.repair("eve", "bob");
    let merged = until_listed(&mut sim, &nodes, ["ada bob eve"; 3])?;
    Ok([formed, split, merged])
}

fn main() -> Result {
    let [formed, split, merged] = split_and_merge(1)?;
    let times = format!("formed at {formed:?}, split at {split:?}, and merged at {merged:?}");
    println!("in virtual time, the cluster {times}");
    Ok(())
}

#[test]
fn a_partition_heals_and_its_run_repeats() -> Result {
    assert_eq!(split_and_merge(1)?, split_and_merge(1)?);
    Ok(())
}
