//! The commands of the manual's page "A key was stolen", beside a thief who is a member.

use std::fs;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::BOUND;
use memberlist_tests::program::{Agent, TempDir, program};
use serde_json::{Value, json};

use crate::keys::{fingerprint, keygen};

const PAGE: &str = include_str!("../../../memberlist/src/guide/stolen_key.md");

/// Returns the scripts of the section with this heading.
fn scripts<const N: usize>(heading: &str) -> [&'static str; N] {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("```sh").skip(1);
    let scripts: Vec<_> = blocks.map(|block| block.split("```").next().unwrap().trim()).collect();
    scripts.try_into().unwrap()
}

/// An agent with a directory of its own, which also has its control socket.
struct Host {
    agent: Agent,
    dir: TempDir,
}

impl Host {
    /// Starts an agent whose file `cluster.key` has this key.
    fn start(name: &'static str, test: &str, key: &str, flags: &[&str]) -> Self {
        let dir = TempDir::new(&format!("{test}-{name}"));
        let content =
            if flags.contains(&"--keyring") { json!([key]).to_string() } else { key.into() };
        fs::write(dir.file("cluster.key"), content).unwrap();
        fs::create_dir(dir.file("bin")).unwrap();
        std::os::unix::fs::symlink(program(), dir.file("bin/memberlist-agent")).unwrap();

        let mut command = Command::new(program());
        command.args(["--name", name, "--bind", &any_port(), "--preset", "local", "--json"]);
        command.args(flags).current_dir(dir.file("")).env("XDG_RUNTIME_DIR", dir.file(""));
        Self { agent: Agent::spawn(name, command), dir }
    }

    fn run(&self, script: &str) -> Output {
        let path = format!("{}:{}", self.dir.file("bin"), std::env::var("PATH").unwrap());
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.dir.file(""));
        shell.env("PATH", path).env("XDG_RUNTIME_DIR", self.dir.file("")).output().unwrap()
    }

    /// Repeats a command until its JSON output fits, and returns that output.
    fn wait_for(&self, command: &str, fits: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + BOUND;
        loop {
            let output = self.run(&format!("memberlist-agent {command} --json"));
            let answer = serde_json::from_slice(&output.stdout).unwrap_or_default();
            if fits(&answer) {
                return answer;
            }
            assert!(Instant::now() < deadline, "{command}: {output:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn wait_for_members(&self, count: usize) {
        self.wait_for("members", |answer| answer["members"].as_array().unwrap().len() == count);
    }

    fn primary_key(&self) -> Value {
        self.wait_for("info", Value::is_object)["key"].take()
    }
}

/// Two trusted hosts and a thief, which have started with the same key.
struct Cluster {
    trusted: [Host; 2],
    thief: Host,
}

impl Cluster {
    fn start(test: &str, key: &str, flags: &[&str]) -> Self {
        let a = Host::start("a", test, key, flags);
        let joining = [flags, &["--join", &a.agent.addr]].concat();
        let b = Host::start("b", test, key, &joining);
        let thief = Host::start("thief", test, key, &joining);
        for host in [&a, &b, &thief] {
            host.wait_for_members(3);
        }
        Self { trusted: [a, b], thief }
    }

    /// Runs a script on the hosts that its first line names.
    fn run(&self, script: &str) {
        let hosts = if script.starts_with("# On each host") { 2 } else { 1 };
        for host in &self.trusted[..hosts] {
            let output = host.run(script);
            assert!(output.status.success(), "{script}: {output:?}");
        }
    }

    /// Runs the script that ends the thief's access. Only the thief may fail to take the step.
    fn exclude(&self, script: &str) {
        let output = self.trusted[0].run(&format!("{script} --json"));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let failed: Vec<_> = report["failures"].as_object().unwrap().keys().collect();
        assert!(report["done"] == 2 && failed.iter().all(|name| *name == "thief"), "{report}");
        assert_eq!(output.status.success(), failed.is_empty());
    }

    /// Runs the script that creates `new.key`, copies that file, and returns its key.
    fn create_key(&self, script: &str) -> String {
        self.run(script);
        let [from, to] = self.trusted.each_ref().map(|host| host.dir.file("new.key"));
        fs::copy(&from, to).unwrap();
        fs::read_to_string(from).unwrap().trim().to_owned()
    }

    /// Checks that the trusted hosts still communicate, and that the thief cannot join them again.
    fn assert_thief_is_out(&mut self) {
        let [a, b] = &mut self.trusted;
        a.wait_for_members(2);
        b.wait_for_members(2);
        a.agent.ping("b");
        assert_eq!(a.primary_key(), b.primary_key());

        let key = a.primary_key();
        let thiefs_keys = self.thief.wait_for("keys list", Value::is_object).to_string();
        assert!(!thiefs_keys.contains(key.as_str().unwrap()), "{thiefs_keys}");
        let joined = self.thief.run(&format!("memberlist-agent join {}", a.agent.addr));
        assert!(!joined.status.success(), "{joined:?}");
    }
}

/// Returns the members that lack a join key, by the output of `keys list`.
fn lacking_join_key<'a>(listed: &'a Value, key: &str) -> Option<&'a Value> {
    let rows = listed["join_keys"].as_array()?;
    Some(&rows.iter().find(|row| row["fingerprint"] == fingerprint(key))?["missing_at"])
}

