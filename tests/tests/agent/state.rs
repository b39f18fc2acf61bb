//! The `state` commands, on standard input and over the control socket.

use std::io::{BufRead, Read};
use std::process::{Command, Output};
use std::time::Instant;

use memberlist::{Builder, Config, MemberState};
use memberlist_tests::cluster::{localhost, start_net};
use memberlist_tests::process::{BOUND, events};
use memberlist_tests::program::{Agent, TempDir, cluster, program};
use serde_json::{Value, json};

use crate::control::{ask, json, start, subscribe};
use crate::serf::start_member;

fn entry(name: &str, key: &str, text: &str) -> Value {
    json!({"name": name, "key": key, "bytes": text.len(), "text": text})
}

fn deletion(name: &str, key: &str) -> Value {
    json!({"name": name, "key": key, "deleted": true})
}

fn assert_fails(output: &Output, expected: &str) {
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
}

fn assert_error(agent: &mut Agent, command: &str, expected: &str) {
    let error = agent.ask(command, "error");
    assert!(error["error"].as_str().unwrap().contains(expected), "{expected}: {error}");
}

#[test]
fn a_watch_on_standard_input_reports_batches_and_blocks_no_command() {
    let [mut a, mut b] = cluster(["a", "b"], &["--preset", "local"]);
    assert_eq!(b.ask("state watch s/", "state_snapshot")["entries"], json!([]));
    a.ask("state set other two  words", "state_set");
    assert_eq!(a.ask("state set s/1=x s/2=", "state_set")["keys"], json!(["s/1", "s/2"]));
    let change = b.event("state_change");
    assert_eq!(change["entries"], json!([entry("a", "s/1", "x"), entry("a", "s/2", "")]));
    assert!(change["at"].is_string(), "{change}");
    let other = entry("a", "other", "two  words");
    assert_eq!(b.ask("state get a other", "state_get")["entries"], json!([other]));
    assert_eq!(b.ask("state get b", "state_get")["entries"], json!([]));

    a.ask("state delete s/1 s/2 missing", "state_delete");
    let deletions = json!([deletion("a", "s/1"), deletion("a", "s/2")]);
    assert_eq!(b.event("state_change")["entries"], deletions);

    // The second watch replaces the first, so `s/3` is not reported.
    assert_eq!(b.ask("state watch o", "state_snapshot")["entries"], json!([other]));
    b.ask("state set s/3 y", "state_set");
    assert_eq!(b.ask("state get", "state_get")["entries"], json!([other, entry("b", "s/3", "y")]));
    a.ask("leave", "left");
    assert_eq!(b.event("state_change")["entries"], json!([deletion("a", "other")]));
    b.event_of("leave", "a");
    assert_error(&mut b, "state get a", "is gone (left)");
    assert_eq!(a.ask("state get a", "state_get")["entries"], json!([other]));

    b.say("quit");
    let (status, remaining) = b.end();
    assert_eq!((status.code(), events(&remaining).last()), (Some(0), Some(&"stopped")));
    assert!(!events(&remaining).contains(&"state_change"), "{remaining:#?}");
}

