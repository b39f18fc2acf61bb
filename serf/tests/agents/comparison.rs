//! The same sequence in a pool of Serf agents and in a mixed pool.
//!
//! `SERF_SEEDS` sets the number of seeds, 3 by default. All pools run at the same time, each on its
//! own addresses in 127.0.0.0/8.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};
use std::{env, thread};

use memberlist_serf::{Config, Serf, Status};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::nodes::{Agent, BOUND, Member};
use crate::plan::{Plan, Step};

/// The time between two calls of [`Pool::sync`] while a condition does not hold.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The offset from the host number of an agent to that of its RPC address.
const RPC_HOSTS: u8 = 100;

/// The final state of one running member.
#[derive(PartialEq, Eq, Debug)]
struct View {
    /// A sorted line for each member: name, host, status and tags.
    members: Vec<String>,
    /// The sorted payloads of the received events.
    events: Vec<String>,
}

enum Node {
    Serf(Agent),
    Rust(Member),
}

impl Node {
    /// Returns whether the node lists the member with this status. A leaving member counts as
    /// alive.
    ///
    /// An agent's log is cheaper to poll than `serf members`.
    fn lists(&self, name: &str, status: Status) -> bool {
        let agent = match self {
            Self::Serf(agent) => agent,
            Self::Rust(member) => {
                let listed = member.status(name);
                return listed.map(|one| if one.is_live() { Status::Alive } else { one })
                    == Some(status);
            }
        };
        let event = match status {
            Status::Failed => "EventMemberFailed",
            Status::Left => "EventMemberLeave",
            _ => "EventMemberJoin",
        };
        let log = agent.log();
        let about = format!(": {name} ");
        let last = log.lines().rfind(|line| line.contains("EventMember") && line.contains(&about));
        last.is_some_and(|line| line.contains(event))
    }

    fn events(&self) -> Vec<String> {
        let mut events = match self {
            Self::Serf(agent) => agent.events(),
            Self::Rust(member) => member.events(),
        };
        events.sort_unstable();
        events
    }

    fn view(&self) -> View {
        let line = |name: &str, addr: SocketAddr, status: &str, tags: &str| {
            let ip = addr.ip().to_string();
            format!("{name} at {} {status} {tags}", ip.rsplit('.').next().unwrap())
        };
        let mut members: Vec<String> = match self {
            Self::Serf(agent) => (agent.run("members", &[]).lines())
                .map(|text| match text.split_whitespace().collect::<Vec<_>>()[..] {
                    [name, addr, status, tags] => line(name, addr.parse().unwrap(), status, tags),
                    _ => panic!("`serf members` printed {text:?}"),
                })
                .collect(),
            Self::Rust(member) => (member.serf.members().iter())
                .map(|one| {
                    let tags = format!("step={}", one.tags["step"]);
                    line(&one.name, one.addr, &one.status.to_string(), &tags)
                })
                .collect(),
        };
        members.sort_unstable();
        View { members, events: self.events() }
    }
}

fn name(member: usize) -> String {
    format!("n{member}")
}

/// A pool that follows a plan. Its methods block, so each pool has a thread.
struct Pool<'a> {
    plan: &'a Plan,
    seed: u8,
    is_mixed: bool,
    port: u16,
    directory: TempDir,
    running: BTreeMap<usize, (SocketAddr, Node)>,
    /// The payloads of the sent events.
    sent: Vec<String>,
    /// With one runtime for all pools, the agents would take most CPU time from the Rust members.
    runtime: Runtime,
}