#[test]
#[ignore = "slow"]
fn the_steps_for_a_stolen_join_key_exclude_the_thief() {
    let [create, add, reorder, drop_old, activate, rotate] = scripts("With a join key");
    for transport in ["net", "quic"] {
        let old = keygen(&[]);
        let flags = ["--transport", transport, "--join-key-file", "cluster.key"];
        let mut cluster = Cluster::start("stolen-join-key", &old, &flags);
        let a = &cluster.trusted[0];
        cluster.run(rotate);

        let new = cluster.create_key(create);
        cluster.run(add);
        a.wait_for("keys list", |listed| lacking_join_key(listed, &new) == Some(&json!(["thief"])));
        cluster.run(reorder);
        cluster.run(drop_old);
        a.wait_for("keys list", |listed| {
            lacking_join_key(listed, &old) == Some(&json!(["a", "b"]))
        });

        cluster.exclude(activate);
        a.wait_for_members(2);
        cluster.run(rotate);
        cluster.assert_thief_is_out();
    }
}

#[test]
#[ignore = "slow"]
fn the_last_two_steps_exclude_a_thief_of_the_traffic_key() {
    let [.., activate, rotate] = scripts::<6>("With a join key");
    let test = "stolen-traffic-key";
    let join_key = keygen(&[]);
    let stolen = keygen(&[]);
    let flags = ["--join-key-file", "cluster.key"];
    let a = Host::start("a", test, &join_key, &flags);
    let seed = ["--join", &a.agent.addr];
    let b = Host::start("b", test, &join_key, &[flags, seed].concat());
    a.wait_for_members(2);
    assert!(a.run(&format!("memberlist-agent keys rotate {stolen}")).status.success());
    let thief = Host::start("thief", test, &stolen, &[["--keyring", "cluster.key"], seed].concat());
    a.wait_for_members(3);

    let mut cluster = Cluster { trusted: [a, b], thief };
    cluster.run("cp cluster.key new.key");
    cluster.exclude(activate);
    cluster.trusted[0].wait_for_members(2);
    cluster.run(rotate);
    cluster.assert_thief_is_out();
}

#[test]
#[ignore = "slow"]
fn the_steps_for_keyring_files_exclude_the_thief() {
    let [create, install, activate, remove] = scripts("With keyring files");
    for (transport, has_secret_store) in [("net", false), ("quic", false), ("net", true)] {
        let old = keygen(&[]);
        let flags = ["--transport", transport, "--keyring", "cluster.key", "--rotate-every", "30d"];
        let mut cluster = Cluster::start("stolen-keyring", &old, &flags);

        let new = cluster.create_key(create);
        let edit_secret = |keys: Value| {
            if has_secret_store {
                cluster.run(&format!("# On each host\necho '{keys}' > next\nmv next cluster.key"));
            }
        };
        edit_secret(json!([old, new]));
        cluster.run(install);
        edit_secret(json!([new, old]));
        cluster.run(activate);
        edit_secret(json!([new]));
        cluster.exclude(&remove.replace("OLD", &fingerprint(&old)));

        cluster.assert_thief_is_out();
        for host in &cluster.trusted {
            let stored = fs::read_to_string(host.dir.file("cluster.key")).unwrap();
            assert!(stored.contains(&new) && !stored.contains(&old));
        }
    }
}

#[test]
fn an_exclusion_that_misses_a_member_acts_but_fails() {
    let [.., activate, rotate] = scripts::<6>("With a join key");
    let join_key = keygen(&[]);
    let cluster = Cluster::start("absent", &join_key, &["--join-key-file", "cluster.key"]);
    let [a, b] = &cluster.trusted;
    cluster.run(rotate);
    cluster.run("cp cluster.key new.key");
    assert!(a.run(activate).status.success());

    cluster.run(rotate);
    b.agent.signal("TERM");
    a.wait_for_members(2);
    let output = a.run(&format!("{activate} --json"));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &report["missed_exclusion"]), (Some(1), &json!(["b"])));
    assert_eq!(a.primary_key(), fingerprint(&join_key));
}
