//! Go peers and agents that cannot form a cluster. Both keep running, and the agent reports the
//! reason.

use memberlist_tests::program::KEY;

use crate::OTHER_KEY;
use crate::checks::{self, drops};
use crate::nodes::{Options, cluster, join, lists, start, strings};

const CLOSED: &str = "another label, other keys or another wire format";

/// Lets an agent and a Go peer try to join each other, which must fail.
///
/// The agent's error contains `ours`. The Go peer's error contains `gos`, which is the answer of
/// the agent unless Go detects the reason itself. The agent must have counted a drop as `counter`.
fn reject_each_other(agent: &Options, go: &Options, ours: &str, gos: &str, counter: &str) {
    let (mut agent, mut peer) = (start("r0", agent), start("g0", go));
    agent.say(&format!("join {}", peer.addr));
    let error = agent.event("error");
    assert!(error["error"].as_str().unwrap().contains(ours), "{error}");
    assert!(error["error"].as_str().unwrap().contains(&peer.addr), "{error}");
    let last = agent.event("error");
    assert!(last["error"].as_str().unwrap().contains("does not retry"), "{last}");

    peer.say(&format!("join {}", agent.addr));
    let error = peer.event("error");
    assert!(error["error"].as_str().unwrap().contains(gos), "{error}");
    let drops = drops(&mut agent);
    assert!(drops[counter].as_u64() > Some(0), "no {counter} in {drops}");

    // Both keep running alone.
    lists(&mut agent, &["r0"]);
    lists(&mut peer, &["g0"]);
    assert!(!checks::warnings(peer).is_empty());
    checks::end(vec![agent]);
}

fn keyed(key: &'static str) -> Options {
    Options { keys: vec![key], ..Options::default() }
}

fn labelled(label: &'static str) -> Options {
    Options { label, ..Options::default() }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn a_native_agent_and_a_go_peer_reject_each_other() {
    let native = |options: Options| Options { wire: "native", ..options };
    let plain = Options::default();
    reject_each_other(
        &native(plain.clone()),
        &plain,
        CLOSED,
        "looks like a hashicorp stream",
        "wrong_format",
    );
    reject_each_other(
        &native(keyed(KEY)),
        &keyed(KEY),
        CLOSED,
        "looks like a hashicorp stream",
        "wrong_format",
    );
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn nodes_with_different_keys_reject_each_other() {
    let plain = Options::default();
    reject_each_other(
        &keyed(KEY),
        &plain,
        "remote state is encrypted and encryption is not configured",
        "the peer accepts only encrypted streams; use the cluster's keyring",
        "plaintext_refused",
    );
    reject_each_other(
        &plain,
        &keyed(KEY),
        "the data is encrypted, but this node has no keys; give this node the cluster's keyring",
        "encryption is configured but remote state is not encrypted",
        "no_key",
    );
    reject_each_other(
        &keyed(KEY),
        &keyed(OTHER_KEY),
        "no key of this node opens the data; the sender has another key or label",
        "encryption is configured but remote state is not encrypted",
        "wrong_key",
    );
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn nodes_with_different_labels_reject_each_other() {
    let plain = Options::default();
    let expected = "the peer expects another label";
    reject_each_other(&labelled("blue"), &plain, CLOSED, expected, "label_missing");
    reject_each_other(&plain, &labelled("blue"), CLOSED, expected, "label_unexpected");
    reject_each_other(&labelled("blue"), &labelled("green"), CLOSED, expected, "label_mismatch");
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn nodes_with_different_application_versions_reject_each_other() {
    let serf = strings(&["--delegate-versions", "2:5:4"]);
    let flags = Options { go_flags: serf.clone(), agent_flags: serf, ..Options::default() };
    let plain = Options::default();
    let words = "node g0 has application version 0, but all nodes together support 2 to 0";
    reject_each_other(&flags, &plain, words, words, "incompatible");
    // All nodes of a Serf pool have these versions.
    let mut all = cluster(&["g0", "r0", "g1", "r1"], &flags);
    checks::everything(&mut all, 1, 2);
    checks::end(all);
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn rejected_nodes_do_not_disturb_the_cluster() {
    let sealed = Options { label: "blue", ..keyed(KEY) };
    let mut all = cluster(&["g0", "r0", "r1"], &sealed);
    for options in [
        Options::default(),
        labelled("blue"),
        keyed(KEY),
        Options { keys: vec![OTHER_KEY], ..sealed.clone() },
        Options { wire: "native", ..sealed.clone() },
    ] {
        for name in ["g9", "r9"] {
            // The Go peer supports only Go's format.
            if name == "g9" && options.wire == "native" {
                continue;
            }
            let mut rejected = start(name, &options);
            for node in &all {
                rejected.say(&format!("join {}", node.addr));
                rejected.wait("the failed join", |line| {
                    line["error"].as_str().is_some_and(|error| error.contains("no seed"))
                });
            }
        }
    }
    checks::everything(&mut all, 0, 1);
    checks::agree(&mut all, "", |_| 2);
    let mut late = start("r9", &sealed);
    join(&mut late, &all[0].addr);
    for node in all.iter_mut() {
        drop(node.event_of("join", "r9"));
    }
}
