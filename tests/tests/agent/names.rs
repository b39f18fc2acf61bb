//! How an agent uses `/etc/hosts` and `/etc/resolv.conf`.
//!
//! Replacing these files for one process takes root and a mount namespace, so these tests only run
//! with `-- --ignored`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddrV4, UdpSocket};
use std::process::Command;
use std::sync::mpsc;
use std::thread;

use hickory_proto::op::Message;
use hickory_proto::rr::rdata::{A, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use memberlist_tests::cluster::any_port;
use memberlist_tests::process::BOUND;
use memberlist_tests::program::{Agent, TempDir, program};

use crate::namespaces::Namespaces;

/// Starts a seed, and returns its address record and its port.
fn start_seed() -> (Agent, A, u16) {
    let seed = Agent::start("seed", &["--preset", "local"]);
    let addr: SocketAddrV4 = seed.addr.parse().unwrap();
    (seed, A(*addr.ip()), addr.port())
}

/// Responds to queries until the test process exits. The port of name servers is fixed, so each
/// test needs a loopback address of its own.
fn serve_names(ip: &str, record: impl Fn(&str, RecordType) -> Option<RData> + Send + 'static) {
    let socket = UdpSocket::bind((ip, 53)).unwrap();
    thread::spawn(move || {
        let mut packet = [0; 4096];
        while let Ok((len, from)) = socket.recv_from(&mut packet) {
            let request = Message::from_vec(&packet[..len]).unwrap();
            let query = request.queries[0].clone();
            let mut answer = request.into_response();
            // Otherwise glibc takes an empty response for a failure.
            answer.metadata.recursion_available = true;
            if let Some(data) = record(&query.name().to_lowercase().to_utf8(), query.query_type()) {
                answer.add_answer(Record::from_rdata(query.name().clone(), 60, data));
            }
            socket.send_to(&answer.to_vec().unwrap(), from).unwrap();
        }
    });
}

/// Starts an agent that sees `hosts` and `resolv.conf` in `dir` as its files in `/etc`.
fn start_with_files_in(dir: &TempDir, flags: &[&str]) -> Agent {
    let namespace = Command::new("unshare").args(["--mount", "true"]).status();
    assert!(namespace.unwrap().success(), "mount namespaces need root");
    let [hosts, servers] = ["hosts", "resolv.conf"].map(|name| dir.file(name));
    fs::write(&hosts, "").unwrap();
    fs::write(&servers, "").unwrap();

    let mount = r#"mount --bind "$1" /etc/hosts && mount --bind "$2" /etc/resolv.conf && shift 2 && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", mount, "sh", &hosts, &servers]).arg(program());
    command.args(["--name", "node", "--bind", &any_port(), "--preset", "local", "--json"]);
    command.args(flags);
    Agent::spawn("node", command)
}

#[test]
#[ignore = "needs root, to create a mount namespace"]
fn changed_hosts_and_name_servers_are_used_at_once() {
    let dir = TempDir::new("names");
    let [hosts, servers] = ["hosts", "resolv.conf"].map(|name| dir.file(name));
    let (_seed, ip, port) = start_seed();
    let mut node = start_with_files_in(&dir, &[]);

    let join = |host: &str| format!("join {host}:{port}");
    let error = node.ask(&join("one.test"), "error");
    assert!(error["error"].as_str().unwrap().contains("could not be resolved"), "{error}");
    node.event("error");
    fs::write(&hosts, format!("{ip} one.test\n")).unwrap();
    node.ask(&join("one.test"), "joined");

    serve_names("127.99.53.53", move |_, kind| (kind == RecordType::A).then_some(RData::A(ip)));
    fs::write(&servers, "nameserver 127.99.53.53\n").unwrap();
    node.ask(&join("two.test"), "joined");
}

#[test]
#[ignore = "needs root, to create a mount namespace"]
fn short_names_follow_the_search_list_of_resolv_conf() {
    let (_seed, ip, port) = start_seed();
    let service = move |host| RData::SRV(SRV::new(0, 1, port, Name::from_ascii(host).unwrap()));
    serve_names("127.99.53.54", move |name, kind| match (name, kind) {
        ("seeds.stage.test." | "seeds.eu.stage.test.", RecordType::A) => Some(RData::A(ip)),
        ("seeds.prod.test." | "seeds.eu.", RecordType::A) => Some(RData::A(A::new(127, 99, 0, 9))),
        ("_gossip._udp.stage.test.", RecordType::SRV) => Some(service("seeds.stage.test.")),
        ("_gossip._udp.prod.test.", RecordType::SRV) => Some(service("seeds.prod.test.")),
        _ => None,
    });
    let dir = TempDir::new("search-list");
    let mut node = start_with_files_in(&dir, &[]);

    let (host, dotted_host) = (&*format!("seeds:{port}"), &*format!("seeds.eu:{port}"));
    for (lines, seed) in [
        ("search other.test stage.test prod.test", host),
        ("search stage.test\noptions ndots:2", dotted_host),
        ("domain prod.test\nsearch stage.test", "_gossip._udp"),
        ("search prod.test\ndomain stage.test", "_gossip._udp"),
        ("search other.test stage.test prod.test", "_gossip._udp"),
    ] {
        fs::write(dir.file("resolv.conf"), format!("nameserver 127.99.53.54\n{lines}\n")).unwrap();
        let joined = node.ask(&format!("join {seed}"), "joined").to_string();
        assert!(!joined.contains("127.99.0.9"), "{lines}: {joined}");
    }
}

/// `inet_aton` reads `127.1` as an address. No name server knows it, so only the system's resolver
/// can resolve it.
#[test]
#[ignore = "needs root, to create a network namespace"]
fn the_system_resolves_host_names() {
    let hosts = Namespaces::new(1);
    let _seed = hosts.start(0, "seed", &["--bind", "127.0.0.1:7946"]);
    let mut node = hosts.start(0, "node", &["--bind", "127.0.0.1:7947"]);
    node.ask("join 127.1", "joined");
}

#[test]
#[ignore = "needs root, to create a mount namespace"]
fn after_silence_the_system_is_asked_for_only_one_target() {
    let socket = UdpSocket::bind("127.0.53.9:53").unwrap();
    let (asked, asked_by_system) = mpsc::channel();
    thread::spawn(move || {
        let mut packet = [0; 4096];
        while let Ok((len, from)) = socket.recv_from(&mut packet) {
            let request = Message::from_vec(&packet[..len]).unwrap();
            let query = request.queries[0].clone();
            if query.query_type() == RecordType::SRV {
                let mut answer = request.into_response();
                for number in 0..5 {
                    let target = Name::from_ascii(format!("n{number}.test.")).unwrap();
                    let data = RData::SRV(SRV::new(0, 1, 7946, target));
                    answer.add_answer(Record::from_rdata(query.name().clone(), 60, data));
                }
                socket.send_to(&answer.to_vec().unwrap(), from).unwrap();
            } else if request.edns.is_none() {
                // The node's own queries use EDNS.
                asked.send(query.name().to_utf8()).unwrap();
            }
        }
    });

    let dir = TempDir::new("silence");
    fs::write(dir.file("node.toml"), "dns.timeout = '1s'").unwrap();
    let mut node = start_with_files_in(&dir, &["--config", &dir.file("node.toml")]);
    fs::write(dir.file("resolv.conf"), "nameserver 127.0.53.9\noptions timeout:1 attempts:1\n")
        .unwrap();
    node.ask("join _gossip._udp.test.", "error");
    // The lookup ends by its timeout, so the server's thread may not have read the query yet.
    let first = asked_by_system.recv_timeout(BOUND).expect("the system is asked");
    let targets: BTreeSet<_> = asked_by_system.try_iter().chain([first]).collect();
    assert_eq!(targets.len(), 1, "{targets:?}");
}
