//! On the in-memory network under a paused clock, the network's seed decides the whole run.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::security::Fingerprint;
use memberlist::{
    Builder, Bytes, Config, Delegate, Encryption, Event, Member, Memberlist, UserMessage,
    WireFormat,
};
use memberlist_tests::cluster::host;
use memberlist_tests::keys::key;
use memberlist_tests::{Cluster, TestNode};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const MEMBERS: u8 = 6;
const SECOND: Duration = Duration::from_secs(1);
/// With this variable, the test `runs_repeat_in_another_process` is the other process, and writes
/// its logs there.
const LOG_FILE: &str = "MEMBERLIST_REPEAT_LOG";

/// Everything that the applications of one run see, in order and with its virtual time.
#[derive(Clone)]
struct Log {
    began: Instant,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Log {
    fn add(&self, node: &str, line: impl std::fmt::Display) {
        self.lines.lock().unwrap().push(format!("{:?} {node}: {line}", self.began.elapsed()));
    }
}

/// A delegate that logs its notifications, and starts a task for each message.
struct Application {
    name: String,
    log: Log,
    runtime: Handle,
}

impl Delegate for Application {
    fn notify_event(&self, event: &Event) {
        let about =
            |kind, it: &Member| format!("{kind} {} {} {:?}", it.id(), it.state, it.run_id());
        let line = match event {
            Event::Joined(member) => about("joined", member),
            Event::Left(member) => about("left", member),
            Event::Suspected(member) => about("suspected", member),
            Event::Cleared(member) => about("cleared", member),
            other => format!("{:?}", std::mem::discriminant(other)),
        };
        self.log.add(&self.name, line);
    }

    fn notify_message(&self, message: UserMessage) {
        let _entered = self.runtime.enter();
        let (log, name) = (self.log.clone(), self.name.clone());
        tokio::spawn(async move { log.add(&name, format!("message {:?}", message.payload)) });
    }

    fn local_state(&self, _: bool) -> Bytes {
        self.name.clone().into()
    }

    fn merge_remote_state(&self, state: Bytes, _: bool) {
        self.log.add(&self.name, format!("application state {state:?}"));
    }
}

struct Run {
    seed: u64,
    cluster: Cluster,
    log: Log,
    keyrings: PathBuf,
    tasks: JoinSet<()>,
}

impl Run {
    async fn start(&mut self, name: &str, number: u8) -> TestNode {
        let mut config = Config::lan(name);
        config.seeds = vec![host(0).to_string(), host(1).to_string()];
        config.label = "blue".into();
        config.encryption =
            Some(Encryption::from_file(self.keyrings.join(name), vec![key(1)]).unwrap());
        if self.seed % 4 == 3 {
            config.protocol.wire_format = WireFormat::Mixed;
        }
        let log = self.log.clone();
        let application = Application { name: name.to_owned(), log, runtime: Handle::current() };
        let (builder, mut requests) = Builder::new(config).delegate(application).requests();
        let node = self.cluster.start_at(host(number), builder).await;
        self.tasks.spawn(async move {
            while let Some(request) = requests.next().await {
                request.respond("answer");
            }
        });
        let mut watch = node.watch_state("");
        let (log, own) = (self.log.clone(), name.to_owned());
        self.tasks.spawn(async move {
            while let Some(changes) = watch.next().await {
                log.add(&own, format!("{changes:?}"));
            }
        });
        self.tasks.spawn(work(node.clone(), self.log.clone()));
        node
    }

    /// Injects each kind of fault, and rotates the key in between. Returns the new key.
    async fn live(&mut self) -> Option<Fingerprint> {
        let mut nodes = Vec::new();
        for number in 0..MEMBERS {
            nodes.push(self.start(&format!("n{number}"), number).await);
        }
        sleep(5 * SECOND).await;
        let rotated = nodes[2].keys().unwrap().rotate().await.ok().map(|(key, _)| key);
        self.log.add("n2", format!("rotated: {}", rotated.is_some()));
        self.cluster.network().set_bandwidth(host(1), Some(20_000));
        self.cluster.network().freeze(host(2));
        self.cluster.network().crash(host(3));
        sleep(4 * SECOND).await;
        self.cluster.network().thaw(host(2));
        nodes[3] = self.start("n3", 3).await;
        self.cluster.network().vanish(host(4));
        self.cluster.network().partition(&[host(0), host(2)], &[host(1), host(3), host(5)]);
        sleep(25 * SECOND).await;
        self.cluster.network().heal();
        nodes[4] = self.start("n4", 4).await;
        sleep(10 * SECOND).await;
        self.log.add("n5", format!("left: {}", nodes[5].leave(5 * SECOND).await.is_ok()));
        for node in &nodes {
            node.shutdown().await;
        }
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
        rotated
    }
}

/// Writes state and sends to the members in turn, until the node is shut down.
async fn work(node: TestNode, log: Log) {
    for round in 0.. {
        let text = format!("{} {round}", node.name());
        if node.set_state("round", text.clone()).await.is_err() {
            return;
        }
        let peer = format!("n{}", round % u32::from(MEMBERS));
        let (sent, answer, broadcast) = futures::join!(
            node.send_reliable(peer.as_str(), text.clone()),
            node.request(&peer, text.clone(), SECOND),
            node.broadcast(text.clone()),
        );
        log.add(node.name(), format!("{} {:?} {}", sent.is_ok(), answer.ok(), broadcast.is_ok()));
        sleep(SECOND).await;
    }
}

/// Returns the log of a run, which ends with the digest of its packets, and the key that the run
/// has generated.
fn run(seed: u64) -> (Vec<String>, Option<Fingerprint>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
        let cluster = Cluster::in_memory(seed);
        cluster.network().set_shows_crashes(true);
        // Without delays, many things happen at the same instant, and only their order can differ.
        if seed % 2 == 1 {
            let delay = Duration::from_millis(10);
            cluster.network().set_default_link(LinkConfig {
                delay,
                jitter: delay,
                loss: 0.1,
                ..LinkConfig::default()
            });
        }
        let keyrings = tempfile::tempdir().unwrap();
        let log = Log { began: Instant::now(), lines: Arc::default() };
        let mut run =
            Run { seed, cluster, log, keyrings: keyrings.path().into(), tasks: JoinSet::new() };
        let key = run.live().await;
        run.log.add("network", run.cluster.network().digest());
        let lines = run.log.lines.lock().unwrap().clone();
        (lines, key)
    })
}

