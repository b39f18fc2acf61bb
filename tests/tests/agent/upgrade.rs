//! Rolling upgrades from an earlier release, whose agent `.ci/full upgrade` builds.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, events, know_each_other};
use memberlist_tests::program::{Agent, KEY, TempDir, program};

use crate::keys::keys;

const OLD_NAMES: [&str; 3] = ["a", "b", "c"];
const NEW_NAME: &str = "d";
/// Enough probes for every member to check all others, and for a suspicion to time out.
const WATCHED_PROBES: u64 = 10;

fn old_program() -> PathBuf {
    env::var_os("OLD_AGENT").expect("run `.ci/full upgrade`").into()
}

/// A cluster in which each member has a configuration file and a keyring file.
struct Cluster {
    dir: TempDir,
    transport: &'static str,
    has_certificates: bool,
    agents: Vec<Agent>,
    /// Makes the messages of each exchange unique.
    round: u32,
}

impl Cluster {
    /// Starts one new member, and three old members that join it.
    fn start(transport: &'static str, has_certificates: bool) -> Self {
        let dir = TempDir::new(&format!("upgrade-{transport}-{has_certificates}"));
        let mut cluster = Self { dir, transport, has_certificates, agents: Vec::new(), round: 0 };

        let old = old_program();
        if has_certificates {
            // The old version creates the CA, and the new one signs with it.
            cluster.issue(&old, &OLD_NAMES);
            cluster.issue(program(), &[NEW_NAME]);
        }

        let members = OLD_NAMES.map(|name| (name, old.as_path()));
        for (name, program) in [(NEW_NAME, program())].into_iter().chain(members) {
            cluster.write_config(name, program);
            cluster.start_member(name, program, &["--key", KEY]);
        }
        know_each_other(&mut cluster.agents);
        cluster
    }

    fn issue(&self, program: &Path, names: &[&str]) {
        let mut command = Command::new(program);
        command.args(["certs", "--dirs", "--out", &self.dir.file("certs"), "--name"]).args(names);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn config_file(&self, name: &str) -> String {
        self.dir.file(&format!("{name}.toml"))
    }

    /// Lets the member's own version write its configuration file.
    fn write_config(&self, name: &str, program: &Path) {
        let keyring = self.dir.file(&format!("{name}.keyring"));
        let mut command = Command::new(program);
        command.args(["--name", name, "--bind", &any_port(), "--transport", self.transport]);
        command.args(["--label", "blue", "--key", KEY, "--keyring", &keyring, "--print-config"]);
        if self.has_certificates {
            command.args(["--tls-dir", &self.dir.file(&format!("certs/{name}"))]);
        }

        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        fs::write(self.config_file(name), output.stdout).unwrap();
    }

    /// Starts a member from its files, and joins the member that started last.
    fn start_member(&mut self, name: &'static str, program: &Path, flags: &[&str]) {
        let mut command = Command::new(program);
        command.args(["--config", &self.config_file(name), "--json"]).args(flags);
        command.env_remove("RUST_LOG");
        if let Some(seed) = self.agents.last() {
            command.args(["--join", &seed.addr]);
        }

        let mut agent = Agent::spawn(name, command);
        if !self.agents.is_empty() {
            agent.event("joined");
        }
        self.agents.push(agent);
    }

    /// Checks that every member's broadcasts, state, pings and messages reach all others.
    fn exchange(&mut self) {
        self.round += 1;
        for _ in 0..self.agents.len() {
            self.agents.rotate_left(1);
            let (sender, receivers) = self.agents.split_first_mut().unwrap();
            let text = format!("{}/{}", sender.name, self.round);
            sender.ask(&format!("broadcast all/{text}"), "broadcast");
            sender.ask(&format!("state set round {text}"), "state_set");

            for receiver in receivers {
                sender.ping(receiver.name);
                sender.ask(&format!("send {} one/{text}", receiver.name), "sent");
                for message in [format!("all/{text}"), format!("one/{text}")] {
                    receiver.wait(&message, |line| line["text"] == message.as_str());
                }
                wait_for_state(receiver, &text);
            }
        }
    }

    /// Rotates the key from one member, and checks that all members keep only the new key.
    fn rotate_from(&mut self, name: &str) {
        let members = self.agents.len() as u64;
        let index = self.index_of(name);
        let before = keys(&mut self.agents[index]);

        let rotated = self.agents[index].ask("keys rotate", "keys");
        let new = rotated["key"].as_str().unwrap();
        assert_ne!(before[0].0, new);
        for agent in &mut self.agents {
            assert_eq!(keys(agent), [(new.to_owned(), members, members)], "{}", agent.name);
        }
    }

    /// Replaces an old member with the new version, which gets the key only from the old files.
    fn upgrade(&mut self, name: &'static str) {
        let old = self.agents.remove(self.index_of(name));
        let addr = old.addr.clone();
        stop(old);
        for agent in &mut self.agents {
            agent.event_of("leave", name);
        }

        self.start_member(name, program(), &["--bind", &addr]);
        let (upgraded, others) = self.agents.split_last_mut().unwrap();
        for other in others {
            other.event_of("join", name);
            upgraded.event_of("join", other.name);
            wait_for_state(upgraded, &format!("{}/{}", other.name, self.round));
        }
    }

    /// Gives the failure detectors time to reach a wrong verdict, which `stop` would then find.
    fn wait_for_probes(&mut self) {
        let targets: Vec<_> =
            self.agents.iter_mut().map(|it| probes(it) + WATCHED_PROBES).collect();
        for (agent, target) in self.agents.iter_mut().zip(targets) {
            until(&format!("{} has probed", agent.name), || probes(agent) >= target);
        }
    }

    fn index_of(&self, name: &str) -> usize {
        self.agents.iter().position(|agent| agent.name == name).unwrap()
    }
}

/// Waits until some member's state has this value.
fn wait_for_state(agent: &mut Agent, text: &str) {
    until(&format!("{} has the state {text}", agent.name), || {
        let state = agent.ask("state get", "state_get");
        state["entries"].as_array().unwrap().iter().any(|entry| entry["text"] == text)
    });
}

fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + BOUND;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(100));
    }
}

