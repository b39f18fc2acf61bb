//! Agents that use TCP alone.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, know_each_other};
use memberlist_tests::program::{Agent, TempDir, cluster_with, program};
use serde_json::Value;

use crate::hosts::{load_rules, until_answer_contains};
use crate::namespaces::Namespaces;
use crate::tls::{certs, tls_files};

/// Drops every UDP packet.
const NO_UDP: &str =
    "table ip t {\nchain i {\ntype filter hook input priority 0\nmeta l4proto udp drop\n}\n}\n";

#[test]
fn agents_over_tcp_use_certificates() {
    let dir = TempDir::new("tcp-tls");
    let out = dir.file("certs");
    certs(&out, &["a", "b"], &[]);
    let flags = |name: &str| {
        let more = ["--preset", "local", "--transport", "tcp", "--bind-name"];
        [tls_files(&out, name), more.map(str::to_owned).to_vec()].concat()
    };
    let mut agents = cluster_with(["a", "b"], flags);
    agents[0].ask("send b hello", "sent");
    agents[1].wait("the message", |line| line["event"] == "message" && line["text"] == "hello");
    agents[0].ask("tls reload", "tls");
}

/// Nobody can dial `c`. It stays a member, and messages reach it over the connections that it
/// opens.
#[test]
fn a_node_behind_nat_stays_a_member() {
    let mut agents = cluster_with(["a", "b", "c"], |name| {
        let flags = ["--preset", "local", "--transport", "tcp"];
        // Nothing listens there.
        let hidden = ["--advertise", "127.0.0.1:9"];
        let hidden = if name == "c" { &hidden[..] } else { &[] };
        [&flags[..], hidden].concat().into_iter().map(str::to_owned).collect()
    });
    // Until `c` has sent its first packet, nobody has a connection to it.
    let began = Instant::now();
    let is_answer = |line: &Value| line["event"] == "sent" || line["event"] == "error";
    loop {
        agents[0].say("send c zero");
        let answer = agents[0].wait("an answer", is_answer);
        if answer["event"] == "sent" {
            break;
        }
        assert!(began.elapsed() < BOUND, "{answer}");
        sleep(Duration::from_millis(100));
    }
    for text in ["one", "two", "three"] {
        agents[0].ask(&format!("send c {text}"), "sent");
        agents[2].wait("the message", |line| line["event"] == "message" && line["text"] == text);
        // With this preset, probes would declare it dead within this time.
        let deadline = Instant::now() + Duration::from_secs(5);
        let dead = |line: &Value| line["event"] == "dead";
        for agent in &mut agents {
            assert!(agent.wait_until(deadline, dead).is_err());
        }
    }
}

#[test]
fn a_seed_with_few_file_descriptors_closes_unused_connections() {
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -n 96 && exec "$@""#, "sh"]).arg(program());
    limited.args(["--name", "a", "--json", "--transport", "tcp", "--bind", &any_port()]);
    let (mut a, ready) = Agent::spawn_with("a", limited);
    let addr = ready["addr"].as_str().unwrap();
    let connect = |port: u16| {
        let mut peer = TcpStream::connect(addr).unwrap();
        let ip = Ipv4Addr::LOCALHOST.to_ipv6_mapped().octets();
        // The hello is followed by a ping, whose answer shows that the connection is in the pool.
        let hello = [&b"mbrlist1\x01"[..], &ip, &port.to_be_bytes(), &[0; 18], &[2], &[0; 16]];
        peer.write_all(&hello.concat()).unwrap();
        peer.set_read_timeout(Some(BOUND)).unwrap();
        peer.read_exact(&mut [0; 19]).unwrap();
        peer
    };
    let _peers: Vec<_> = (1..=120).map(connect).collect();
    let _b = Agent::start("b", &["--transport", "tcp", "--join", addr]);
    a.event_of("join", "b");
}

/// A cluster over TCP works. A cluster over UDP and TCP is told what to do.
#[test]
#[ignore = "needs root, to make network namespaces, and nft"]
fn a_cluster_forms_where_udp_is_blocked() {
    let hosts = Namespaces::new(1);
    load_rules(&hosts, 0, NO_UDP);
    let lan = ["--preset", "lan", "--transport", "tcp"];
    let start = |name, addr: &str, more: &[&str]| {
        hosts.start(0, name, &[&lan[..], &["--bind", addr], more].concat())
    };
    let a = start("a", "127.0.0.1:7946", &[]);
    let join = ["--join", "127.0.0.1:7946"];
    let [b, c] = [("b", "127.0.0.2:7946"), ("c", "127.0.0.3:7946")].map(|(name, addr)| {
        let mut agent = start(name, addr, &join);
        agent.event("joined");
        agent
    });
    let mut all: [Agent; 3] = [a, b, c];
    know_each_other(&mut all);
    all[0].ask("broadcast hello", "broadcast");
    for agent in &mut all[1..] {
        agent.wait("the broadcast", |line| line["event"] == "message" && line["text"] == "hello");
    }
    let killed = Instant::now();
    all[2].signal("KILL");
    all[0].event_of("dead", "c");
    assert!(killed.elapsed() < Duration::from_secs(60), "{:?}", killed.elapsed());

    let _d = hosts.start(0, "d", &["--bind", "127.0.0.4:7946"]);
    let mut e = hosts.start(0, "e", &["--bind", "127.0.0.5:7946", "--join", "127.0.0.4:7946"]);
    until_answer_contains(&mut e, "explain d", "--transport tcp");
}
