//! Agents that name their zones, and clusters of three zones on separate hosts.

use std::collections::BTreeMap;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::Process;
use memberlist_tests::program::{Agent, KEY, cluster_with, run_to_end};

use crate::namespaces::Namespaces;

#[test]
fn agents_show_their_zones() {
    let mut agents = cluster_with(["a", "b"], |name| {
        ["--preset", "local", "--zone", if name == "a" { "eu-1" } else { "eu-2" }]
            .map(str::to_owned)
            .to_vec()
    });
    let answer = agents[0].ask("members", "members");
    let zones: Vec<_> = answer["members"].as_array().unwrap().iter().map(|m| &m["zone"]).collect();
    assert_eq!(zones, ["eu-1", "eu-2"]);
    assert_eq!(agents[1].ask("info", "info")["zone"], "eu-2");
    let mut alone = Agent::start("c", &["--preset", "local"]);
    assert!(alone.ask("members", "members")["members"][0].get("zone").is_none());
}

#[test]
fn an_invalid_zone_is_rejected() {
    let zone = "z".repeat(33);
    let end = run_to_end(&["--name", "a", "--bind", &any_port(), "--zone", &zone]);
    let error = String::from_utf8(end.stderr).unwrap();
    assert_eq!(end.status.code(), Some(2));
    assert!(error.contains("--zone") && error.contains("at most 32 bytes"), "{error}");
}

/// The number of hosts. Each has 33 members.
const HOSTS: usize = 3;
/// The time in which whole states are exchanged for the first time after a join.
const SETTLING: Duration = Duration::from_secs(10);
const LOAD_MS: u64 = 15_000;

/// Three hosts that are connected by a switch, with a part of one cluster each.
struct Cluster {
    namespaces: Namespaces,
    hosts: Vec<Process>,
}

impl Cluster {
    fn start(has_zones: bool, key: &str) -> Self {
        let namespaces = Namespaces::new(HOSTS + 1);
        namespaces.ip(HOSTS, &["link", "add", "br0", "type", "bridge"]);
        namespaces.ip(HOSTS, &["link", "set", "br0", "up"]);
        let (names, interfaces) = (["h0", "h1", "h2"], ["p0", "p1", "p2"]);
        let mut hosts = Vec::new();
        for (at, (name, port)) in names.into_iter().zip(interfaces).enumerate() {
            namespaces.link((at, "v0"), (HOSTS, port));
            namespaces.ip(HOSTS, &["link", "set", port, "master", "br0", "up"]);
            let ip = format!("10.99.0.{}", at + 1);
            namespaces.ip(at, &["addr", "add", &format!("{ip}/24"), "dev", "v0"]);
            namespaces.ip(at, &["link", "set", "v0", "up"]);
            let zone = if has_zones { format!("zone-{at}") } else { String::new() };
            let seed = hosts.first().map_or("", |first: &Process| first.addr.as_str());
            let mut command = namespaces.command(at, env!("CARGO_BIN_EXE_zone-host"));
            command.args([name, &ip, &zone, key, seed]);
            hosts.push(Process::spawn(name, command));
        }
        for host in &mut hosts {
            host.ask(&format!("wait {}", 33 * HOSTS), "complete");
        }
        Self { namespaces, hosts }
    }

    /// Returns the bytes that the hosts have sent to each other.
    fn bytes(&self) -> u64 {
        let sent = |host| {
            let mut command: Command = self.namespaces.command(host, "cat");
            let output = command.arg("/sys/class/net/v0/statistics/tx_bytes").output().unwrap();
            String::from_utf8(output.stdout).unwrap().trim().parse::<u64>().unwrap()
        };
        (0..HOSTS).map(sent).sum()
    }

    /// Returns the bytes that a node sends to other hosts in a second while there are two updates a
    /// second, and the median time in milliseconds until all nodes have an update.
    fn measure(&mut self) -> (f64, f64) {
        let before = self.bytes();
        for host in &mut self.hosts {
            host.say(&format!("load {LOAD_MS}"));
        }
        let mut updates: BTreeMap<u64, (u64, f64)> = BTreeMap::new();
        for host in &mut self.hosts {
            for row in host.event("delays")["of"].as_array().unwrap() {
                let known = updates.entry(row[0].as_u64().unwrap()).or_default();
                *known =
                    (known.0 + row[1].as_u64().unwrap(), known.1.max(row[2].as_f64().unwrap()));
            }
        }
        let sent = (self.bytes() - before) as f64;
        assert!(updates.len() >= 25, "{} updates", updates.len());
        let everybody = 33 * HOSTS as u64 - 1;
        assert!(updates.values().all(|(count, _)| *count == everybody), "{updates:?}");
        let mut times: Vec<f64> = updates.into_values().map(|(_, ms)| ms).collect();
        times.sort_by(f64::total_cmp);
        (sent / (LOAD_MS as f64 / 1000.0 + 2.0) / (33 * HOSTS) as f64, times[times.len() / 2])
    }
}

/// The bytes are those on the wire. All four clusters run at the same time.
#[test]
#[ignore = "needs root, to make network namespaces"]
#[allow(clippy::print_stdout, reason = "the figures are in the manual")]
fn zones_exchange_few_bytes() {
    let cases = [(false, ""), (true, ""), (false, KEY), (true, KEY)];
    let mut clusters = cases.map(|(has_zones, key)| Cluster::start(has_zones, key));
    sleep(SETTLING);
    let measured: Vec<(f64, f64)> = std::thread::scope(|scope| {
        let running: Vec<_> =
            clusters.iter_mut().map(|cluster| scope.spawn(|| cluster.measure())).collect();
        running.into_iter().map(|running| running.join().unwrap()).collect()
    });
    for (at, name) in [(0, "plain"), (2, "encrypted")] {
        let [(before, slow), (after, fast)] = [measured[at], measured[at + 1]];
        println!(
            "{name}: {before:.0} bytes/s, {slow:.1} ms; with zones {after:.0} bytes/s, {fast:.1} ms"
        );
        assert!(after * 8.0 < before, "{name}: {before} and {after} bytes");
    }
}
