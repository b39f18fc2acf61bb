//! The agent when a disk is full.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStderr, Command, Stdio};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{events, wait_for_end};
use memberlist_tests::program::{Agent, KEY, TempDir, program};
use serde_json::Value;

use crate::output::log_of;
use crate::terminal::Lines;

/// Returns the first line of the log that contains the text.
fn logged(log: &mut BufReader<ChildStderr>, text: &str) -> String {
    let line = log.lines().map(Result::unwrap).find(|line| line.contains(text));
    line.unwrap_or_else(|| panic!("{text:?} is not in the log"))
}

/// Every write to `/dev/full` fails as on a full disk.
#[test]
fn an_agent_whose_output_is_full_stays_a_member() {
    let mut a = Agent::start("a", &["--preset", "local"]);
    let mut b = Command::new(program())
        .args(["--name", "b", "--bind", &any_port(), "--preset", "local", "--join", &a.addr])
        .env_remove("RUST_LOG")
        .stdin(Stdio::piped())
        .stdout(File::options().write(true).open("/dev/full").unwrap())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = log_of(&mut b);
    logged(&mut log, "No space left on device");
    a.event_of("join", "b");
    let mut input = b.stdin.take().unwrap();
    input.write_all(b"members\nmeta still here\n").unwrap();
    assert_eq!(a.event_of("update", "b")["meta"], "still here");
    input.write_all(b"quit\n").unwrap();
    a.event_of("leave", "b");
    let reported = logged(&mut log, "error: could not write the output");
    assert!(reported.contains("lost lines: "), "{reported}");
    assert_eq!(wait_for_end(&mut b).code(), Some(1));
}

/// Mounts a disk of 64 KiB and 8 inodes, and runs a shell `script` with the disk as `$0` and the
/// agent's command line as `$@`.
///
/// The disk is in a mount namespace of the agent. Returns `None` if that is not allowed.
fn start_on_small_disk(disk: &str, script: &str, command: &str) -> Option<Child> {
    fs::create_dir(disk).unwrap();
    let unshare = ["--map-root-user", "--mount"];
    let mount = r#"mount -t tmpfs -o size=64k,nr_inodes=8 tmpfs "$0""#;
    let allowed = Command::new("unshare").args(unshare).args(["sh", "-c", mount, disk]).output();
    if !allowed.is_ok_and(|done| done.status.success()) {
        memberlist_tests::skip::report("user-namespaces");
        return None;
    }
    let start = format!("{mount} && {script}");
    let child = Command::new("unshare")
        .args(unshare)
        .args(["sh", "-c", &start, disk])
        .arg(program())
        .args([command, "--name", "a", "--bind", &any_port(), "--json"])
        .env_remove("RUST_LOG")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    Some(child.unwrap())
}

#[test]
fn lines_lost_on_a_full_disk_are_counted_once_it_has_space() {
    let dir = TempDir::new("full");
    let disk = dir.file("disk");
    let script = r#"head -c 61440 /dev/zero > "$0/other" && exec "$@" > "$0/lines""#;
    let Some(mut agent) = start_on_small_disk(&disk, script, "run") else { return };
    let mut log = log_of(&mut agent);
    let mut input = agent.stdin.take().unwrap();
    let in_namespace = |file: &str| format!("/proc/{}/root{disk}/{file}", agent.id());

    // An answer to `help` has more than 1 KiB. Some answers may come after the removal, so all of
    // them fit the disk.
    input.write_all(&b"help\n".repeat(8)).unwrap();
    logged(&mut log, "could not write to standard output");
    fs::remove_file(in_namespace("other")).unwrap();
    input.write_all(b"members\n").unwrap();
    let reported = logged(&mut log, "lost_lines=");

    let file = Lines(in_namespace("lines"));
    file.event("members");
    let text = fs::read_to_string(&file.0).unwrap();
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let written = events(&lines).iter().filter(|event| **event == "help").count();
    assert!(reported.contains(&format!("lost_lines={}", 8 - written)), "{reported}: {text}");
    assert_eq!(events(&lines).last(), Some(&"members"), "{text}");
    input.write_all(b"quit\n").unwrap();
    assert_eq!(wait_for_end(&mut agent).code(), Some(0));
}

#[test]
fn an_agent_starts_with_its_files_on_a_full_disk() {
    let keyring = format!("[\"{KEY}\"]");
    for (command, content, flags) in
        [("serf", "clock: 1", "--snapshot"), ("run", &keyring, "--rotate-every 1h --keyring")]
    {
        let dir = TempDir::new("full-start");
        let script = format!(
            r#"cd "$0" && echo '{content}' > file && touch 1 2 3 4 5 6 && exec "$@" {flags} file"#
        );
        let Some(mut agent) = start_on_small_disk(&dir.file("disk"), &script, command) else {
            return;
        };
        let mut log = log_of(&mut agent);
        logged(&mut log, "until the disk has space");
        agent.stdin.take().unwrap().write_all(b"quit\n").unwrap();
        assert_eq!(wait_for_end(&mut agent).code(), Some(0), "{command}");
    }
}
