//! Tests with HashiCorp's Go memberlist itself. They need Go, and run with
//! `cargo test --workspace --test interop -- --ignored`.
//!
//! Most of them start clusters of Go peers (`tests/go-peer`) and agents. The names of agents begin
//! with r.
//!
//! | module | tests |
//! |---|---|
//! | `live` | clusters with each option |
//! | `library` | a node in this process |
//! | `failures` | crashes, pauses, returns and name conflicts |
//! | `keys` | new keys |
//! | `replacement` | agents that replace Go nodes |
//! | `refusals` | nodes that cannot join |
//! | `fuzz` | the decoders, without a cluster |
#![cfg(unix)]

mod checks;
mod failures;
mod fuzz;
mod go_peer;
mod keys;
mod library;
mod live;
mod nodes;
mod refusals;
mod replacement;

use std::process::{Command, Stdio};

use memberlist_tests::process::events;
use memberlist_tests::program::KEY;
use serde_json::json;

use crate::nodes::{Options, cluster, gone, lists, sees, strings};

const OTHER_KEY: &str = "AAECAwQFBgcICQoLDA0ODw==";

fn sealed() -> Options {
    Options { label: "blue", keys: vec![KEY], ..Options::default() }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn two_go_peers_join_exchange_messages_and_leave() {
    let go_flags = strings(&["--state", "what I know", "--ack-payload", "here"]);
    let options = Options { go_flags, ..sealed() };
    let mut all = cluster(&["a", "b"], &options);
    let (mut b, mut a) = (all.pop().unwrap(), all.pop().unwrap());
    for peer in [&mut a, &mut b] {
        lists(peer, &["a", "b"]);
        let state = peer.event("remote_state");
        assert_eq!((&state["text"], &state["join"]), (&"what I know".into(), &true.into()));
        assert_eq!(peer.event("merge")["members"].as_array().unwrap().len(), 1);
    }
    let first = &b.ask("members", "members")["members"][0];
    assert_eq!(first["vsn"], json!([1, 5, 2, 0, 0, 0]), "{first}");
    assert_eq!((&first["addr"], &first["addr_bytes"]), (&a.addr.as_str().into(), &4.into()));

    for (command, text) in [("send b", "over TCP, käse"), ("send-packet b", "over UDP")] {
        assert_eq!(a.ask(&format!("{command} {text}"), "sent")["bytes"], text.len());
        b.wait(text, |line| line["event"] == "message" && line["text"] == text);
    }
    b.ask("broadcast to  all ", "broadcast");
    a.wait("the broadcast", |line| line["event"] == "message" && line["text"] == "to  all ");

    assert_eq!(a.ping("b")["addr"], b.addr.as_str());
    assert_eq!(a.event_of("ping_completed", "b")["text"], "here");
    b.ask("meta zone=2", "meta");
    assert_eq!(a.event_of("update", "b")["meta"], "zone=2");
    let health = a.ask("health", "health");
    assert_eq!((&health["score"], &health["members"]), (&0.into(), &2.into()));

    b.ask("leave", "left");
    assert_eq!(gone(&mut a, "b")["state"], "left");
    assert_eq!(gone(&mut b, "b")["state"], "left");
    lists(&mut a, &["a"]);
    for peer in [b, a] {
        let end = go_peer::end(peer, "quit");
        assert!(end.status.success());
        assert_eq!(events(&end.remaining).last(), Some(&"stopped"), "{:#?}", end.remaining);
        assert_eq!(end.warnings, [""; 0]);
    }
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn a_go_peer_without_a_leave_message_is_declared_dead() {
    // A suspicion starts within a second and lasts three seconds, so that the test can observe it.
    let mut go_flags = strings(&["--probe-interval", "200ms", "--probe-timeout", "100ms"]);
    go_flags.extend(strings(&["--suspicion-mult", "15"]));
    let mut all = cluster(&["a", "b", "c"], &Options { go_flags, ..Options::default() });
    // One peer stops by command, the other at the end of its input.
    let c = go_peer::end(all.pop().unwrap(), "shutdown");
    assert!(c.status.success());
    sees(&mut all[0], "c", "suspect");
    for peer in &mut all {
        assert_eq!(gone(peer, "c")["state"], "dead");
    }
    let mut b = all.pop().unwrap();
    b.input = None;
    assert!(go_peer::ended(b).status.success());
    assert_eq!(gone(&mut all[0], "b")["state"], "dead");
    sees(&mut all[0], "c", "dead");
    lists(&mut all[0], &["a"]);
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn go_peers_with_different_keys_or_labels_cannot_join() {
    let mut a = go_peer::start("a", &sealed().of_go());
    let others = [
        Options::default(),
        Options { keys: vec![], ..sealed() },
        Options { label: "green", ..sealed() },
        Options { keys: vec![OTHER_KEY], ..sealed() },
    ];
    for options in others {
        let mut b = go_peer::start("b", &options.of_go());
        let error = b.ask(&format!("join {}", a.addr), "error");
        assert!(error["error"].as_str().unwrap().contains(&a.addr), "{error}");
        assert!(b.event("error")["error"].as_str().unwrap().contains("no seed"));
    }
    // With a common key, the peer can join.
    let mut b = go_peer::start("b", &Options { keys: vec![OTHER_KEY], ..sealed() }.of_go());
    a.ask(&format!("keys install {OTHER_KEY}"), "keys");
    let keys = b.ask(&format!("keys install {KEY}"), "keys");
    assert_eq!(keys["keys"], json!([OTHER_KEY, KEY]));
    b.ask(&format!("join {}", a.addr), "joined");
    a.event_of("join", "b");
    assert_eq!(b.ask(&format!("keys activate {KEY}"), "keys")["keys"], json!([KEY, OTHER_KEY]));
    assert_eq!(b.ask(&format!("keys remove {OTHER_KEY}"), "keys")["keys"], json!([KEY]));
    b.ask("send a still here", "sent");
    assert_eq!(a.event("message")["text"], "still here");
    // The peer has logged the rejected joins.
    assert!(!go_peer::end(a, "quit").warnings.is_empty());
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn the_go_peer_decodes_packets_and_streams() {
    let ping = b"\x00\x82\xa4Node\xa3bar\xa5SeqNo\x2a";
    let decoded = json!({ "type": "ping", "SeqNo": 42, "Node": "626172",
        "SourceAddr": null, "SourcePort": 0, "SourceNode": "" });
    let mut in_stream = decoded.clone();
    in_stream["used"] = ping.len().into();
    let mut compound = vec![7, 3, 0, ping.len() as u8, 0, 2, 0, 9];
    compound.extend([ping.as_slice(), b"\x08x"].concat());
    let user = json!({ "type": "user", "payload": "78" });
    let truncated = json!({ "type": "compound", "truncated": 1 });
    let cases = [
        ("packet", ping.to_vec(), json!([decoded])),
        ("stream", [ping.as_slice(), b"more"].concat(), json!([in_stream])),
        ("packet", compound, json!([decoded, user, truncated])),
        ("packet", ping[..9].to_vec(), json!([{ "type": "ping", "error": "EOF" }])),
        (
            "packet",
            vec![99],
            json!([{ "type": "unknown 99", "error": "msg type (99) not supported" }]),
        ),
    ];
    let asked = cases.clone().map(|(kind, bytes, _)| (kind, bytes));
    assert_eq!(go_peer::decode(&asked), cases.map(|(.., expected)| expected));

    // More bytes than a pipe holds, in both directions.
    let many = vec![("packet", [b"\x08".as_slice(), &[b'x'; 1000]].concat()); 2000];
    let expected = json!([{ "type": "user", "payload": "78".repeat(1000) }]);
    assert!(go_peer::decode(&many).iter().all(|leaves| *leaves == expected));
}

#[test]
#[ignore = "needs Go: cargo test --workspace --test interop -- --ignored"]
fn the_go_peer_rejects_invalid_flags() {
    let good = ["--name", "a", "--bind", "127.0.0.1:0"];
    let cases: [&[&str]; 8] = [
        &["--name", ""],
        &["--bind", "127.0.0.1"],
        &["--compress", "perhaps"],
        &["--protocol", "x"],
        &["--delegate-versions", "1:2"],
        &["--key", "short"],
        &["--preset", "moon"],
        &["--frobnicate"],
    ];
    for bad in cases {
        let mut command = Command::new(go_peer::program());
        let output = command.args(good).args(bad).stdin(Stdio::null()).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{bad:?}: {error}");
        assert!(error.starts_with("error: ") && output.stdout.is_empty(), "{bad:?}: {error}");
    }
    // Go's library checks this flag, so the exit status is another one.
    let mut command = Command::new(go_peer::program());
    let output =
        command.args(good).args(["--protocol", "6"]).stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
}
