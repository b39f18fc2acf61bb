//! What QUIC agents report on networks that don't suit them. The hosts are network namespaces,
//! which need root.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use memberlist_tests::process::BOUND;
use memberlist_tests::program::{Agent, TempDir};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;

use crate::hosts::{load_rules, two_hosts, until_answer_contains};
use crate::namespaces::Namespaces;
use crate::tls::{certs, quic};

const NAMES: [&str; 2] = ["a", "b"];
const ADDRS: [&str; 2] = ["10.99.0.1:7946", "10.99.0.2:7946"];
const SMALL_MTU: &str = "too small for QUIC";

struct Link {
    hosts: Namespaces,
    dir: TempDir,
}

impl Link {
    fn with_mtu(mtu: &str) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let dir = TempDir::new(&format!("quic-paths-{}", NEXT.fetch_add(1, Ordering::Relaxed)));
        let link = Self { hosts: two_hosts(), dir };
        link.hosts.ip(1, &["addr", "add", "10.99.0.2/24", "dev", "v0"]);
        link.set_mtu(mtu);
        certs(&link.dir.file("certs"), &NAMES, &[]);
        link
    }

    fn set_mtu(&self, mtu: &str) {
        self.hosts.ip(1, &["link", "set", "v0", "mtu", mtu]);
    }

    fn start(&self, host: usize, more: &[&str]) -> Agent {
        let flags = quic(&self.dir.file("certs"), NAMES[host], &["--bind", ADDRS[host]]);
        let flags: Vec<_> = flags.iter().map(String::as_str).chain(more.iter().copied()).collect();
        self.hosts.start(host, NAMES[host], &flags)
    }

    fn joined(&self) -> [Agent; 2] {
        let [a, mut b] = [self.start(0, &[]), self.start(1, &["--join", ADDRS[0]])];
        b.event_of("join", "a");
        [a, b]
    }
}

fn join_error(agent: &mut Agent, seed: &str) -> String {
    agent.ask(&format!("join {seed}"), "error")["error"].to_string()
}

fn send_errors(agent: &mut Agent) -> u64 {
    // The agent omits counts of zero.
    agent.ask("stats", "stats")["counts"]["send_errors"].as_u64().unwrap_or(0)
}

/// Waits for a log line that contains `text`, and returns it.
fn logged(agent: &Agent, text: &str) -> String {
    let deadline = Instant::now() + BOUND;
    let log = agent.log.as_ref().unwrap();
    let next = || log.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
    std::iter::from_fn(next).find(|line| line.contains(text)).expect(text)
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn a_missing_route_is_reported_but_an_oversized_mtu_probe_is_not() {
    let link = Link::with_mtu("1280");
    let [_a, mut b] = link.joined();
    let error = join_error(&mut b, "10.98.0.1:7946");
    assert!(error.contains("Network is unreachable"), "{error}");
    b.ping("a");
    assert_eq!(send_errors(&mut b), 0);

    link.hosts.ip(1, &["route", "del", "10.99.0.0/24"]);
    logged(&b, "could not send a packet to 10.99.0.1:7946: Network is unreachable");
    assert!(send_errors(&mut b) > 0);
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn a_join_reports_a_small_mtu() {
    let link = Link::with_mtu("1200");
    let [_a, mut b] = [0, 1].map(|host| link.start(host, &[]));
    let error = join_error(&mut b, ADDRS[0]);
    assert!(error.contains(SMALL_MTU) && error.contains("TCP"), "{error}");
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn a_member_reports_an_mtu_that_has_become_too_small() {
    let link = Link::with_mtu("1500");
    let [_a, mut b] = link.joined();
    link.set_mtu("1200");
    let large = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 50_000);
    b.say(&format!("send a {large}"));

    logged(&b, SMALL_MTU);
    until_answer_contains(&mut b, "health", SMALL_MTU);
    assert_eq!(b.ask("health", "health")["healthy"], false);
}

#[test]
#[ignore = "needs root, to make network namespaces, and nft"]
fn a_path_that_drops_ecn_marks_works() {
    let link = Link::with_mtu("1500");
    let rule = "type filter hook input priority 0\nip ecn != not-ect drop";
    for host in [0, 1] {
        load_rules(&link.hosts, host, &format!("table ip t {{\nchain i {{\n{rule}\n}}\n}}\n"));
    }
    let [_a, mut b] = link.joined();
    b.ask("send a hello", "sent");
}

#[test]
#[ignore = "needs root, to make network namespaces"]
fn unreachable_advertised_addresses_are_reported() {
    let link = Link::with_mtu("1280");
    let _a = link.start(0, &["--advertise", "10.99.0.101:7946"]);
    let mut b = link.start(1, &["--advertise", "10.99.0.102:7946", "--join", ADDRS[0]]);

    let cause = "doesn't respond at its advertised address 10.99.0.101:7946";
    until_answer_contains(&mut b, "health", cause);
    logged(&b, cause);
}

#[test]
#[ignore = "needs root, to make network namespaces, and nft"]
fn a_load_balancer_as_the_seed_gets_advice_that_fits_quic() {
    let link = Link::with_mtu("1500");
    let rule = "type nat hook output priority -100\nip daddr 10.99.0.10 dnat to 10.99.0.1";
    load_rules(&link.hosts, 1, &format!("table ip t {{\nchain o {{\n{rule}\n}}\n}}\n"));
    let _a = link.start(0, &[]);
    let b = link.start(1, &["--join", "10.99.0.10:7946"]);

    let advice = logged(&b, "from=10.99.0.10:7946");
    assert!(advice.contains("load balancer") && !advice.contains("verify_ack_source"), "{advice}");
}
