//! Go peers and agents that crash, are paused, return, or have the name of another node.

use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, Process};
use memberlist_tests::program::KEY;

use crate::checks;
use crate::go_peer;
use crate::nodes::{
    self, Kind, Options, RELIABLE_PRESET, cluster, gone, join, lists, sees, sees_from,
};

fn sealed() -> Options {
    Options { label: "blue", keys: vec![KEY], ..Options::default() }
}

/// Removes the node with this name from the list.
fn take(all: &mut Vec<Process>, name: &str) -> Process {
    let place = all.iter().position(|node| node.name == name).unwrap();
    all.remove(place)
}

/// Waits until a node suspects another one. Go has no event for that, so its list of members is
/// polled.
fn suspects(node: &mut Process, name: &str) {
    match Kind::of(node.name) {
        Kind::Go => drop(sees(node, name, "suspect")),
        Kind::Agent => drop(node.event_of("suspect", name)),
    }
}

/// Joins with retries. The name is rejected until its last address is known to be unused.
fn join_with_retries(node: &mut Process, seed: &str) {
    let deadline = Instant::now() + BOUND;
    let retry_after = Duration::from_secs(1);
    loop {
        node.say(&format!("join {seed}"));
        if node.wait_until(Instant::now() + retry_after, |line| line["event"] == "joined").is_ok() {
            return;
        }
        assert!(Instant::now() < deadline, "{} does not join {seed}", node.name);
    }
}

