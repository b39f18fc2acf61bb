//! The handlers of a Serf pool lose no call.

use std::fs;
use std::time::{Duration, Instant};

use memberlist_tests::process::BOUND;
use memberlist_tests::program::TempDir;

use crate::control::ask;
use crate::serf::start_member;

fn logging_to(file: &str) -> String {
    format!("*=echo $SERF_EVENT $SERF_USER_EVENT $(cut -f1) >> {file}")
}

fn wait_for_line(file: &str, line: &str) -> String {
    let start = Instant::now();
    loop {
        let calls = fs::read_to_string(file).unwrap_or_default();
        if calls.lines().any(|call| call == line) {
            return calls;
        }
        assert!(start.elapsed() < BOUND, "{line} is missing in {calls}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_stop_runs_the_waiting_calls_and_a_restart_runs_only_the_missed_events() {
    let dir = TempDir::new("handlers-at-stop");
    let [log, snapshot] = ["log", "snapshot"].map(|name| dir.file(name));
    let flags = ["--event-handler", &logging_to(&log), "--snapshot", &snapshot];
    let mut a = start_member("a", &[]);
    a.ask("event old", "user_event");
    let mut b = start_member("b", &[&flags[..], &["--join", &a.addr]].concat());
    b.event("joined");
    b.ask("event last", "user_event");
    b.signal("INT");
    assert!(b.end().0.success());
    let calls = fs::read_to_string(&log).unwrap();
    assert!(calls.contains("user last") && calls.contains("member-leave b"), "{calls}");

    a.wait("the last event", |line| line["name"] == "last");
    a.ask("event missed", "user_event");
    let _b = start_member("b", &flags);
    let calls = wait_for_line(&log, "user missed");
    let events: Vec<&str> = calls.lines().filter(|call| call.starts_with("user")).collect();
    assert_eq!(events, ["user last", "user missed"]);
}

#[test]
fn each_event_reaches_the_handler_unless_it_is_coalesced() {
    let dir = TempDir::new("handlers-each");
    let log = dir.file("log");
    let socket = dir.file("a.sock");
    let mut a = start_member("a", &["--event-handler", &logging_to(&log), "--socket", &socket]);
    for words in [&["each", "1"][..], &["each", "2"], &["each", "3"], &["once", "--coalesce"]] {
        let output = ask(&dir, &[&["event", "--socket", &socket], words].concat());
        assert!(output.status.success(), "{output:?}");
        a.wait("the event", |line| line["event"] == "user_event" && line["name"] == words[0]);
    }
    a.say(&["event --coalesce latest"; 3].join("\n"));
    let calls = wait_for_line(&log, "user latest");
    assert_eq!(calls.matches("user each").count(), 3, "{calls}");
    assert!(calls.lines().any(|call| call == "user once"), "{calls}");
    a.signal("INT");
    assert!(a.end().0.success());
    let calls = fs::read_to_string(&log).unwrap();
    assert_eq!(calls.matches("user latest").count(), 1, "{calls}");
}