#[test]
fn the_exit_status_shows_whether_a_key_exists() {
    let dir = TempDir::new("state-status");
    let _a = start(&dir, "a", &[]);
    json(&ask(&dir, &["state", "set", "motd", "two words", "--json"]));
    let text = String::from_utf8(ask(&dir, &["state", "get", "a", "motd"]).stdout).unwrap();
    assert!(text.ends_with(" 1 key\n  a  motd  \"two words\"\n"), "{text}");
    json(&ask(&dir, &["state", "delete", "motd", "--json"]));
    assert_fails(&ask(&dir, &["state", "get", "a", "motd"]), "\"a\" has no key \"motd\"");
    assert_fails(&ask(&dir, &["state", "get", "b"]), "no member is called \"b\"");
    assert_fails(&ask(&dir, &["state", "watch", "a", "b"]), "too many arguments");
    assert_eq!(ask(&dir, &["state", "delete", "k", "--force"]).status.code(), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_values_of_peers_stay_text_and_lose_nothing() {
    let dir = TempDir::new("state-binary");
    let mut a = start(&dir, "a", &[]);
    let hostile = "\u{1b}[2J\n\u{9b}\u{202e}";
    let node = start_net(localhost(), Builder::new(Config::local("b"))).await;
    node.set_state(hostile, hostile).await.unwrap();
    node.set_state("binary", b"\xff\x1b").await.unwrap();
    a.ask("state watch", "state_snapshot");
    node.join([a.addr.clone()]).await.unwrap();
    let binary = json!({"name": "b", "key": "binary", "bytes": 2, "text": "\u{fffd}\u{1b}", "base64": "/xs="});
    assert_eq!(a.event("state_change")["entries"], json!([entry("b", hostile, hostile), binary]));
    for (command, lines) in [(&["state", "get"][..], 3), (&["state", "get", "--json"], 1)] {
        let text = String::from_utf8(ask(&dir, command).stdout).unwrap();
        assert_eq!(text.lines().count(), lines, "{text:?}");
        assert!(
            text.contains("/xs=") && !text.contains(['\u{1b}', '\u{9b}', '\u{202e}']),
            "{text:?}"
        );
    }
    let run_id = node.local_member().unwrap().run_id().unwrap().to_string();
    assert_eq!(a.ask("members", "members")["members"][1]["run_id"], run_id);
    node.shutdown().await;
}

#[test]
fn the_largest_values_pass_and_larger_ones_name_their_limit() {
    let dir = TempDir::new("state-limits");
    let mut a = start(&dir, "a", &[]);
    // JSON needs six bytes for this character, so the answer of `get` has more than 5 MiB.
    let value = "\u{1}".repeat(MemberState::MAX_VALUE_BYTES);
    json(&ask(&dir, &["state", "set", "k0", &value, "--json"]));
    let pairs: Vec<String> = (1..15).map(|i| format!("k{i}={value}")).collect();
    a.ask(&format!("state set {}", pairs.join(" ")), "state_set");
    assert_fails(&ask(&dir, &["state", "set", "k", &format!("{value}x")]), "the limit is 65536");
    assert_error(&mut a, &format!("state set small=1 k15={value}"), "the limit is 1 MiB");
    assert_error(&mut a, "state set =1", "the key is 0 bytes long");
    assert_error(&mut a, &format!("state set k {}", "x".repeat(3 << 20)), "2097152 bytes");

    let all = json(&ask(&dir, &["state", "get", "--json"]));
    let entries = all["entries"].as_array().unwrap();
    assert_eq!(entries.len(), 15);
    assert!(entries.iter().all(|entry| entry["text"] == value));
}

#[test]
fn hashicorps_format_and_serf_pools_reject_all_state_commands() {
    let dir = TempDir::new("state-wire");
    let mut a = start(&dir, "a", &["--wire", "hashicorp"]);
    let mut pool = start_member("b", &[]);
    for command in ["state set k v", "state delete k", "state get", "state watch"] {
        assert_error(&mut a, command, "use the mixed or native format");
        assert_fails(&ask(&dir, &command.split(' ').collect::<Vec<_>>()), "--wire");
        assert_error(&mut pool, command, "use tags");
    }
}

#[test]
fn the_watch_subcommand_prints_changes_until_the_agent_stops() {
    let dir = TempDir::new("state-watch");
    let mut a = start(&dir, "a", &[]);
    let mut command = Command::new(program());
    command.args(["state", "watch", "--json"]).env("XDG_RUNTIME_DIR", dir.file(""));
    let mut watch = Agent::spawn_client("watch", command);
    assert_eq!(watch.event("state_snapshot")["entries"], json!([]));
    a.ask("state set k v", "state_set");
    assert_eq!(watch.event("state_change")["entries"], json!([entry("a", "k", "v")]));
    a.say("quit");
    let (status, remaining) = watch.end();
    assert_eq!((status.code(), remaining), (Some(0), vec![]));
}

#[test]
fn slow_watchers_block_no_command_and_free_their_places() {
    let dir = TempDir::new("state-slow");
    let path = dir.file("a.sock");
    let mut a = start(&dir, "a", &["--socket", &path]);
    let watch = || subscribe(&path, "state watch");
    let mut clients: Vec<_> = (0..32).map(|_| watch()).collect();
    assert!(clients.iter().all(|(_, first)| first.contains("snapshot")));
    assert!(watch().1.contains("32 clients watch"));

    // No client reads, and the changes exceed the buffers of the sockets.
    for version in 0..30 {
        a.ask(&format!("state set k {version}{}", "x".repeat(60_000)), "state_set");
    }
    json(&ask(&dir, &["state", "set", "k", "latest", "--json", "--socket", &path]));
    assert!(clients[0].0.by_ref().lines().any(|line| line.unwrap().contains("latest")));

    drop(clients);
    let deadline = Instant::now() + BOUND;
    let mut successors = Vec::new();
    while successors.len() < 32 {
        assert!(Instant::now() < deadline, "only {} places are free", successors.len());
        successors.extend(Some(watch()).filter(|(_, first)| first.contains("snapshot")));
    }
}