fn assert_no_event(node: &Process, events: &[&str], name: &str) {
    let is_unexpected = |line: &&serde_json::Value| {
        line["name"] == name && events.iter().any(|event| line["event"] == *event)
    };
    assert_eq!(node.pending.iter().find(is_unexpected), None, "{} of {name}", node.name);
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn crashed_nodes_are_declared_dead_and_may_return() {
    let mut all = cluster(&["g0", "r0", "g1", "r1"], &sealed());
    for name in ["g1", "r1"] {
        let mut dead = take(&mut all, name);
        let addr = dead.addr.clone();
        dead.child.kill().unwrap();
        dead.child.wait().unwrap();
        for node in &mut all {
            assert_eq!(gone(node, name)["state"], "dead", "{}", node.name);
        }
        // The node returns at the same address. Go members reject a dead member's name at another
        // one.
        let mut back = Kind::of(name).start(name, &addr, &sealed(), &[]);
        join(&mut back, &all[0].addr);
        for node in &mut all {
            node.event_of("join", name);
            checks::message(&mut back, node);
        }
        all.push(back);
        checks::agree(&mut all, "", |_| 2);
    }
    checks::end(all);
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn in_a_cluster_of_two_a_crashed_node_is_declared_dead() {
    for names in [["g0", "r0"], ["r0", "g0"]] {
        let mut all = cluster(&names, &Options::default());
        let mut dead = all.pop().unwrap();
        dead.child.kill().unwrap();
        suspects(&mut all[0], dead.name);
        assert_eq!(gone(&mut all[0], dead.name)["state"], "dead");
        lists(&mut all[0], &[names[0]]);
        checks::end(all);
    }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn a_paused_node_refutes_its_suspicion() {
    let mut all = cluster(&["g0", "r0", "g1", "r1"], &sealed());
    for name in ["g1", "r1", "g1"] {
        let paused = take(&mut all, name);
        let before = sees(&mut all[0], name, "alive")["incarnation"].as_u64().unwrap();
        paused.signal("STOP");
        // The agent has an event for the suspicion, so it comes first.
        for observer in ["r0", "g0"] {
            let node = all.iter_mut().find(|node| node.name == observer).unwrap();
            suspects(node, name);
        }
        paused.signal("CONT");
        for node in &mut all {
            sees_from(node, name, "alive", before + 1);
            assert_no_event(node, &["gone", "dead", "leave"], name);
        }
        all.push(paused);
    }
    checks::agree(&mut all, "", |_| 2);
    checks::end(all);
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn a_node_that_left_is_not_dead_and_may_return() {
    let options = Options { preset: RELIABLE_PRESET, ..Options::default() };
    let mut all = cluster(&["r0", "g0", "r1", "g1"], &options);
    for name in ["g1", "r1"] {
        let mut leaver = take(&mut all, name);
        let addr = leaver.addr.clone();
        leaver.ask("leave", "left");
        for node in &mut all {
            assert_eq!(gone(node, name)["state"], "left", "{}", node.name);
            sees(node, name, "left");
        }
        // An agent returns by a join. Go's library needs a new process for that.
        let mut back = match Kind::of(name) {
            Kind::Agent => leaver,
            Kind::Go => {
                checks::end(vec![leaver]);
                Kind::Go.start(name, &addr, &options, &[])
            }
        };
        join(&mut back, &all[0].addr);
        for node in &mut all {
            node.event_of("join", name);
            assert_no_event(node, &["suspect", "dead"], name);
        }
        all.push(back);
        checks::agree(&mut all, "", |_| 2);
    }
    checks::end(all);
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn two_nodes_with_one_name_are_reported_and_the_first_one_stays() {
    for (name, kind) in
        [("g1", Kind::Go), ("r1", Kind::Go), ("g1", Kind::Agent), ("r1", Kind::Agent)]
    {
        let mut all = cluster(&["g0", "r0", name], &Options::default());
        let addr = all[2].addr.clone();
        for node in &mut all {
            let mut second = kind.start(name, &any_port(), &Options::default(), &[]);
            second.say(&format!("join {}", node.addr));
            let conflict = node.event_of("conflict", name);
            assert_eq!(conflict["other"], second.addr.as_str(), "{} {conflict}", node.name);
            assert_eq!(conflict["addr"], addr.as_str(), "{} {conflict}", node.name);
            // An agent that joins through a Go node repeats the join for a minute first.
            if kind == Kind::Go || Kind::of(node.name) == Kind::Agent {
                second.wait("the address of the node that has its name", |line| {
                    line["other"] == addr.as_str()
                        || line["error"].as_str().is_some_and(|error| error.contains(&addr))
                });
            }
        }
        checks::everything(&mut all, 0, 1);
        checks::agree(&mut all, "", |_| 2);
        for node in &all {
            assert_no_event(node, &["gone", "dead", "leave", "suspect"], name);
        }
        for node in all.into_iter().filter(|node| Kind::of(node.name) == Kind::Go) {
            // The conflict is the only reason for warnings.
            let warnings = checks::warnings(node);
            assert!(
                warnings.iter().all(|line| line.contains("onflicting address")),
                "{warnings:?}"
            );
        }
    }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn two_clusters_become_one() {
    let mut all = cluster(&["g0", "r0", "g1"], &sealed());
    let mut others = cluster(&["r1", "g2", "r2"], &sealed());
    join(&mut others[1], &all[1].addr);
    for node in &mut all {
        for other in others.iter() {
            drop(node.event_of("join", other.name));
        }
    }
    for node in &mut others {
        for other in all.iter() {
            drop(node.event_of("join", other.name));
        }
    }
    all.append(&mut others);
    checks::agree(&mut all, "", |_| 2);
    checks::everything(&mut all, 0, 3);
    checks::end(all);
}

/// Half of the nodes, of both kinds, are paused until the others have declared them dead.
#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn a_cluster_heals_after_half_of_it_was_paused() {
    let mut all = cluster(&["g0", "r0", "g1", "r1", "g2", "r2"], &Options::default());
    let paused = all.split_off(3);
    for node in paused.iter() {
        node.signal("STOP");
    }
    for node in &mut all {
        for other in &paused {
            assert_eq!(gone(node, other.name)["state"], "dead", "{}", node.name);
        }
        lists(node, &["g0", "g1", "r0"]);
    }
    for node in paused.iter() {
        node.signal("CONT");
    }
    all.extend(paused);
    // The paused nodes still know the others and refute their deaths. This needs no join.
    checks::agree(&mut all, "", |_| 2);
    checks::everything(&mut all, 0, 5);
    checks::end(all);
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn a_dead_go_peer_may_return_at_another_address() {
    let mut all = cluster(&["r0", "g0"], &Options::default());
    let mut peer = all.pop().unwrap();
    peer.input = None;
    assert!(go_peer::ended(peer).status.success());
    assert_eq!(gone(&mut all[0], "g0")["state"], "dead");
    let mut back = nodes::start("g0", &Options::default());
    join_with_retries(&mut back, &all[0].addr);
    assert_eq!(all[0].event_of("join", "g0")["addr"], back.addr.as_str());
    assert_no_event(&all[0], &["conflict"], "g0");
}
