//! The readiness of an agent whose seeds are silent or invalid, or once rejected it.

use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::BOUND;
use memberlist_tests::program::{Agent, KEY, TempDir, program};

use crate::observability::http::{start, until};
use crate::tls::{certs, tls_files};

#[test]
fn an_agent_without_a_valid_seed_is_not_ready_while_it_is_alone() {
    for (seed, mistake) in [("tcp://127.0.0.1:7946", "not a URL"), ("$(SEEDS)", "no '$'")] {
        let (mut a, http) = start("a", &["--join", seed]);
        until(&http, "/readyz", mistake, |it| it.status == 503 && it.body.contains(mistake));
        let health = a.ask("health", "health");
        assert!(
            health["healthy"] == false && health["findings"].to_string().contains(seed),
            "{health}"
        );

        let _b = Agent::start("b", &["--join", &a.addr]);
        until(&http, "/readyz", "a member is ready", |it| it.status == 200);
    }
}

#[test]
fn a_member_is_ready_while_it_still_waits_for_a_silent_seed() {
    let dir = TempDir::new("silent-seed");
    let manager = UnixDatagram::bind(dir.file("notify")).unwrap();
    manager.set_read_timeout(Some(BOUND)).unwrap();
    let seed = Agent::start("seed", &[]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let seeds = [seed.addr.clone(), silent.local_addr().unwrap().to_string()];
    // The attempt outlasts each wait of this test.
    let timeouts =
        "protocol.stream_timeout = '1h'\n[transport]\nread_timeout = '1h'\nstream_timeout = 'off'";
    std::fs::write(dir.file("a.toml"), format!("seeds = {seeds:?}\n{timeouts}")).unwrap();

    let mut command = Command::new(program());
    command.args(["--name=a", "--bind", &any_port(), "--http=127.0.0.1:0", "--json"]);
    command.args(["--config", &dir.file("a.toml")]).env("NOTIFY_SOCKET", dir.file("notify"));
    let (_agent, ready) = Agent::spawn_with("a", command);

    until(ready["http"].as_str().unwrap(), "/readyz", "a member is ready", |it| it.status == 200);
    let mut message = [0; 100];
    manager.recv(&mut message).unwrap();
    assert!(message.starts_with(b"READY=1\nSTATUS=live members: 2"));
}

/// Starts an agent with its certificate from `certs`, and also returns its HTTP address.
fn start_with_tls(
    name: &'static str,
    transport: &str,
    certs: &str,
    more: &[&str],
) -> (Agent, String) {
    let files = tls_files(certs, name);
    let files: Vec<_> = files.iter().map(String::as_str).collect();
    start(name, &[&["--transport", transport], &files[..], more].concat())
}

#[test]
fn a_rejection_ends_when_its_seed_becomes_a_member() {
    for transport in ["quic", "tcp"] {
        let dir = TempDir::new(&format!("rejection-{transport}"));
        let [trusted, own] = ["trusted", "own"].map(|name| dir.file(name));
        certs(&trusted, &["a", "b"], &[]);
        certs(&own, &["b"], &[]);
        let start = |name, certs: &str, more: &[&str]| start_with_tls(name, transport, certs, more);

        // Two spellings of the seed cause as many rejections as the cluster will have members.
        let (mut a, _) = start("a", &trusted, &[]);
        let (mut b, http) = start("b", &own, &["--join", &format!("{0},a/{0}", a.addr)]);
        until(&http, "/readyz", "the seed rejects b", |it| it.body.contains("could not join"));

        for file in ["b.pem", "b.key", "ca.pem"] {
            std::fs::copy(format!("{trusted}/{file}"), format!("{own}/{file}")).unwrap();
        }
        b.ask("tls reload", "tls");
        a.ask(&format!("join {}", b.addr), "joined");
        until(&http, "/readyz", "b is ready", |it| it.status == 200);
    }
}

#[test]
fn a_rejection_at_the_agents_own_address_ends_once_it_has_a_peer() {
    for transport in ["quic", "tcp"] {
        let dir = TempDir::new(&format!("own-rejection-{transport}"));
        let [trusted, other] = ["trusted", "other"].map(|name| dir.file(name));
        certs(&trusted, &["a", "b"], &[]);
        certs(&other, &["b"], &[]);
        let copy = |file: &str| {
            std::fs::copy(format!("{trusted}/{file}"), format!("{other}/{file}")).unwrap();
        };
        let start = |name, certs: &str, more: &[&str]| start_with_tls(name, transport, certs, more);

        // b is its own seed, in two spellings, and doesn't trust the CA of its own certificate.
        copy("b.pem");
        copy("b.key");
        let (mut a, _) = start("a", &trusted, &[]);
        let addr = start("b", &trusted, &[]).0.addr.clone();
        let seeds = format!("{addr},b/{addr}");
        let (mut b, http) = start("b", &other, &["--bind", &addr, "--join", &seeds]);
        until(&http, "/readyz", "b rejects itself", |it| it.body.contains("could not join"));

        copy("ca.pem");
        b.ask("tls reload", "tls");
        a.ask(&format!("join {addr}"), "joined");
        until(&http, "/readyz", "b is ready", |it| it.status == 200);
    }
}

/// This happens when the seed's configuration is copied to another host.
#[test]
fn an_agent_that_advertises_the_address_of_its_rejecting_seed_is_not_ready() {
    let setups: [&[&str]; 5] = [
        &[],
        &["--transport", "tcp"],
        &["--transport", "quic", "--key", KEY],
        &["--wire", "hashicorp"],
        &["--label", "blue"],
    ];
    for setup in setups {
        // Only the joiner has the label, so that the seed closes the stream without a reason.
        let seed = Agent::start("seed", if setup.contains(&"--label") { &[] } else { setup });
        let flags = [setup, &["--advertise", &seed.addr, "--join", &seed.addr]].concat();
        let (_joiner, http) = start("b", &flags);
        until(&http, "/readyz", &format!("the seed rejects b with {setup:?}"), |it| {
            it.status == 503 && it.body.contains("could not join")
        });
    }
}

#[test]
fn a_lone_agent_that_is_its_own_seed_is_ready_once_it_trusts_itself() {
    let dir = TempDir::new("lone-rejection");
    let [trusted, other] = ["trusted", "other"].map(|name| dir.file(name));
    certs(&trusted, &["a"], &[]);
    certs(&other, &["a"], &[]);
    let copy = |file: &str| {
        std::fs::copy(format!("{trusted}/{file}"), format!("{other}/{file}")).unwrap();
    };

    copy("a.pem");
    copy("a.key");
    let addr = start_with_tls("a", "quic", &trusted, &[]).0.addr.clone();
    let (mut a, http) = start_with_tls("a", "quic", &other, &["--bind", &addr, "--join", &addr]);
    until(&http, "/readyz", "a rejects itself", |it| it.body.contains("could not join"));

    copy("ca.pem");
    a.ask("tls reload", "tls");
    until(&http, "/readyz", "a is ready", |it| it.status == 200);
}
