//! `/etc/hosts` and `/etc/resolv.conf` change while an agent runs.
//!
//! Replacing these files for one process takes root and a mount namespace, so the test runs by
//! `-- --ignored`.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::thread;

use hickory_proto::op::Message;
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{RData, Record, RecordType};
use memberlist_tests::program::{Agent, TempDir, program};

use crate::namespaces::Namespaces;

/// A loopback address that no other test uses. It is needed because the port of name servers is
/// fixed.
const NAME_SERVER: &str = "127.99.53.53";

/// Answers all A queries with 127.0.0.1, and other queries with no records, until the test process
/// exits.
fn serve_names() {
    let socket = UdpSocket::bind((NAME_SERVER, 53)).unwrap();
    thread::spawn(move || {
        let mut packet = [0; 4096];
        while let Ok((len, from)) = socket.recv_from(&mut packet) {
            let request = Message::from_vec(&packet[..len]).unwrap();
            let query = request.queries[0].clone();
            let mut answer = request.into_response();
            if query.query_type() == RecordType::A {
                let data = RData::A(A::new(127, 0, 0, 1));
                answer.add_answer(Record::from_rdata(query.name().clone(), 60, data));
            }
            socket.send_to(&answer.to_vec().unwrap(), from).unwrap();
        }
    });
}

#[test]
#[ignore = "needs root, to create a mount namespace"]
fn changed_hosts_and_name_servers_are_used_at_once() {
    let namespace = Command::new("unshare").args(["--mount", "true"]).status();
    assert!(namespace.unwrap().success(), "mount namespaces need root");
    let dir = TempDir::new("names");
    let [hosts, servers] = ["hosts", "resolv.conf"].map(|name| dir.file(name));
    fs::write(&hosts, "").unwrap();
    fs::write(&servers, "").unwrap();

    let seed = Agent::start("seed", &["--preset", "local"]);
    let (_, port) = seed.addr.rsplit_once(':').unwrap();
    let mount = r#"mount --bind "$1" /etc/hosts && mount --bind "$2" /etc/resolv.conf && shift 2 && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", mount, "sh", &hosts, &servers]).arg(program());
    command.args(["--name", "node", "--bind", "127.0.0.1:0", "--preset", "local", "--json"]);
    let mut node = Agent::spawn("node", command);

    let join = |host: &str| format!("join {host}:{port}");
    let error = node.ask(&join("one.test"), "error");
    assert!(error["error"].as_str().unwrap().contains("could not be resolved"), "{error}");
    node.event("error");
    fs::write(&hosts, "127.0.0.1 one.test\n").unwrap();
    node.ask(&join("one.test"), "joined");

    serve_names();
    fs::write(&servers, format!("nameserver {NAME_SERVER}\n")).unwrap();
    node.ask(&join("two.test"), "joined");
}

/// `inet_aton` reads `127.1` as an address. No name server knows it, so only the system's resolver
/// can resolve it.
#[test]
#[ignore = "needs root, to create a network namespace"]
fn the_resolver_of_the_system_is_the_last_resort() {
    let hosts = Namespaces::new(1);
    let _seed = hosts.start(0, "seed", &["--bind", "127.0.0.1:7946"]);
    let mut node = hosts.start(0, "node", &["--bind", "127.0.0.1:7947"]);
    node.ask("join 127.1", "joined");
}
