//! New keys for a cluster of Go peers and agents. Each step is taken on each node separately.

use memberlist_tests::process::Process;
use memberlist_tests::program::KEY;
use serde_json::json;

use crate::OTHER_KEY;
use crate::checks;
use crate::nodes::{Kind, Options, cluster, sees, two};

fn sealed() -> Options {
    Options { label: "blue", keys: vec![KEY], ..Options::default() }
}

/// Takes a step on one node. Returns the number of its keys after that.
fn step(node: &mut Process, step: &str, key: &str) -> usize {
    let here = if Kind::of(node.name) == Kind::Agent { " --here" } else { "" };
    let report = node.ask(&format!("keys {step} {key}{here}"), "keys");
    assert_eq!(report["step"], step, "{report}");
    report["keys"].as_array().unwrap().len()
}

/// Sends messages from every node to the next one, over a stream and in a packet.
fn all_exchange_messages(all: &mut [Process]) {
    for at in 0..all.len() {
        let next = (at + 1) % all.len();
        let (from, to) = two(all, at, next);
        for command in ["send", "send-packet"] {
            let text = format!("{command} from {}", from.name);
            from.ask(&format!("{command} {} {text}", to.name), "sent");
            checks::receives(to, &text);
        }
        from.ping(to.name);
    }
}

fn assert_calm(all: &mut [Process]) {
    let names: Vec<&str> = all.iter().map(|node| node.name).collect();
    for node in all {
        for name in names.iter() {
            drop(sees(node, name, "alive"));
        }
        let alarm = node.pending.iter().find(|line| {
            ["suspect", "dead", "gone", "leave", "refuted"].iter().any(|e| line["event"] == *e)
        });
        assert_eq!(alarm, None, "{}", node.name);
    }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn keys_are_replaced_node_by_node() {
    let mut all = cluster(&["g0", "r0", "g1", "r1"], &sealed());
    for (name, key, keys) in
        [("install", OTHER_KEY, 2), ("activate", OTHER_KEY, 2), ("remove", KEY, 1)]
    {
        for at in 0..all.len() {
            assert_eq!(step(&mut all[at], name, key), keys);
            all_exchange_messages(&mut all);
        }
        assert_calm(&mut all);
    }
    checks::everything(&mut all, 0, 1);
    // A node that has only the old key cannot join any more.
    let mut old = crate::nodes::start("r9", &sealed());
    old.say(&format!("join {}", all[0].addr));
    let error = old.event("error");
    assert!(
        error["error"].as_str().unwrap().contains("no key of this node opens the data"),
        "{error}"
    );
    drop(old);
    assert_calm(&mut all);
    for node in all.into_iter().filter(|node| Kind::of(node.name) == Kind::Go) {
        let warnings = checks::warnings(node);
        // The warning about the rejected node.
        let about_keys = |line: &String| line.contains("no installed keys could decrypt");
        assert!(warnings.iter().all(about_keys), "{warnings:?}");
    }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn key_rotation_is_rejected_in_a_cluster_with_go_peers() {
    for wire in ["hashicorp", "mixed"] {
        let options = Options { wire, ..sealed() };
        let mut all = cluster(&["g0", "r0", "g1", "r1"], &options);
        all[1].say("keys rotate");
        let error = all[1].event("error");
        let text = error["error"].as_str().unwrap();
        for words in ["g0", "g1", "HashiCorp's format"] {
            assert!(text.contains(words), "{words}: {text}");
        }
        // All nodes keep their key.
        all_exchange_messages(&mut all);
        let refused = all[1].ask(&format!("keys activate {OTHER_KEY} --here"), "error");
        assert_eq!(refused["command"], json!("keys"), "{refused}");
        all_exchange_messages(&mut all);
        assert_calm(&mut all);
        checks::end(all);
    }
}
