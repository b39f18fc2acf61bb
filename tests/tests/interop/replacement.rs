//! Agents replace the nodes of a Go cluster, one by one. No node may report a failure.

use std::thread;
use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, Process, know_each_other};
use memberlist_tests::program::KEY;
use serde_json::Value;

use crate::checks;
use crate::nodes::{Kind, Options, RELIABLE_PRESET, gone, join, two};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Returns the number of packets that an agent has sent, and how many of them are in Go's format.
fn sent(agent: &mut Process) -> (u64, u64) {
    let counts = agent.ask("stats", "stats")["counts"].take();
    let count = |name: &str| counts.get(name).and_then(Value::as_u64).unwrap_or(0);
    (count("packets_sent"), count("packets_sent_hashicorp"))
}

fn assert_quiet(all: &[Process]) {
    for node in all {
        let alarm = node.pending.iter().find(|line| {
            let event = line["event"].as_str().unwrap();
            event == "suspect"
                // A new node may have to refute the leave message of the old one with its name.
                || event == "refuted" && line["by"] != node.name
                || event == "conflict"
                || (event == "gone" || event == "dead") && line["state"] != "left"
        });
        assert_eq!(alarm, None, "{}", node.name);
    }
}

fn messages(all: &mut [Process]) {
    for at in 0..all.len() {
        let (from, to) = two(all, at, (at + 1) % NAMES.len());
        for command in ["send", "send-packet"] {
            let text = format!("{command} from {}", from.name);
            from.ask(&format!("{command} {} {text}", to.name), "sent");
            checks::receives(to, &text);
        }
    }
    checks::broadcast(all, 0);
    checks::broadcast(all, 3);
    // Remove repeated messages, so that the next round does not find them.
    for node in all.iter_mut() {
        node.pending.retain(|line| line["event"] != "message");
    }
}

fn replaced(options: &Options) {
    let mut all: Vec<Process> = Vec::new();
    for name in NAMES {
        let mut node = Kind::Go.start(name, &any_port(), options, &[]);
        if let Some(seed) = all.first() {
            join(&mut node, &seed.addr);
        }
        all.push(node);
    }
    know_each_other(&mut all);
    messages(&mut all);
    for at in 0..all.len() {
        let (name, addr) = (all[at].name, all[at].addr.clone());
        let old = all.remove(at);
        assert_eq!(checks::warnings(old), [""; 0]);
        for node in &mut all {
            let event = gone(node, name);
            assert_eq!(event["state"], "left", "{}: {event}", node.name);
        }
        let mut new = Kind::Agent.start(name, &addr, options, &[]);
        join(&mut new, &all[0].addr);
        for node in &mut all {
            assert_eq!(node.event_of("join", name)["addr"], addr.as_str());
            new.event_of("join", node.name);
        }
        all.insert(at, new);
        messages(&mut all);
        assert_quiet(&all);
    }

    // When the agents know that all others accept the native format, they stop sending Go's format.
    // The simulator checks that this lasts, because here a late ack brings a ping in that format.
    let deadline = Instant::now() + BOUND;
    let mut before: Vec<(u64, u64)> = all.iter_mut().map(sent).collect();
    loop {
        messages(&mut all);
        let now: Vec<(u64, u64)> = all.iter_mut().map(sent).collect();
        let sent_native_only =
            before.iter().zip(&now).all(|(before, now)| now.0 > before.0 && now.1 == before.1);
        if sent_native_only {
            break;
        }
        assert!(
            Instant::now() < deadline,
            "packets are still sent in Go's format: {before:?}, {now:?}"
        );
        // The agents learn the format of the others from probes.
        thread::sleep(Duration::from_secs(1));
        before = now;
    }
    assert_quiet(&all);
    for mut node in all {
        node.say("quit");
        assert!(node.end().0.success());
    }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn go_nodes_are_replaced_one_by_one_without_encryption() {
    replaced(&Options { wire: "mixed", preset: RELIABLE_PRESET, ..Options::default() });
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn go_nodes_are_replaced_one_by_one_with_label_and_key() {
    let sealed = Options { label: "blue", keys: vec![KEY], ..Options::default() };
    replaced(&Options { wire: "mixed", preset: RELIABLE_PRESET, ..sealed });
}

/// The agents join through a Go node, which forwards their records without run ids.
#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn agents_share_member_state_beside_go_nodes() {
    let options = Options { wire: "mixed", preset: RELIABLE_PRESET, ..Options::default() };
    let mut all: Vec<Process> = Vec::new();
    for (name, kind) in
        NAMES.into_iter().zip([Kind::Go, Kind::Go, Kind::Agent, Kind::Agent, Kind::Agent])
    {
        let mut node = kind.start(name, &any_port(), &options, &[]);
        if let Some(seed) = all.first() {
            join(&mut node, &seed.addr);
        }
        all.push(node);
    }
    know_each_other(&mut all);
    all[3..].iter_mut().for_each(|reader| drop(reader.ask("state watch", "state_snapshot")));
    for value in ["small".to_owned(), "large".repeat(2000)] {
        all[2].ask(&format!("state set key {value}"), "state_set");
        for reader in &mut all[3..] {
            assert_eq!(reader.event("state_change")["entries"][0]["text"], value.as_str());
        }
    }
    messages(&mut all);
    assert_quiet(&all);
    for go_node in all.drain(..2) {
        assert_eq!(checks::warnings(go_node), [""; 0]);
    }
}
