//! Crashes of real processes, which their closed streams show. Firewalls and stopped processes must
//! not look like them.
//!
//! The tests with firewalls create network namespaces. They need root, `ip` and `nft`, so they run
//! only with `-- --ignored`.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{SocketAddrV4, TcpStream};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use memberlist_tests::process::{BOUND, know_each_other};
use memberlist_tests::program::{Agent, TempDir, cluster, cluster_with, program};
use serde_json::Value;

use crate::namespaces::Namespaces;
use crate::tls::{certs, quic, tls_files};

/// With these settings, probes need at least 30 s to find a failure.
const SLOW_PROBES: &str = "[protocol]\npreset = \"lan\"\nprobe_interval = \"15s\"\n";

/// Waits until the process at this address has accepted an idle stream from each of `others`
/// members. `read` returns the content of `/proc/net/tcp`.
fn until_watched(addr: &str, others: usize, read: impl Fn() -> String) {
    let addr: SocketAddrV4 = addr.parse().unwrap();
    let ip = u32::from_ne_bytes(addr.ip().octets());
    // The local address, any remote one, and the state "established".
    let local = format!(" {ip:08X}:{:04X} ", addr.port());
    let is_open =
        |line: &&str| line.contains(&local) && line.split_whitespace().nth(3) == Some("01");
    let deadline = Instant::now() + BOUND;
    while read().lines().filter(is_open).count() < others {
        assert!(Instant::now() < deadline, "{addr} has too few idle streams: {}", read());
        sleep(Duration::from_millis(50));
    }
}

/// Waits until a process has this number of lasting TCP connections. Those of a join or a handshake
/// come and go.
fn until_connected(agent: &Agent, count: usize) {
    let sockets = || -> Vec<String> {
        let files = std::fs::read_dir(format!("/proc/{}/fd", agent.child.id())).unwrap();
        // A file that was closed in the meantime has no target.
        let targets = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
        let socket = |target: std::path::PathBuf| {
            let inode = target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?;
            Some(inode.to_owned())
        };
        targets.filter_map(socket).collect()
    };
    let open = || {
        let (own, all) = (sockets(), connections());
        let inode = |line: &str| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let is_idle = fields[3] == "01" && fields[4] == "00000000:00000000";
            own.iter().find(|inode| is_idle && *inode == fields[9]).cloned()
        };
        all.lines().filter_map(inode).collect::<BTreeSet<_>>()
    };
    let deadline = Instant::now() + BOUND;
    loop {
        let before = open();
        sleep(Duration::from_secs(1));
        if before.len() >= count && open() == before {
            return;
        }
        assert!(Instant::now() < deadline, "the process has {} connections", before.len());
    }
}

fn is_dead(line: &Value, name: &str) -> bool {
    line["event"] == "dead" && line["name"] == name
}

