//! Keys and labels from the command line: which agents can join, and how keys are replaced.

use std::io::BufRead;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use memberlist::security::{KeySize, KeyringFile, SecretKey};
use memberlist_tests::cluster::any_port;
use memberlist_tests::process::names;
use memberlist_tests::program::{Agent, TempDir, cluster, cluster_with, program, run_to_end};
use serde_json::{Value, json};

use crate::output::log_of;

pub(crate) fn keygen(flags: &[&str]) -> String {
    let output = run_to_end(&[&["keygen"], flags].concat());
    assert_eq!(output.status.code(), Some(0));
    assert!(output.stderr.is_empty());
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(text.lines().count(), 1, "{text}");
    text.trim_end().to_owned()
}

pub(crate) fn fingerprint(key: &str) -> String {
    SecretKey::from_base64(key).unwrap().fingerprint().to_string()
}

/// Returns the answer to `keys list`: each fingerprint, with the number of members that have the
/// key, and of those that encrypt with it.
pub(crate) fn keys(agent: &mut Agent) -> Vec<(String, u64, u64)> {
    let answer = agent.ask("keys list", "keys");
    assert_eq!(answer["done"], answer["members"], "{answer}");
    rows(&answer)
}

fn rows(answer: &Value) -> Vec<(String, u64, u64)> {
    let row = |key: &Value| {
        let number = |field: &str| key[field].as_u64().unwrap();
        let name = key["fingerprint"].as_str().unwrap().to_owned();
        (name, number("held_by"), number("primary_of"))
    };
    answer["keys"].as_array().unwrap().iter().map(row).collect()
}

#[test]
fn keygen_prints_only_a_key() {
    for (flags, size) in [
        (&[][..], KeySize::Bits256),
        (&["--bits", "128"], KeySize::Bits128),
        (&["--bits", "192"], KeySize::Bits192),
        (&["--bits", "256"], KeySize::Bits256),
    ] {
        let key = keygen(flags);
        assert_eq!(SecretKey::from_base64(&key).unwrap().size(), size);
        assert_ne!(key, keygen(flags));
    }
}

#[test]
fn after_a_rotation_agents_with_the_old_key_cannot_join() {
    let old = keygen(&[]);
    let flags = ["--preset", "local", "--label", "blue", "--key", &old];
    let [mut a, mut b] = cluster(["a", "b"], &flags);
    assert_eq!(keys(&mut a), [(fingerprint(&old), 2, 2)]);

    let answer = b.ask("keys rotate --force", "keys");
    let new = answer["key"].as_str().unwrap().to_owned();
    assert_ne!(new, fingerprint(&old));
    for agent in [&mut a, &mut b] {
        assert_eq!(keys(agent), [(new.clone(), 2, 2)]);
    }
    a.ask("send b still here", "sent");
    assert_eq!(b.event("message")["text"], "still here");

    let mut late = Agent::start("late", &[&flags[..], &["--join", &a.addr]].concat());
    let error = late.event("error");
    let reported = error["error"].as_str().unwrap();
    assert!(reported.contains("keys list") && reported.contains("labels"), "{reported}");
    assert!(!reported.contains(&old), "{reported}");
    assert_eq!(a.members(), ["a", "b"]);

    // An agent with the right key and another label cannot join either.
    let third = keygen(&[]);
    a.ask(&format!("keys rotate {third}"), "keys");
    let flags = ["--preset", "local", "--label", "red", "--key", &third, "--join", &a.addr];
    let mut red = Agent::start("red", &flags);
    let error = red.event("error");
    assert!(error["error"].as_str().unwrap().contains("label"), "{error}");
    let flags = ["--preset", "local", "--label", "blue", "--key", &third, "--join", &a.addr];
    let mut blue = Agent::start("blue", &flags);
    blue.event("joined");
    for agent in [&mut a, &mut b] {
        agent.event_of("join", "blue");
    }
}

#[test]
fn keys_are_installed_activated_and_removed_step_by_step() {
    let (old, new) = (keygen(&[]), keygen(&["--bits", "128"]));
    let (old_name, new_name) = (fingerprint(&old), fingerprint(&new));
    let [mut a, mut b] = cluster(["a", "b"], &["--preset", "local", "--key", &old]);

    // Steps that would cut off members are rejected.
    let error = a.ask(&format!("keys activate {new}"), "error");
    let reported = error["error"].as_str().unwrap();
    assert!(reported.contains("cut off a, b (does not have it)"), "{reported}");
    let error = a.ask(&format!("keys remove {old_name}"), "error");
    let reported = error["error"].as_str().unwrap();
    assert!(reported.contains("cut off a, b (still encrypts with it)"), "{reported}");
    let answer = a.ask(&format!("keys remove {new_name}"), "keys");
    assert_eq!(answer["note"], "no member had this key", "{answer}");
    let answer = a.ask(&format!("keys remove --force {old_name}"), "keys");
    assert_eq!(
        answer["failures"].as_object().unwrap().len(),
        2,
        "no member removes the key with which it encrypts"
    );

    let answer = a.ask(&format!("keys install {new}"), "keys");
    assert_eq!((&answer["step"], &answer["done"]), (&"install".into(), &2.into()));
    let mut expected = [(old_name.clone(), 2, 2), (new_name.clone(), 2, 0)];
    expected.sort();
    assert_eq!(keys(&mut b), expected);
    b.ask(&format!("keys activate {new_name}"), "keys");
    let answer = b.ask(&format!("keys remove {old}"), "keys");
    assert_eq!(rows(&answer), [(new_name, 2, 2)]);
    assert!(answer["note"].is_null(), "{answer}");
    assert_eq!(answer["keys"][0]["bits"], 128);
}

