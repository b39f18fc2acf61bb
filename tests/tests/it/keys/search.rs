//! A fault search over whole nodes in virtual time: key steps, partitions and restarts in random order.
//!
//! Without `force`, the cluster must become whole again, and a rotation must then finish. Unlike the search in
//! `search/`, this one also uses generated keys, which differ in each run. So a failed seed may need several runs to fail again.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist::security::{KeySize, SecretKey};
use memberlist::{Builder, Config, Encryption};
use memberlist_tests::cluster::host;
use memberlist_tests::keys::{held, key, keys};
use memberlist_tests::wait::describe;
use memberlist_tests::{Cluster, Setup, TestNode, agree};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
/// The time from the repair until all members list each other, and have each other's primary keys.
const BOUND: Duration = Duration::from_secs(120);

struct Run {
    cluster: Cluster,
    directory: tempfile::TempDir,
    addrs: Vec<SocketAddr>,
    /// Each running node, with its running key commands.
    nodes: Vec<Option<(TestNode, JoinSet<()>)>>,
    rng: StdRng,
    log: Vec<String>,
}

impl Run {
    async fn start(&mut self, i: usize) {
        let mut config = Config::wan(format!("n{i}"));
        config.seeds = self.addrs.iter().map(ToString::to_string).collect();
        config.encryption = Some(
            Encryption::from_file(self.directory.path().join(&config.name), vec![key(1)]).unwrap(),
        );
        self.nodes[i] = Some((
            self.cluster.start_at(self.addrs[i], Builder::new(config)).await,
            JoinSet::new(),
        ));
    }

    fn running(&self) -> Vec<&TestNode> {
        self.nodes.iter().flatten().map(|(node, _)| node).collect()
    }

    async fn act(&mut self) {
        let i = self.rng.random_range(0..self.nodes.len());
        let choice = self.rng.random_range(0..12);
        let action = match (choice, &mut self.nodes[i]) {
            (_, None) => {
                self.start(i).await;
                "start".to_owned()
            }
            (0..=1, Some((node, commands))) => {
                commands.shutdown().await;
                node.shutdown().await;
                self.nodes[i] = None;
                "crash".to_owned()
            }
            (2..=4, _) => {
                let (one, other): (Vec<_>, Vec<_>) =
                    self.addrs.iter().partition(|_| self.rng.random());
                self.cluster.rules().heal();
                self.cluster.rules().partition(&one, &other);
                format!("cut off {one:?}")
            }
            (_, Some((node, commands))) => {
                let old = *held(node).choose(&mut self.rng).unwrap();
                let new = SecretKey::from_bytes(&self.rng.random::<[u8; 16]>()).unwrap();
                let step = ["install", "activate", "remove"].get(choice - 5).unwrap_or(&"rotate");
                let action = format!("{step}, old {old}, new {}", new.fingerprint());
                let node = node.clone();
                // A step may fail. It must only leave the cluster able to heal.
                commands.spawn(async move {
                    match *step {
                        "install" => drop(keys(&node).install(new).await),
                        "activate" => drop(keys(&node).activate(old).await),
                        "remove" => drop(keys(&node).remove(old).await),
                        _ => drop(keys(&node).rotate_to(new).await),
                    }
                });
                action
            }
        };
        let pause = [1, 2000, 10_000, 80_000].choose(&mut self.rng).unwrap();
        let pause = Duration::from_millis(self.rng.random_range(1..=*pause));
        self.log.push(format!("n{i}: {action}; then {pause:?}"));
        sleep(pause).await;
    }

    fn is_whole(&self) -> bool {
        let nodes = self.running();
        nodes.iter().all(|node| {
            node.alive_members().len() == nodes.len()
                && nodes.iter().all(|other| held(node).contains(&held(other)[0]))
        })
    }

    /// Ends all faults, and returns the time until the cluster is whole.
    async fn repair(&mut self) -> Result<Duration, String> {
        self.cluster.rules().heal();
        for i in 0..self.nodes.len() {
            match &mut self.nodes[i] {
                Some((_, commands)) => commands.shutdown().await,
                None => self.start(i).await,
            }
        }
        let began = Instant::now();
        while !self.is_whole() {
            if began.elapsed() > BOUND {
                return Err("the cluster is split".to_owned());
            }
            sleep(SECOND).await;
        }
        let took = began.elapsed();
        // Requests from before the repair may still arrive.
        sleep(SECOND * 5).await;
        let last = SecretKey::generate(KeySize::Bits128).unwrap();
        keys(self.running()[0]).rotate_to(last.clone()).await.map_err(|error| error.to_string())?;
        match self.running().iter().all(|node| held(node) == [last.fingerprint()]) {
            true => Ok(took),
            false => Err("the last rotation has missed a member".to_owned()),
        }
    }
}

async fn run(seed: u64) -> Result<Duration, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let addrs: Vec<_> = (0..rng.random_range(2..=5)).map(|i| host(10 + i)).collect();
    let nodes = addrs.iter().map(|_| None).collect();
    let directory = tempfile::tempdir().unwrap();
    let mut run =
        Run { cluster: Cluster::new(Setup::Memory), directory, addrs, nodes, rng, log: Vec::new() };
    for i in 0..run.nodes.len() {
        run.start(i).await;
    }
    agree(&run.running()).await;
    for _ in 0..run.rng.random_range(4..14) {
        run.act().await;
    }
    run.repair().await.map_err(|what| {
        let held: Vec<_> = run.running().into_iter().map(held).collect();
        format!(
            "seed {seed}: {what}\n{}\n{held:?}\n{}",
            run.log.join("\n"),
            describe(&run.running())
        )
    })
}

#[allow(clippy::print_stdout, reason = "the long run reports its figure")]
fn search(seeds: std::ops::Range<u64>) {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
    };
    let results: Vec<_> = seeds.map(|seed| runtime().block_on(run(seed))).collect();
    let failures: Vec<_> = results.iter().filter_map(|result| result.clone().err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    println!(
        "{} seeds; whole after at most {:?}",
        results.len(),
        results.iter().flatten().max().unwrap()
    );
}

#[test]
fn key_steps_with_partitions_and_restarts_never_split_the_cluster() {
    search(0..30);
}

#[test]
#[ignore = "takes minutes: .ci/full keys"]
fn many_seeds_of_key_steps() {
    search(0..std::env::var("SEEDS").map_or(2000, |seeds| seeds.parse().unwrap()));
}