fn assert_same(what: &str, first: &[String], second: &[String]) {
    assert!(first.len() > 500, "{what}: only {} lines", first.len());
    for (at, (one, other)) in first.iter().zip(second).enumerate() {
        assert_eq!(one, other, "{what}, after {:#?}", &first[at.saturating_sub(5)..at]);
    }
    assert_eq!(first.len(), second.len(), "{what}");
}

/// Compares the runs of these seeds with those of a child process, which runs the given test.
fn repeat_in_another_process(test: &str, seeds: std::ops::Range<u64>) {
    let logs = || seeds.clone().map(|seed| run(seed).0).collect::<Vec<_>>();
    if let Some(file) = std::env::var_os(LOG_FILE) {
        return std::fs::write(file, serde_json::to_vec(&logs()).unwrap()).unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("logs");
    let mut other = Command::new(std::env::current_exe().unwrap());
    let other = other.args(["--exact", "--include-ignored", test]).env(LOG_FILE, &file);
    let ended = other.output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    for (seed, (own, others)) in seeds.clone().zip(logs().iter().zip(read_logs(&file))) {
        assert_same(&format!("seed {seed}"), own, &others);
    }
}

fn read_logs(file: &Path) -> Vec<Vec<String>> {
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}

#[test]
#[ignore = "slow"]
fn runs_repeat_in_another_process() {
    repeat_in_another_process("node::repeat::runs_repeat_in_another_process", 0..4);
}

#[test]
#[ignore = "takes minutes"]
fn long_runs_of_200_seeds_repeat_in_another_process() {
    repeat_in_another_process(
        "node::repeat::long_runs_of_200_seeds_repeat_in_another_process",
        0..200,
    );
}

#[test]
#[ignore = "slow"]
fn the_seed_decides_the_run_but_not_the_generated_keys() {
    let [(first, first_key), (second, second_key), (other, _)] = [4, 4, 8].map(run);
    assert_same("seed 4", &first, &second);
    assert_ne!(first_key.unwrap(), second_key.unwrap());
    assert_ne!(first.last(), other.last());
}

#[tokio::test(start_paused = true)]
async fn each_process_at_an_address_has_another_run_id() {
    let cluster = Cluster::in_memory(1);
    let mut run_ids = Vec::new();
    for _ in 0..2 {
        let node = cluster.start_at(host(1), Builder::new(Config::lan("a"))).await;
        run_ids.push(node.local_member().unwrap().run_id().unwrap());
        node.shutdown().await;
    }
    assert_ne!(run_ids[0], run_ids[1]);
}

#[test]
fn nodes_on_sockets_stay_unpredictable() {
    let run_id = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
            let node = Memberlist::bind("127.0.0.1:0", Config::lan("a")).await.unwrap();
            node.local_member().unwrap().run_id().unwrap()
        })
    };
    assert_ne!(run_id(), run_id());
}

/// The keys differ in how well their fingerprints compress next to the rest of a record.
#[test]
fn a_run_does_not_depend_on_the_bytes_of_its_join_key() {
    let digest_with = |join_key: u8| async move {
        let cluster = Cluster::in_memory(1);
        let mut nodes = Vec::new();
        for number in 0..16 {
            let mut config = Config::lan(format!("n{number}"));
            config.seeds = vec![host(8).to_string()];
            config.encryption = Some(Encryption::from_join_key(key(join_key)));
            nodes.push(cluster.start_at(host(number), Builder::new(config)).await);
        }
        sleep(2 * SECOND).await;
        assert_eq!(nodes[0].member_count(), 16);
        cluster.network().digest()
    };

    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true);
    let digests =
        Vec::from_iter((0..12).map(|key| runtime.build().unwrap().block_on(digest_with(key))));
    assert_eq!(digests, [digests[0]; 12]);
}