#[test]
fn a_keyring_file_is_created_and_updated() {
    let dir = TempDir::new("keyring");
    let (file, key) = (dir.file("keyring.json"), keygen(&[]));
    let mut a = Agent::start("a", &["--preset", "local", "--keyring", &file, "--key", &key]);
    let new = a.ask("keys rotate", "keys")["key"].as_str().unwrap().to_owned();
    let saved = KeyringFile::load(&file).unwrap().keys;
    let saved: Vec<String> = saved.iter().map(|key| key.fingerprint().to_string()).collect();
    assert_eq!((saved.len(), &saved[0]), (1, &new));
    drop(a);

    // The old key on the command line is ignored.
    let mut a = Agent::start("a", &["--preset", "local", "--keyring", &file, "--key", &key]);
    assert_eq!(keys(&mut a), [(new, 1, 1)]);

    // The error about an invalid file does not contain the file's keys.
    let bad = dir.file("bad.json");
    fs::write(&bad, format!("[{key:?}, \"{}\"]", &key[1..])).unwrap();
    let output = run_to_end(&["--name", "a", "--bind", &any_port(), "--keyring", &bad]);
    let reported = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{reported}");
    assert!(reported.contains("key 2: ") && !reported.contains(&key[8..24]), "{reported}");
    for (text, hint) in [(key.as_str(), r#"["KEY"]"#), ("[]", "has no keys")] {
        fs::write(&bad, text).unwrap();
        let output = run_to_end(&["--name", "a", "--bind", &any_port(), "--keyring", &bad]);
        let reported = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(reported.contains(hint) && !reported.contains(&key[8..24]), "{reported}");
    }
}

#[test]
fn info_and_keys_list_report_plaintext_until_the_last_step() {
    let key = keygen(&[]);
    let both = ["--no-encrypt-outgoing", "--no-verify-incoming"];
    for (flags, expected) in [
        (&both[..], json!({"sends": true, "accepts": true})),
        (&both[1..], json!({"sends": false, "accepts": true})),
        (&[], Value::Null),
    ] {
        let mut agent = Agent::start("a", &[&["--key", &key], flags].concat());
        assert_eq!(agent.ask("info", "info")["plaintext"], expected, "{flags:?}");
        assert_eq!(agent.ask("keys list", "keys")["plaintext"], expected, "{flags:?}");
    }
}

/// First the agents accept the key and the label, then they send them, then they require them. Each
/// step restarts one agent after another.
#[test]
fn a_running_cluster_changes_to_encryption_and_a_label() {
    let key = keygen(&[]);
    let given = ["--key", &key, "--label", "blue"];
    let accepted = [
        "--no-encrypt-outgoing",
        "--no-label-outgoing",
        "--no-verify-incoming",
        "--no-require-label",
    ];
    let steps =
        [[&given, &accepted[..]].concat(), [&given, &accepted[2..]].concat(), given.to_vec()];
    let [mut a, mut b] = cluster(["a", "b"], &["--preset", "local"]);
    for flags in steps {
        for name in ["a", "b"] {
            let (old, other) = if name == "a" { (&mut a, &mut b) } else { (&mut b, &mut a) };
            old.say("quit");
            other.event_of("leave", name);
            let join = ["--preset", "local", "--join", &other.addr];
            let mut new = Agent::start(name, &[&join[..], &flags].concat());
            new.event("joined");
            // Both must know each other before the next one leaves. Otherwise its leave message
            // reaches no member.
            new.event_of("join", other.name);
            other.event_of("join", name);
            *old = new;
        }
    }
    assert_eq!(keys(&mut a), [(fingerprint(&key), 2, 2)]);
    let mut plain = Agent::start("plain", &["--preset", "local", "--join", &a.addr]);
    let error = plain.event("error");
    assert!(error["error"].as_str().unwrap().contains("label"), "{error}");
    assert_eq!(names(&a.ask("members", "members")["members"]), ["a", "b"]);
}

#[test]
fn the_key_flag_keeps_the_keyring_file_of_the_settings() {
    let dir = TempDir::new("flag-and-file");
    let [settings, ring] = ["settings.toml", "ring"].map(|name| dir.file(name));
    fs::write(&settings, format!("[encryption]\nkeyring_file = {ring:?}\n")).unwrap();
    let mut agent = Agent::start("a", &["--config", &settings, "--key", &keygen(&[])]);
    let rotated = agent.ask("keys rotate", "keys");
    assert_eq!(rotated["key"], KeyringFile::load(&ring).unwrap().keys[0].fingerprint().to_string());
    assert_eq!(rotated["unsaved"], serde_json::json!([]));
    assert_eq!(agent.ask("info", "info")["keyring"]["unsaved"], false);
}

#[test]
fn an_incomplete_key_step_has_a_failing_exit_status() {
    let dir = TempDir::new("incomplete");
    let [socket, directory, ring] = ["socket", "keys", "keys/ring"].map(|name| dir.file(name));
    fs::create_dir(&directory).unwrap();
    let mut agent =
        Agent::start("a", &["--socket", &socket, "--keyring", &ring, "--key", &keygen(&[])]);
    fs::remove_dir_all(&directory).unwrap();
    let install = run_to_end(&["keys", "install", &keygen(&[]), "--socket", &socket]);
    assert_eq!(install.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&install.stdout).contains("0 of 1"), "{install:?}");
    let list = run_to_end(&["keys", "list", "--socket", &socket]);
    assert_eq!(list.status.code(), Some(0));
    assert!(String::from_utf8_lossy(&list.stdout).contains("a: cannot store its keys"), "{list:?}");
    assert_eq!(agent.ask("info", "info")["keyring"]["unsaved"], true);
}