fn probes(agent: &mut Agent) -> u64 {
    // The agent omits counters that are zero.
    agent.ask("stats", "stats")["counts"]["probes"].as_u64().unwrap_or(0)
}

/// Stops a member gracefully, and checks that it never reported a death.
fn stop(mut agent: Agent) {
    let name = agent.name;
    agent.say("quit");
    let (status, remaining) = agent.end();
    assert!(status.success(), "{name}: {status}");
    assert!(!events(&remaining).contains(&"dead"), "{name}: {remaining:#?}");
}

fn upgrade_one_by_one(mut cluster: Cluster) {
    cluster.exchange();

    for name in OLD_NAMES {
        cluster.rotate_from(NEW_NAME);
        cluster.rotate_from(name);
        cluster.wait_for_probes();
        cluster.upgrade(name);
        cluster.exchange();
    }

    cluster.rotate_from(OLD_NAMES[0]);
    for agent in cluster.agents {
        stop(agent);
    }
}

#[test]
#[ignore = "needs the agent of an earlier release"]
fn a_rolling_upgrade_over_udp_and_tcp_loses_no_member() {
    upgrade_one_by_one(Cluster::start("net", false));
}

#[test]
#[ignore = "needs the agent of an earlier release"]
fn a_rolling_upgrade_over_quic_loses_no_member() {
    upgrade_one_by_one(Cluster::start("quic", false));
}

#[test]
#[ignore = "needs the agent of an earlier release"]
fn a_rolling_upgrade_over_quic_with_certificates_loses_no_member() {
    upgrade_one_by_one(Cluster::start("quic", true));
}

#[test]
#[ignore = "needs the agent of an earlier release"]
fn a_rolling_upgrade_over_tls_loses_no_member() {
    upgrade_one_by_one(Cluster::start("tcp", true));
}