fn connections() -> String {
    std::fs::read_to_string("/proc/net/tcp").unwrap()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_killed_process_is_dead_at_once_and_a_restart_joins() {
    let dir = TempDir::new("crashes");
    let settings = dir.file("slow.toml");
    std::fs::write(&settings, SLOW_PROBES).unwrap();
    let flags = |_: &str| ["--config", &settings].map(str::to_owned).to_vec();
    dies_and_returns(flags, |d| until_watched(&d.addr, 3, connections));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_killed_process_is_dead_at_once_over_tcp() {
    let dir = TempDir::new("crashes-tcp");
    let (settings, out) = (dir.file("slow.toml"), dir.file("certs"));
    std::fs::write(&settings, SLOW_PROBES).unwrap();
    certs(&out, &["a", "b", "c", "d"], &[]);
    let more = ["--transport", "tcp", "--config", &settings].map(str::to_owned);
    let flags = |name: &str| [tls_files(&out, name), more.to_vec()].concat();
    // With each of the others: a connection for packets, and an idle stream in each direction.
    dies_and_returns(flags, |d| until_connected(d, 9));
}

/// QUIC itself shows nothing, but the TCP port beside it does.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_killed_process_is_dead_at_once_over_quic() {
    let dir = TempDir::new("crashes-quic");
    let (settings, out) = (dir.file("slow.toml"), dir.file("certs"));
    std::fs::write(&settings, SLOW_PROBES).unwrap();
    certs(&out, &["a", "b", "c", "d"], &[]);
    let more = ["--preset", "lan", "--show-crashes", "--config", &settings];
    dies_and_returns(|name| quic(&out, name, &more), |d| until_watched(&d.addr, 3, connections));
}

/// Kills the last of four agents with these flags, once `until_ready` returns. The others must know
/// its death at once, and its restart.
fn dies_and_returns(flags: impl Fn(&str) -> Vec<String>, until_ready: impl Fn(&Agent)) {
    let mut agents = cluster_with(["a", "b", "c", "d"], &flags);
    let addr = agents[3].addr.clone();
    until_ready(&agents[3]);
    agents[3].signal("KILL");
    let killed = Instant::now();
    let mut reasons = Vec::new();
    for agent in &mut agents[..3] {
        let dead = agent.wait("the death of d", |line| is_dead(line, "d"));
        reasons.push(dead["reason"].as_str().unwrap().to_owned());
    }
    assert!(killed.elapsed() < Duration::from_secs(20), "{:?}", killed.elapsed());
    assert!(reasons.iter().any(|reason| reason.contains("its process has ended")), "{reasons:?}");
    // The process starts again at its address, and joins nobody.
    let mut command = std::process::Command::new(program());
    command.args(flags("d")).args(["--name", "d", "--json", "--bind", &addr]);
    agents[3] = Agent::spawn("d", command);
    for agent in &mut agents[..3] {
        agent.wait("the return of d", |line| line["event"] == "join" && line["name"] == "d");
    }
    for name in ["a", "b", "c"] {
        agents[3].event_of("join", name);
    }
}

/// Connections to a full backlog get no answer. They are not refused, so they prove nothing.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_full_accept_backlog_does_not_look_like_a_crash() {
    let mut agents = cluster(["a", "b", "c", "d"], &["--preset", "lan"]);
    let addr = agents[3].addr.clone();
    until_watched(&addr, 3, connections);
    agents[3].signal("STOP");
    let stopped = Instant::now();
    let (ip, port) = addr.rsplit_once(':').unwrap();
    let fill = format!(
        "ulimit -n $(ulimit -Hn); for i in {{1..5000}}; do exec {{fd}}<>/dev/tcp/{ip}/{port}; done"
    );
    let mut filling = std::process::Command::new("bash").args(["-c", &fill]).spawn().unwrap();
    let addr = addr.parse().unwrap();
    let is_full = || TcpStream::connect_timeout(&addr, Duration::from_millis(500)).is_err();
    while !is_full() {
        assert!(stopped.elapsed() < BOUND, "the backlog has no end");
    }
    sleep(Duration::from_secs(5).saturating_sub(stopped.elapsed()));
    filling.kill().unwrap();
    filling.wait().unwrap();
    agents[3].signal("CONT");
    let deadline = Instant::now() + Duration::from_secs(5);
    let deaths = agents[..3].iter_mut();
    let deaths = deaths.filter_map(|agent| agent.wait_until(deadline, |l| is_dead(l, "d")).ok());
    let deaths: Vec<Value> = deaths.collect();
    assert!(!deaths.iter().any(has_evidence), "{deaths:?}");
}

/// Rejects all connections and segments of `e`.
const TCP: &str = "ip daddr 127.0.0.5 meta l4proto tcp reject with tcp reset\n\
                   ip saddr 127.0.0.5 meta l4proto tcp reject with tcp reset\n";
/// Rejects everything else between `e` and the others.
const REST: &str = "ip daddr 127.0.0.5 ip saddr != 127.0.0.5 reject\n\
                    ip saddr 127.0.0.5 ip daddr != 127.0.0.5 reject\n";