#[test]
fn a_key_is_read_from_a_file_and_a_grace_period_keeps_the_old_one() {
    let dir = TempDir::new("key-file");
    let (old, new, file) = (keygen(&[]), keygen(&[]), dir.file("new key"));
    fs::write(&file, format!("\u{feff}{new}\r\n")).unwrap();
    let [mut a, _b] = cluster(["a", "b"], &["--preset", "local", "--key", &old]);
    let line = serde_json::to_string(&["keys", "rotate", "--file", &file, "--grace=1d"]).unwrap();
    let answer = a.ask(&line, "keys");
    assert_eq!(answer["key"], fingerprint(&new));
    let graces: Vec<_> = answer["keys"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|key| key["removed_in_s"].as_u64())
        .collect();
    assert!(matches!(graces[..], [86_000..=86_400]), "{answer}");
    assert!(
        a.ask("keys give-up b", "error")["error"].as_str().unwrap().contains("not a failed member")
    );
}

#[cfg(unix)]
#[test]
fn a_named_pipe_is_no_keyring() {
    let dir = TempDir::new("key-pipe");
    let pipe = dir.file("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let output = run_to_end(&["--name", "a", "--bind", &any_port(), "--keyring", &pipe]);
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("not a regular file"), "{output:?}");
}

#[test]
fn a_key_with_half_of_its_messages_causes_a_warning() {
    let dir = TempDir::new("key-count");
    let (key, file) = (keygen(&[]), dir.file("ring"));
    fs::write(
        format!("{file}.history"),
        format!("primary {} 0 {}\r\n", fingerprint(&key), 1_u64 << 31),
    )
    .unwrap();
    let mut agent = Command::new(program())
        .args(["--name", "a", "--bind", &any_port(), "--key", &key, "--keyring", &file])
        .env_remove("RUST_LOG")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let log = log_of(&mut agent);
    let (found, warning) = mpsc::channel();
    thread::spawn(move || {
        found.send(log.lines().map(Result::unwrap).find(|line| line.contains("half of the 2^32")))
    });
    let warning = warning.recv_timeout(Duration::from_secs(60));
    agent.kill().unwrap();
    agent.wait().unwrap();
    assert!(warning.unwrap().unwrap().contains(&fingerprint(&key)));
}

#[test]
fn keys_and_seeds_are_accepted_as_people_type_them() {
    let standard = "+/v/+/v/+/v/+/v/+/v/+A==";
    let url_safe = "-_v_-_v_-_v_-_v_-_v_-A";
    let seed = Agent::start("a", &["--key", standard]);
    let seeds = format!("127.0.0.1:1,dns+{}", seed.addr);
    let mut joiner = Agent::start("b", &["--key", url_safe, "--join", &seeds]);
    assert_eq!(joiner.event("joined")["members"], 2);

    let installed = joiner.ask(&format!("keys install {}", "5a".repeat(16)), "keys");
    assert!(installed["note"].as_str().unwrap().contains("hexadecimal"), "{installed}");
}

#[test]
fn a_rotation_reports_that_it_was_resumed_and_which_key_admits_a_given_up_member() {
    let (dir, key) = (TempDir::new("resumed"), keygen(&[]));
    let [mut a, b] = cluster_with(["a", "b"], |name| {
        ["--preset", "local", "--key", &key, "--keyring", &dir.file(name)].map(String::from).into()
    });
    drop(b);
    a.event_of("dead", "b");
    a.ask("keys rotate", "error");
    assert_eq!(a.ask("keys rotate --grace 1d", "keys")["resumed"], true);

    a.ask("keys give-up b", "keys");
    let rotated = a.ask("keys rotate --grace 1d", "keys");
    assert_eq!(rotated["resumed"], false);
    for row in rotated["keys"].as_array().unwrap() {
        assert_eq!(
            row["still_admits"][0] == "b",
            row["fingerprint"] != rotated["key"],
            "{rotated}"
        );
    }
}