impl Pool<'_> {
    /// Carries out the plan, and waits until each running member has all events.
    fn run(mut self) -> Self {
        for (number, step) in self.plan.steps.iter().enumerate() {
            match *step {
                Step::Start { member, host, through } => self.start(number, member, host, through),
                Step::Stop { member, status } => self.stop(member, status),
                Step::Event { member } => self.send(member, format!("step-{number:02}")),
            }
        }
        self.wait("all have all events", || self.nodes().all(|node| self.has_events(node)));
        self
    }

    fn addr(&self, host: u8) -> SocketAddr {
        ([127, 1 + u8::from(self.is_mixed), self.seed, host], self.port).into()
    }

    fn start(&mut self, step: usize, member: usize, host: u8, through: Option<usize>) {
        let addr = self.addr(host);
        let through = through.map(|member| self.running[&member].0);
        let node = if self.is_mixed && self.plan.is_rust[member] {
            let mut config = Config::with(memberlist::Config::local(name(member)));
            config.tags.insert("step".to_owned(), step.to_string());
            config.memberlist.seed_retry_interval = Duration::from_secs(1);
            config.memberlist.seeds.extend(through.map(|addr| addr.to_string()));
            // A child process holds copies of all sockets for a moment, also of those of the former
            // run.
            self.wait("the address is free", || TcpStream::connect(addr).is_err());
            Node::Rust(self.runtime.block_on(async {
                let transport = memberlist::net::NetTransport::bind_addr(addr).unwrap();
                let (serf, [events]) = Serf::start_subscribed(transport, config).await.unwrap();
                Member::subscribed(serf, events)
            }))
        } else {
            let mut flags =
                ["-profile=local", "-replay", "-retry-interval=1s"].map(String::from).to_vec();
            flags.push(format!("-tag=step={step}"));
            flags.extend(through.map(|addr| format!("-retry-join={addr}")));
            let rpc = self.addr(RPC_HOSTS + host);
            let directory = self.directory.path();
            let agent = Agent::start_with_rpc(&name(member), directory, None, addr, rpc, &flags);
            self.wait("the agent starts", || agent.log().contains("EventMemberJoin"));
            Node::Serf(agent)
        };
        self.running.insert(member, (addr, node));
        for member in self.running.keys() {
            self.wait_for_status(*member, Status::Alive);
        }
        if self.plan.steps[..step].contains(&Step::Stop { member, status: Status::Left }) {
            self.wait_until_not_leaving(member);
        }
    }

    /// Waits until no member lists a returned member as leaving. An agent's log does not show this
    /// status.
    fn wait_until_not_leaving(&self, member: usize) {
        let start = format!("{} ", name(member));
        let is_leaving = |line: &String| line.starts_with(&start) && line.contains("leaving");
        self.wait(&format!("{start}is not leaving"), || {
            !self.nodes().any(|node| node.view().members.iter().any(is_leaving))
        });
    }

    fn stop(&mut self, member: usize, status: Status) {
        let (_, node) = self.running.remove(&member).unwrap();
        for payload in &self.sent {
            let is_kept = || self.nodes().any(|node| node.events().contains(payload));
            self.wait(&format!("a remaining member has {payload}"), is_kept);
        }
        match &node {
            Node::Serf(agent) if status == Status::Left => {
                let output = agent.run("leave", &[]);
                assert!(output.contains("Graceful leave complete"), "{output}");
            }
            Node::Serf(_) => {}
            Node::Rust(member) => self.runtime.block_on(async {
                if status == Status::Left {
                    member.serf.leave(BOUND).await.unwrap();
                }
                member.serf.shutdown().await;
            }),
        }
        drop(node);
        self.wait_for_status(member, status);
    }

    fn send(&mut self, member: usize, payload: String) {
        match &self.running[&member].1 {
            Node::Serf(agent) => {
                let output = agent.run("event", &["-coalesce=false", "test", &payload]);
                assert!(output.contains("dispatched"), "{output}");
            }
            Node::Rust(member) => member.serf.send_event("test", payload.clone()).unwrap(),
        }
        self.sent.push(payload);
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.running.values().map(|(_, node)| node)
    }

    fn has_events(&self, node: &Node) -> bool {
        let received = node.events();
        self.sent.iter().all(|payload| received.contains(payload))
    }

    fn views(&self) -> BTreeMap<usize, View> {
        self.running.iter().map(|(member, (_, node))| (*member, node.view())).collect()
    }

    fn wait_for_status(&self, member: usize, status: Status) {
        let name = name(member);
        let is_listed = || self.nodes().all(|node| node.lists(&name, status));
        // A suspicion that arrives by push/pull confirms nothing, so a sync delays the detection of
        // a crash.
        let sync_interval = if status == Status::Failed { BOUND } else { SYNC_INTERVAL };
        self.wait_and_sync(&format!("{name} is {status}"), sync_interval, is_listed);
    }

    fn wait(&self, what: &str, holds: impl Fn() -> bool) {
        self.wait_and_sync(what, SYNC_INTERVAL, holds);
    }

    fn wait_and_sync(&self, what: &str, sync_interval: Duration, holds: impl Fn() -> bool) {
        let start = Instant::now();
        let mut syncs = 0;
        while !holds() {
            assert!(
                start.elapsed() < BOUND,
                "in time: {what}\n{:?}\n{:#?}",
                self.plan,
                self.views()
            );
            if start.elapsed() > sync_interval * (syncs + 1) {
                self.sync(syncs as usize);
                syncs += 1;
            }
            thread::sleep(Duration::from_millis(200));
        }
    }

    /// Lets the Serf agent whose turn it is join all running members again. Rust members get no
    /// such help.
    ///
    /// Serf itself needs this. Its `local` profile often loses gossip, and its next push/pull can
    /// take 30 s. A push/pull during a return can also leave an agent listed as leaving until it
    /// joins again.
    fn sync(&self, turn: usize) {
        let agents: Vec<_> = (self.nodes())
            .filter_map(|node| if let Node::Serf(agent) = node { Some(agent) } else { None })
            .collect();
        let Some(agent) = agents.iter().cycle().nth(turn) else { return };
        let others = self.running.values().map(|(addr, _)| addr).filter(|to| **to != agent.addr);
        let others: Vec<_> = others.map(SocketAddr::to_string).collect();
        let arguments = ["-replay"].into_iter().chain(others.iter().map(String::as_str));
        agent.run("join", &arguments.collect::<Vec<_>>());
    }
}

fn compare(seed: u8, port: u16) {
    let plan = Plan::new(seed.into());
    let run = |is_mixed| {
        let directory = tempfile::tempdir().unwrap();
        let running = BTreeMap::new();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Pool { runtime, plan: &plan, seed, is_mixed, port, directory, running, sent: vec![] }.run()
    };
    thread::scope(|scope| {
        let reference = thread::Builder::new().name(format!("seed {seed}, Serf agents only"));
        let reference = reference.spawn_scoped(scope, || run(false).views());
        let mixed = run(true).views();
        let expected = reference.unwrap().join().expect("the pool of Serf agents follows the plan");
        assert_eq!(mixed, expected, "{plan:?}");
    });
}

#[test]
#[ignore = "needs Serf"]
fn a_mixed_pool_ends_with_the_members_and_events_of_a_pool_of_serf_agents() {
    let seeds = env::var("SERF_SEEDS").map_or(Ok(3), |seeds| seeds.parse::<u8>());
    let seeds = seeds.expect("SERF_SEEDS must be a number up to 255");
    // While this listener exists, no other run of the test chooses the same port.
    let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = reserved.local_addr().unwrap().port();
    thread::scope(|scope| {
        for seed in 0..seeds {
            let thread = thread::Builder::new().name(format!("seed {seed}, mixed"));
            thread.spawn_scoped(scope, move || compare(seed, port)).unwrap();
        }
    });
}