fn firewall(rules: &str) -> String {
    format!("table ip t {{\nchain i {{\ntype filter hook input priority 0\n{rules}}}\n}}\n")
}

/// Starts five agents on one host with a firewall, and returns the deaths that the others report
/// about `e`.
fn deaths_after(rules: &str, act: impl Fn(&Agent, &Namespaces), time: Duration) -> Vec<Value> {
    let hosts = Namespaces::new(1);
    let addrs = ["127.0.0.1:7946", "127.0.0.2:7946", "127.0.0.3:7946", "127.0.0.4:7946"];
    let lan = ["--preset", "lan"];
    let mut e = hosts.start(0, "e", &[&lan[..], &["--bind", "127.0.0.5:7946"]].concat());
    let join = ["--join", "127.0.0.5:7946"];
    let mut others = ["a", "b", "c", "d"].into_iter().zip(addrs).map(|(name, addr)| {
        let mut agent = hosts.start(0, name, &[&lan[..], &["--bind", addr], &join].concat());
        agent.event("joined");
        agent
    });
    let mut others: [Agent; 4] = std::array::from_fn(|_| others.next().unwrap());
    know_each_other(&mut others);
    e.members();
    until_watched("127.0.0.5:7946", 3, || {
        let read = hosts.command(0, "cat").arg("/proc/net/tcp").output().unwrap();
        String::from_utf8(read.stdout).unwrap()
    });
    let mut nft = hosts.command(0, "nft");
    let mut nft = nft.args(["-f", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    nft.stdin.take().unwrap().write_all(rules.as_bytes()).unwrap();
    assert!(nft.wait().unwrap().success(), "nft rejected the rules");
    act(&e, &hosts);
    let deadline = Instant::now() + time;
    let mut deaths = Vec::new();
    for agent in &mut others {
        deaths.extend(agent.wait_until(deadline, |line| is_dead(line, "e")).ok());
    }
    deaths
}

fn has_evidence(death: &Value) -> bool {
    death["reason"].as_str().unwrap().contains("its process has ended")
}

/// Packets still pass, so the member stays alive.
#[test]
#[ignore = "needs root, to make network namespaces, and nft"]
fn a_firewall_that_rejects_tcp_kills_no_member() {
    let deaths = deaths_after(&firewall(TCP), |_, _| {}, Duration::from_secs(20));
    assert!(deaths.is_empty(), "{deaths:?}");
}

/// The member cannot be reached at all. Probes declare it dead, as before, and not its closed
/// streams.
#[test]
#[ignore = "needs root, to make network namespaces, and nft"]
fn a_firewall_that_rejects_everything_does_not_look_like_a_crash() {
    let rules = firewall(&format!("{TCP}{REST}"));
    let deaths = deaths_after(&rules, |_, _| {}, Duration::from_secs(60));
    assert!(!deaths.is_empty() && !deaths.iter().any(has_evidence), "{deaths:?}");
}

#[test]
#[ignore = "needs root, to make network namespaces, and nft"]
fn a_stopped_process_does_not_look_like_a_crash() {
    let stop = |e: &Agent, _: &Namespaces| {
        e.signal("STOP");
        sleep(Duration::from_secs(5));
        e.signal("CONT");
    };
    let deaths = deaths_after("", stop, Duration::from_secs(10));
    assert!(!deaths.iter().any(has_evidence), "{deaths:?}");
}

/// As when a router loses its state.
#[test]
#[ignore = "needs root, to make network namespaces, and ss"]
fn streams_that_are_cut_at_once_kill_no_member() {
    let cut = |_: &Agent, hosts: &Namespaces| {
        let cut = hosts.command(0, "ss").args(["-K", "state", "established"]).output().unwrap();
        assert!(cut.status.success(), "{cut:?}");
    };
    let deaths = deaths_after("", cut, Duration::from_secs(15));
    assert!(deaths.is_empty(), "{deaths:?}");
}
