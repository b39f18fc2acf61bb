//! Agents on hosts with container bridges, without a network at first, with changing addresses, and
//! behind a port mapping.
//!
//! The hosts are network namespaces, which need root.

use std::io::Write;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use memberlist_tests::process::BOUND;
use memberlist_tests::program::{Agent, KEY, TempDir, program};
use serde_json::Value;

use crate::namespaces::Namespaces;
use crate::tls::{certs, quic};

const ANY: &str = "0.0.0.0:7946";

/// Two hosts in one network, the second without an address.
pub(crate) fn two_hosts() -> Namespaces {
    let hosts = Namespaces::new(2);
    hosts.link((0, "v0"), (1, "v0"));
    hosts.ip(0, &["link", "set", "v0", "up"]);
    hosts.ip(1, &["link", "set", "v0", "up"]);
    hosts.ip(0, &["addr", "add", "10.99.0.1/24", "dev", "v0"]);
    hosts
}

/// Returns the advertised address of an agent that has no other members.
fn advertised(agent: &mut Agent) -> String {
    let members = agent.ask("members", "members");
    members["members"][0]["addr"].as_str().unwrap().to_owned()
}

/// Waits until an agent lists a live member at this address.
fn lists(agent: &mut Agent, name: &str, addr: &str) {
    loop {
        let members = agent.ask("members", "members");
        let is_there = |member: &Value| {
            member["name"] == name && member["addr"] == addr && member["state"] == "alive"
        };
        if members["members"].as_array().unwrap().iter().any(is_there) {
            return;
        }
        // Each change of the members has an event.
        let events = ["join", "update", "leave", "dead", "alive"];
        agent.wait("a change", |line| events.iter().any(|event| line["event"] == *event));
    }
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn a_container_bridge_is_not_advertised() {
    let hosts = Namespaces::new(2);
    hosts.link((0, "v0"), (1, "v0"));
    hosts.ip(1, &["link", "set", "v0", "up"]);
    hosts.ip(0, &["link", "add", "docker0", "type", "bridge"]);
    for (addr, interface) in [("172.17.0.1/16", "docker0"), ("198.51.100.7/24", "v0")] {
        hosts.ip(0, &["addr", "add", addr, "dev", interface]);
        hosts.ip(0, &["link", "set", interface, "up"]);
    }
    let mut a = hosts.start(0, "a", &["--bind", ANY]);
    assert_eq!(advertised(&mut a), "198.51.100.7:7946");
    // An attached container gives the bridge a carrier.
    hosts.link((0, "veth1"), (1, "eth0"));
    hosts.ip(0, &["link", "set", "veth1", "master", "docker0", "up"]);
    hosts.ip(1, &["link", "set", "eth0", "up"]);
    drop(a);
    let mut a = hosts.start(0, "a", &["--bind", ANY]);
    assert_eq!(advertised(&mut a), "198.51.100.7:7946");
}

/// The second host gets its first address after its agent has started, and another one later.
fn follows_addresses(hosts: &Namespaces, flags: impl Fn(&str) -> Vec<String>) {
    let start = |host, name, more: &[&str]| {
        let flags = flags(name);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        hosts.start(host, name, &[&flags[..], &["--bind", ANY], more].concat())
    };
    let mut a = start(0, "a", &[]);
    let mut b = start(1, "b", &["--join", "10.99.0.1:7946"]);
    assert_eq!(advertised(&mut b), "127.0.0.1:7946");
    hosts.ip(1, &["addr", "add", "10.99.0.2/24", "dev", "v0"]);
    lists(&mut a, "b", "10.99.0.2:7946");
    lists(&mut b, "a", "10.99.0.1:7946");
    hosts.ip(1, &["addr", "del", "10.99.0.2/24", "dev", "v0"]);
    hosts.ip(1, &["addr", "add", "10.99.0.3/24", "dev", "v0"]);
    lists(&mut a, "b", "10.99.0.3:7946");
    lists(&mut b, "a", "10.99.0.1:7946");
    b.ask("send a hello", "sent");
    for agent in [&mut a, &mut b] {
        let death = agent.wait_until(Instant::now(), |line| line["event"] == "dead");
        assert!(death.is_err(), "{death:?}");
    }
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn an_agent_follows_the_address_of_its_host() {
    let hosts = two_hosts();
    follows_addresses(&hosts, |_| Vec::new());
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn an_agent_over_quic_follows_the_address_of_its_host() {
    let hosts = two_hosts();
    let dir = TempDir::new("moving");
    let out = dir.file("made");
    certs(&out, &["a", "b"], &[]);
    follows_addresses(&hosts, |name| quic(&out, name, &[]));
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn an_agent_over_tcp_follows_the_address_of_its_host() {
    follows_addresses(&two_hosts(), |_| ["--transport", "tcp"].map(str::to_owned).to_vec());
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn an_agent_keeps_an_address_that_members_reach_when_a_tunnel_appears() {
    let hosts = Namespaces::new(2);
    hosts.link((0, "v0"), (1, "v0"));
    for (host, addr) in [(0, "198.51.100.1/24"), (1, "198.51.100.2/24")] {
        hosts.ip(host, &["link", "set", "v0", "up"]);
        hosts.ip(host, &["addr", "add", addr, "dev", "v0"]);
    }
    let mut a = hosts.start(0, "a", &["--bind", "198.51.100.1:7946"]);
    let mut b = hosts.start(1, "b", &["--bind", ANY, "--join", "198.51.100.1:7946"]);
    lists(&mut a, "b", "198.51.100.2:7946");
    hosts.ip(1, &["addr", "add", "10.8.0.6/24", "dev", "v0"]);
    // A join checks the address first.
    b.ask("join 198.51.100.1:7946", "joined");
    lists(&mut b, "b", "198.51.100.2:7946");
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn packets_leave_from_the_advertised_address() {
    for any in [ANY, "[::]:7946"] {
        let hosts = two_hosts();
        for addr in ["10.99.0.2/24", "10.99.0.22/24"] {
            hosts.ip(1, &["addr", "add", addr, "dev", "v0"]);
        }
        let mut a = hosts.start(0, "a", &["--bind", ANY]);
        let flags = ["--bind", any, "--advertise", "10.99.0.22:7946", "--join", "10.99.0.1:7946"];
        let _b = hosts.start(1, "b", &flags);
        lists(&mut a, "b", "10.99.0.22:7946");
        until_answer_contains(&mut a, "explain b", "answered after");
    }
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn a_lost_address_is_reported() {
    let hosts = two_hosts();
    let mut a = hosts.start(0, "a", &["--bind", "10.99.0.1:7946"]);
    hosts.ip(0, &["addr", "del", "10.99.0.1/24", "dev", "v0"]);
    until_answer_contains(&mut a, "health", "no longer has the address 10.99.0.1:7946");
}

/// Repeats a command until its answer contains this text. Before a member is known, the answer is
/// an error.
pub(crate) fn until_answer_contains(agent: &mut Agent, question: &str, text: &str) {
    let event = question.split(' ').next().unwrap();
    let deadline = Instant::now() + BOUND;
    loop {
        agent.say(question);
        let answer =
            agent.wait("an answer", |line| line["event"] == event || line["event"] == "error");
        if answer["text"].to_string().contains(text) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{}: the answer to {question:?} does not contain {text:?}: {answer}",
            agent.name
        );
        sleep(Duration::from_millis(100));
    }
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn addresses_that_cannot_work_are_reported() {
    let hosts = two_hosts();
    hosts.ip(1, &["addr", "add", "10.99.0.2/24", "dev", "v0"]);
    let mut a = hosts.start(0, "a", &["--bind", ANY]);
    let join = ["--bind", ANY, "--join", "10.99.0.1:7946", "--advertise"];
    let b = hosts.start(1, "b", &[&join[..], &["10.99.0.1:7946"]].concat());
    until_answer_contains(
        &mut a,
        "health",
        "b advertises 10.99.0.1:7946, which is the address of this node",
    );
    until_answer_contains(&mut a, "explain b", "b is not a member");
    drop(b);
    let mut c = hosts.start(1, "c", &[&join[..], &["127.0.0.1:7946"]].concat());
    until_answer_contains(&mut a, "explain c", "c advertises the loopback address 127.0.0.1:7946");
    until_answer_contains(
        &mut c,
        "health",
        "this node advertises the loopback address 127.0.0.1:7946",
    );
}

/// Returns two hosts with a router between them, which maps one of its ports to the second host.
/// The router replaces the source address of the second host. With `hides_senders`, it also
/// replaces that of the first host.
fn behind_a_mapping(port: u16, hides_senders: bool) -> Namespaces {
    let hosts = Namespaces::new(3);
    for (host, interface, addr) in [(0, "va", "10.99.1.1/24"), (1, "vb", "10.99.2.1/24")] {
        hosts.link((host, "v0"), (2, interface));
        hosts.ip(host, &["addr", "add", addr, "dev", "v0"]);
        let router = addr.replace(".1/24", ".254/24");
        hosts.ip(2, &["addr", "add", &router, "dev", interface]);
        hosts.ip(host, &["link", "set", "v0", "up"]);
        hosts.ip(2, &["link", "set", interface, "up"]);
    }
    hosts.ip(1, &["route", "add", "default", "via", "10.99.2.254"]);
    let forward = hosts.command(2, "sysctl").args(["-qw", "net.ipv4.ip_forward=1"]).status();
    assert!(forward.unwrap().success());
    let hide = if hides_senders { "oifname vb masquerade" } else { "" };
    let rules = format!(
        "table ip nat {{\n\
         chain in {{\n type nat hook prerouting priority -100\n\
         iifname va udp dport {port} dnat to 10.99.2.1:7946\n\
         iifname va tcp dport {port} dnat to 10.99.2.1:7946\n}}\n\
         chain out {{\n type nat hook postrouting priority 100\n oifname va masquerade\n {hide}\n}}\n}}\n"
    );
    load_rules(&hosts, 2, &rules);
    hosts
}

/// Loads firewall rules on a host.
pub(crate) fn load_rules(hosts: &Namespaces, host: usize, rules: &str) {
    let mut nft = hosts.command(host, "nft");
    let mut nft = nft.args(["-f", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    nft.stdin.take().unwrap().write_all(rules.as_bytes()).expect("nft must be installed");
    assert!(nft.wait().unwrap().success(), "nft is missing, or rejected the rules");
}

#[test]
#[ignore = "needs root, to make network namespaces, and nft"]
fn a_port_mapping_is_named_as_the_cause() {
    let join = ["--bind", ANY, "--join", "10.99.1.1:7946"];
    {
        let hosts = behind_a_mapping(7946, false);
        let mut a = hosts.start(0, "a", &["--bind", ANY]);
        let _b = hosts.start(1, "b", &join);
        until_answer_contains(&mut a, "explain b", "its packets come from 10.99.1.254:7946");
    }
    {
        let hosts = behind_a_mapping(17_946, true);
        let mut a = hosts.start(0, "a", &["--bind", ANY]);
        let advertise = ["--advertise", "10.99.1.254:17946"];
        let mut b = hosts.start(1, "b", &[&join[..], &advertise].concat());
        until_answer_contains(
            &mut a,
            "explain b",
            "its answers come from port 7946 instead of 17946",
        );
        until_answer_contains(&mut b, "explain a", "a port mapping that rewrites source addresses");
    }
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn a_duplicate_or_deprecated_ipv6_address_is_not_advertised() {
    // The first address is tentative until the system has found its other owner.
    for unusable in [&["fd00::1/64"][..], &["fd00::2/64", "nodad", "preferred_lft", "0"]] {
        let hosts = two_hosts();
        hosts.ip(0, &["addr", "add", "dev", "v0", "fd00::1/64", "nodad"]);
        hosts.ip(1, &["addr", "add", "dev", "v0", "2001:db8::2/64", "nodad"]);
        hosts.ip(1, &[&["addr", "add", "dev", "v0"], unusable].concat());

        let mut agent = hosts.start(1, "a", &["--bind", "[::]:7946"]);
        lists(&mut agent, "a", "[2001:db8::2]:7946");
    }
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn a_tentative_ipv6_address_is_advertised_unless_an_equal_one_is_ready() {
    for (other, expected) in [
        (&["fe80::2/64"][..], "[fd00::2]:7946"),
        (&["198.51.100.2/32"], "[fd00::2]:7946"),
        (&["fd00::3/64", "nodad"], "[fd00::3]:7946"),
    ] {
        let hosts = two_hosts();
        // The check for duplicates outlasts the test.
        let setting = "net.ipv6.conf.v0.dad_transmits=200";
        assert!(hosts.command(1, "sysctl").args(["-qw", setting]).status().unwrap().success());
        hosts.ip(1, &[&["addr", "add", "dev", "v0"], other].concat());
        hosts.ip(1, &["addr", "add", "dev", "v0", "fd00::2/64"]);

        let mut agent = hosts.start(1, "a", &["--bind", "[::]:7946"]);
        lists(&mut agent, "a", expected);
    }
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn hosts_with_two_networks_advertise_their_address_in_the_given_one() {
    let dir = TempDir::new("two-networks");
    let file = dir.file("b.toml");
    std::fs::write(&file, "transport.advertise_addr = '10.99.0.0/24'").unwrap();
    for transport in ["net", "tcp", "quic"] {
        let hosts = Namespaces::new(2);
        hosts.link((0, "v0"), (1, "v0"));
        for host in [0, 1] {
            hosts.ip(host, &["link", "set", "v0", "up"]);
            // The first address is the default choice, and both hosts have it.
            hosts.ip(host, &["addr", "add", "172.18.0.3/16", "dev", "v0"]);
            hosts.ip(host, &["addr", "add", &format!("10.99.0.{}/24", host + 1), "dev", "v0"]);
        }
        let start = |host, name, more: &[&str]| {
            let flags = ["--bind", ANY, "--transport", transport, "--key", KEY];
            hosts.start(host, name, &[&flags, more].concat())
        };
        let mut a = start(0, "a", &["--advertise", "10.99.0.0/24"]);
        let mut b = start(1, "b", &["--config", &file, "--join", "10.99.0.1"]);
        lists(&mut a, "b", "10.99.0.2:7946");
        lists(&mut b, "a", "10.99.0.1:7946");

        hosts.ip(1, &["addr", "del", "10.99.0.2/24", "dev", "v0"]);
        until_answer_contains(&mut b, "health", "no longer has the address 10.99.0.2:7946");
        hosts.ip(1, &["addr", "add", "10.99.0.3/24", "dev", "v0"]);
        lists(&mut a, "b", "10.99.0.3:7946");
    }
}

#[test]
fn a_network_is_printed_as_given_and_fails_the_start_of_a_host_outside_it() {
    let run = |more: &[&str]| {
        let flags = ["--name=a", "--bind=0.0.0.0:0", "--insecure", "--advertise=203.0.113.0/24"];
        Command::new(program()).args(flags).args(more).output().unwrap()
    };
    let printed = String::from_utf8(run(&["--print-config"]).stdout).unwrap();
    assert!(printed.contains("advertise = \"203.0.113.0/24\""), "{printed}");

    let started = run(&[]);
    let error = String::from_utf8(started.stderr).unwrap();
    assert!(!started.status.success());
    assert!(
        error.contains("no address in 203.0.113.0/24") && error.contains("127.0.0.1"),
        "{error}"
    );
}
