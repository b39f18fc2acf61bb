//! The join key in flags and settings files, and keyring files that no rotation can replace.

use std::fs;
use std::process::{Command, Stdio};

use memberlist_tests::cluster::any_port;
use memberlist_tests::program::{Agent, TempDir, program, run_to_end};

use crate::keys::{fingerprint, keygen};

/// Writes a file with a new key, and returns its path and the key.
fn key_file(dir: &TempDir) -> (String, String) {
    let path = dir.file("key.json");
    let key = keygen(&[]);
    fs::write(&path, format!("[\"{key}\"]\n")).unwrap();
    (path, key)
}

#[test]
fn agents_with_only_the_join_key_join_after_a_forced_rotation() {
    let dir = TempDir::new("join-key");
    let (path, key) = key_file(&dir);
    let mut a = Agent::start("a", &["--preset", "local", "--join-key-file", &path]);
    let rotated = a.ask("keys rotate --force", "keys");
    assert!(rotated["note"].as_str().unwrap().contains("join key"), "{rotated}");
    assert_eq!(rotated["join_keys"][0]["fingerprint"], fingerprint(&key));

    let tables = [("b", "encryption"), ("c", "agent")];
    for (name, table) in tables {
        let settings = dir.file(&format!("{name}.toml"));
        fs::write(
            &settings,
            format!("[{table}]\njoin_key_file = {path:?}\nrotate_every = \"30d\"\n"),
        )
        .unwrap();
        let mut joiner = Agent::start(name, &["--config", &settings, "--join", &a.addr]);
        assert_eq!(joiner.event("primary_key")["key"], rotated["key"]);
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), format!("[\"{key}\"]\n"));
}

#[test]
fn the_flag_replaces_the_join_key_of_the_settings() {
    let dir = TempDir::new("join-key-flag");
    let (path, key) = key_file(&dir);
    let settings = dir.file("settings.toml");
    let old_dir = TempDir::new("join-key-flag-old");
    let (old_path, old) = key_file(&old_dir);

    for entry in [format!("join_keys = [{old:?}]"), format!("join_key_file = {old_path:?}")] {
        fs::write(&settings, format!("[encryption]\n{entry}\n")).unwrap();
        let mut agent = Agent::start("a", &["--config", &settings, "--join-key-file", &path]);
        let listed = agent.ask("keys list", "keys").to_string();
        assert!(listed.contains(&fingerprint(&key)), "{listed}");
        assert!(!listed.contains(&fingerprint(&old)), "{listed}");
    }
}

#[test]
fn a_list_names_members_without_a_join_key_and_an_exclusion_names_absent_ones() {
    let dir = TempDir::new("join-key-exclusion");
    let (old_path, old) = key_file(&dir);
    let new = keygen(&[]);
    let both = dir.file("both.json");
    fs::write(&both, format!("[{old:?}, {new:?}, {new:?}]")).unwrap();
    let mut a = Agent::start("a", &["--join-key-file", &both]);
    let mut b = Agent::start("b", &["--join-key-file", &old_path, "--join", &a.addr]);
    a.event_of("join", "b");

    let listed = a.ask("keys list", "keys");
    let rows = listed["join_keys"].as_array().unwrap();
    let row = rows.iter().find(|row| row["fingerprint"] == fingerprint(&new)).unwrap();
    assert_eq!(row["held_by"], 1, "{row}");
    assert_eq!(row["missing_at"], serde_json::json!(["b"]));

    b.ask("leave", "left");
    a.event_of("leave", "b");
    let excluded = a.ask(&format!("keys activate {} --force", fingerprint(&new)), "keys");
    assert_eq!(excluded["missed_exclusion"], serde_json::json!(["b"]));
}

#[test]
fn a_missing_keyring_file_beside_a_join_key_gets_the_first_rotated_key() {
    let dir = TempDir::new("join-key-keyring");
    let (path, key) = key_file(&dir);
    let keyring = dir.file("keyring.json");
    let flags = ["--preset", "local", "--join-key-file", &path, "--keyring", &keyring];
    let rotated = Agent::start("a", &flags).ask("keys rotate", "keys");

    assert!(!fs::read_to_string(&keyring).unwrap().contains(&key));
    assert_eq!(Agent::start("a", &flags).ask("info", "info")["key"], rotated["key"]);
}

#[test]
fn wrong_uses_of_the_join_key_are_rejected_without_showing_it() {
    let dir = TempDir::new("join-key-errors");
    let (path, key) = key_file(&dir);
    let cases = [
        (&["--join-key-file", &key][..], "not a key"),
        (&["--join-key-file", &path, "--keyring", &path], "each rotation overwrites"),
        (&["--join-key-file", "/no/such/file"], "/no/such/file"),
        (&["--join-key-file", &path, "--wire", "hashicorp"], "native wire format"),
        (&["serf", "--join-key-file", &path], "--join-key-file needs the native"),
    ];
    for (flags, says) in cases {
        let output = run_to_end(&[flags, &["--name", "a", "--bind", &any_port()]].concat());
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(says), "{flags:?}: {error}");
        assert!(!error.contains(&key), "{error}");
    }
}

#[test]
fn a_keyring_that_is_mounted_as_a_single_file_fails_only_with_a_schedule() {
    let dir = TempDir::new("mounted keyring");
    let (path, _) = key_file(&dir);
    let mounted = |then: &str| {
        let script = format!(r#"mount --bind "$0" "$0" && {then}"#);
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", &script, &path]);
        command.env_remove("RUST_LOG").stdin(Stdio::null());
        command
    };
    if !mounted("true").output().is_ok_and(|done| done.status.success()) {
        return memberlist_tests::skip::report("user-namespaces");
    }

    for (more, starts) in [(&[][..], true), (&["--rotate-every", "30d"], false)] {
        let flags = ["--name", "a", "--bind", &any_port(), "--keyring", &path];
        let mut command = mounted(r#"echo quit | "$@""#);
        let output = command.arg(program()).args(flags).args(more).output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert!(log.contains("mounted as a single file"), "{log}");
        assert_eq!(output.status.success(), starts, "{log}");
    }
}
