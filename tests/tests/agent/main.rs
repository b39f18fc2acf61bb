//! Tests of the agent program, which they drive like a script.
//!
//! The tests wait for lines of output, not for fixed times. Each wait has a limit that only a
//! faulty agent reaches.
#![cfg(unix)]

mod control;
mod crashes;
mod defaults;
mod deploy;
mod files;
mod foreign;
#[cfg(target_os = "linux")]
mod full_disk;
mod habits;
mod hosts;
mod join_key;
mod keys;
mod large_hello;
mod names;
mod namespaces;
mod narrow_path;
mod observability;
mod only_tcp;
mod output;
mod overrides;
mod quic_paths;
mod readiness;
#[cfg(target_os = "linux")]
mod sandbox;
mod serf;
mod serf_config;
mod serf_handlers;
mod settings;
mod state;
mod stolen_key;
mod stopping;
mod terminal;
mod tls;
mod upgrade;
mod zones;

use std::io::{Read, Write};
use std::net::UdpSocket;
use std::process::{Command, Stdio};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, events, names, wait_for_end};
use memberlist_tests::program::{Agent, CUT_KEY, KEY, cluster, program, run_to_end};
use serde_json::Value;

#[test]
fn three_agents_join_and_exchange_messages() {
    let [mut a, mut b, mut c] =
        cluster(["a", "b", "c"], &["--preset", "local", "--meta", "zone=1"]);
    for agent in [&mut a, &mut b, &mut c] {
        let answer = agent.ask("members", "members");
        assert_eq!(names(&answer["members"]), ["a", "b", "c"]);
        assert_eq!(names(&answer["gone"]), [""; 0]);
        let last = &answer["members"][2];
        assert_eq!((&last["meta"], &last["state"]), (&"zone=1".into(), &"alive".into()));
    }

    assert_eq!(a.ask("broadcast hello,  you ", "broadcast")["bytes"], 12);
    for agent in [&mut b, &mut c] {
        let message = agent.event("message");
        assert_eq!(message["text"], "hello,  you ", "{message}");
        assert_eq!((&message["name"], &message["reliable"]), (&"a".into(), &false.into()));
    }

    assert_eq!(b.ask("send c käse \u{1}", "sent")["name"], "c");
    let message = c.wait("the reliable message", |line| line["reliable"] == true);
    assert_eq!((&message["text"], &message["bytes"]), (&"käse \u{1}".into(), &7.into()));

    let pong = c.ping("a");
    assert_eq!((&pong["name"], &pong["addr"]), (&"a".into(), &a.addr.as_str().into()));
    assert!(pong["rtt_ms"].as_f64().unwrap() > 0.0, "{pong}");

    a.ask("meta zone=2", "meta");
    for agent in [&mut a, &mut b, &mut c] {
        let update = agent.event_of("update", "a");
        assert_eq!(update["meta"], "zone=2", "{update}");
    }
    assert_eq!(a.ask("meta", "meta")["meta"], "");
    assert_eq!(b.event_of("update", "a")["meta"], "");

    let stats = a.ask("stats", "stats");
    assert_eq!(stats["members"], 3, "{stats}");
    assert!(stats["counts"]["packets_sent"].as_u64().unwrap() > 0, "{stats}");
    // A busy machine can stall the agent, and can raise its score for a while.
    let is_stall = |finding: &Value| finding.as_str().unwrap().contains("was stalled");
    let began = std::time::Instant::now();
    loop {
        let health = a.ask("health", "health");
        if health["score"] == 0 && health["findings"].as_array().unwrap().iter().all(is_stall) {
            break;
        }
        assert!(began.elapsed() < BOUND, "{health}");
    }
    let why = a.ask("explain b", "explain");
    assert!(why["text"][0].as_str().unwrap().contains("has been alive for"), "{why}");

    let help = a.ask("help", "help");
    assert!(help["commands"]["quit"].is_string(), "{help}");
}

#[test]
fn a_stopped_agent_is_declared_dead_with_a_reason() {
    let [mut a, mut b, c] = cluster(["a", "b", "c"], &["--preset", "local"]);
    // Crash detection could declare a killed agent dead without a suspicion.
    c.signal("STOP");
    for agent in [&mut a, &mut b] {
        agent.event_of("suspect", "c");
        let dead = agent.event_of("dead", "c");
        assert_eq!(dead["state"], "dead", "{dead}");
        let reason = dead["reason"].as_str().unwrap();
        assert!(reason.starts_with("declared dead by"), "{reason}");
        let answer = agent.ask("members", "members");
        assert_eq!(names(&answer["members"]), ["a", "b"]);
        assert_eq!(names(&answer["gone"]), ["c"]);
        let why = agent.ask("explain c", "explain");
        let text = why["text"].to_string();
        assert!(text.contains("has been dead for") && text.contains("declared dead by"), "{why}");
    }
}

#[test]
fn signals_and_quit_send_a_leave_message() {
    let [mut a, b, c, d] = cluster(["a", "b", "c", "d"], &["--preset", "local"]);
    // The agents leave one after another. A leave message goes to two members, which must be alive
    // to forward it.
    for (mut agent, signal) in [(b, Some("SIGTERM")), (c, Some("SIGINT")), (d, None)] {
        match signal {
            Some(signal) => agent.signal(signal.trim_start_matches("SIG")),
            None => agent.say("quit"),
        }
        let leave = a.event_of("leave", agent.name);
        assert_eq!(leave["state"], "left", "{leave}");
        let (status, remaining) = agent.end();
        assert_eq!(status.code(), Some(0));
        let leaving = remaining.iter().find(|line| line["event"] == "leaving");
        assert_eq!(leaving.map(|line| line["signal"].as_str()), signal.map(Some));
        assert_eq!(events(&remaining).last(), Some(&"stopped"), "{remaining:#?}");
    }
    assert_eq!(a.members(), ["a"]);
}

#[test]
fn a_signal_stops_the_agent_during_a_command() {
    let mut a = Agent::start("a", &["--preset", "wan"]);
    // A peer that accepts the connection and sends nothing.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    a.say(&format!("join {}", silent.local_addr().unwrap()));
    let _stream = silent.accept().unwrap();
    a.signal("TERM");
    let (status, remaining) = a.end();
    assert_eq!((status.code(), events(&remaining).last()), (Some(0), Some(&"stopped")));
}

#[test]
fn an_agent_that_left_may_join_again() {
    let [mut a, mut b] = cluster(["a", "b"], &["--preset", "local"]);
    for round in 0..2 {
        assert_eq!(b.ask("leave", "left")["name"], "b");
        a.event_of("leave", "b");
        assert_eq!(a.members(), ["a"]);
        b.event_of("leave", "b");
        b.ask("leave", "left");
        let error = b.ask("broadcast to nobody", "error");
        assert_eq!(error["command"], "broadcast", "{error}");

        let (addr, meta) = (a.addr.clone(), format!("round {round}"));
        b.ask(&format!("meta {meta}"), "meta");
        let joined = b.ask(&format!("join {addr}"), "joined");
        assert_eq!(joined["members"], 2, "{joined}");
        let join = a.event_of("join", "b");
        assert_eq!(join["meta"], meta.as_str(), "{join}");
        b.event_of("join", "b");
        assert_eq!(b.members(), ["a", "b"]);
        b.ask("send a back", "sent");
        a.wait("the message", |line| line["text"] == "back");
    }
}

#[test]
fn invalid_flags_are_rejected_with_one_line() {
    let long = "n".repeat(256);
    let meta = "m".repeat(513);
    let name = ["--name", "a"];
    let bind = ["--bind", &any_port()];
    let label = "l".repeat(256);
    let quic = ["--transport", "quic"];
    let files = ["--tls-cert", "no such.pem", "--tls-key", "b", "--tls-ca", "c"];
    let cases: [(&[&[&str]], &str); 51] = [
        (&[], "--bind"),
        (&[&bind, &["--name", ""]], "empty"),
        (&[&bind, &["--name", "a b"]], "one word"),
        (&[&bind, &["--name", "a\nb"]], "one word"),
        (&[&bind, &["--name", &long]], "255"),
        (&[&name, &["--bind", "127.0.0"]], "--bind"),
        (&[&name, &["--bind", "127.0.0.1:70000"]], "--bind"),
        (&[&name, &bind, &["--advertise", "0.0.0.0:1"]], "--advertise"),
        (&[&name, &bind, &["--join", "127.0.0.1:x"]], "not a port"),
        (&[&name, &bind, &["--join", "a b:1"]], "--join \"a b:1\": a host has no spaces"),
        (&[&name, &bind, &["--join", "a/b\u{1}"]], "--join \"a/b\\u{1}\": a host has no"),
        (&[&name, &bind, &["--preset", "moon"]], "lan, wan, local"),
        (&[&name, &bind, &["--meta", &meta]], "513"),
        (&[&name, &bind, &["--frobnicate"]], "--frobnicate"),
        (&[&name, &bind, &["--label", &label]], "255"),
        (&[&name, &bind, &["--no-encrypt-outgoing"]], "--key or --keyring"),
        (&[&name, &bind, &["--no-verify-incoming"]], "--key or --keyring"),
        (&[&name, &bind, &["--accept-v0"]], "--key or --keyring"),
        (&[&name, &bind, &["--key", KEY, "--rotate-every", "1d"]], "--keyring or --join-key-file"),
        (&[&name, &bind, &["--key", KEY, "--grace-period", "1d"]], "without --rotate-every"),
        (&[&name, &bind, &["--no-label-outgoing"]], "--label"),
        (&[&name, &bind, &["--no-require-label"]], "--label"),
        (&[&name, &bind, &["--delegate-versions", "1:2:3"]], "CUR from MIN to MAX"),
        (&[&name, &bind, &["--keyring", "no such directory/file"]], "add a --key"),
        (&[&name, &bind, &["--key", CUT_KEY]], "number 1, read as base64: the key is not"),
        (&[&name, &bind, &["--key", KEY, CUT_KEY]], "number 2, read as base64: the key is not"),
        (&[&name, &bind, &["--key", KEY], &["--key", CUT_KEY]], "number 2"),
        (&[&name, &bind, &[CUT_KEY]], "without a flag"),
        (&[&name, &bind, &["--preset", KEY]], "lan, wan, local"),
        (&[&["keygen", "--bits", "100"]], "128, 192, 256"),
        (&[&name, &bind, &["--transport", "udp"]], "net, quic"),
        (&[&name, &bind, &quic], "--key or --keyring, or give --tls-dir"),
        (&[&name, &bind, &quic, &files[2..]], "needs --tls-cert"),
        (&[&name, &bind, &quic, &files[..2], &files[4..]], "needs --tls-key"),
        (&[&name, &bind, &quic, &files[..4], &["--bind-name"]], "needs --tls-ca"),
        (&[&name, &bind, &files[..2]], "--tls-cert has no effect without the transport quic"),
        (&[&name, &bind, &["--bind-name"]], "--bind-name has no effect without"),
        (&[&name, &bind, &quic, &files], "could not read no such.pem"),
        (&[&name, &bind, &["--tls-dir", "d"]], "--tls-dir has no effect without"),
        (&[&name, &bind, &quic, &["--tls-dir", "d"], &files[4..]], "--tls-dir replaces --tls-ca"),
        (&[&name, &bind, &quic, &["--tls-dir", "no such"]], "could not read no such/tls.crt"),
        (&[&["certs", "revoke", "--out", "x", "../a"]], "\"../a\": a name in a certificate"),
        (&[&["certs", "--out", "x", "--dirs", "--name", "ca.crl"]], "reserved for the files"),
        (&[&["certs", "--out", "x", "--force", "revoke", "a"]], "takes only names"),
        (&[&["certs", "--out", "x", "--dirs", "--name", ".."]], "\"..\": a name in a certificate"),
        (&[&["certs", "--out", "x", "--name", "127.0.0.1"]], "cannot be an IP address"),
        (&[&["certs", "--out", "x"]], "--name"),
        (&[&["certs", "--name", "x"]], "--out"),
        (&[&["certs", "--out", "x", "--name", "a", "../a"]], "\"../a\": a name in a certificate"),
        (&[&["certs", "--out", "x", "--name", "a", "ca"]], "reserved for the files of the CA"),
        (&[&["certs", "--out", "x", "--name", "a", "--name", "A"]], "given twice"),
    ];
    for (flags, expected) in cases {
        let output = run_to_end(&flags.concat());
        let reported = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{reported}");
        assert_eq!(reported.lines().count(), 1, "{reported}");
        assert!(
            reported.starts_with("error: ") && reported.contains(expected),
            "{expected}: {reported}"
        );
        assert!(!reported.contains(&KEY[8..24]), "the error contains a key: {reported}");
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn an_address_in_use_is_reported_in_one_line() {
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    let output = run_to_end(&["--name", "a", "--bind", &addr]);
    let reported = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{reported}");
    assert_eq!(reported.lines().count(), 1, "{reported}");
    assert!(reported.contains(&addr), "{reported}");
}

#[test]
fn help_and_version_succeed() {
    for (flag, expected) in [("--help", "  broadcast "), ("--version", env!("CARGO_PKG_VERSION"))] {
        let output = run_to_end(&[flag]);
        assert_eq!(output.status.code(), Some(0));
        assert!(String::from_utf8(output.stdout).unwrap().contains(expected));
        assert!(output.stderr.is_empty());
    }
}

#[test]
fn invalid_commands_have_one_error_each_and_change_nothing() {
    let [mut a, mut b] = cluster(["a", "b"], &["--preset", "local", "--meta", "as it was"]);
    let meta = format!("meta {}", "m".repeat(513));
    let cases = [
        ("frobnicate", None, "frobnicate"),
        ("MEMBERS", None, "MEMBERS"),
        ("members all", Some("members"), "too many arguments"),
        ("leave now", Some("leave"), "too many arguments"),
        ("quit b", Some("quit"), "too many arguments"),
        ("broadcast", Some("broadcast"), "TEXT"),
        ("broadcast   ", Some("broadcast"), "TEXT"),
        ("send", Some("send"), "NAME"),
        ("send b", Some("send"), "TEXT"),
        ("send nobody hello", Some("send"), "nobody"),
        ("ping", Some("ping"), "NAME"),
        ("ping b b", Some("ping"), "too many arguments"),
        ("ping nobody", Some("ping"), "nobody"),
        (&meta, Some("meta"), "513 bytes"),
        ("join", Some("join"), "ADDR"),
        ("keys", Some("keys"), "rotate"),
        ("tls", Some("tls"), "reload"),
        ("tls reload now", Some("tls"), "too many arguments"),
        ("tls reload", Some("tls"), "--transport quic"),
        (KEY, None, "unknown command;"),
        ("keys list", Some("keys"), "no keys"),
        (&format!("keys install {CUT_KEY}"), Some("keys"), "the key is not"),
        (&format!("keys install {KEY}"), Some("keys"), "no keys"),
        (&format!("keys remove {CUT_KEY}"), Some("keys"), "fingerprint"),
    ];
    for (line, command, expected) in cases {
        let error = a.ask(line, "error");
        assert_eq!(error["command"].as_str(), command, "{error}");
        let reported = error["error"].as_str().unwrap();
        assert!(reported.contains(expected), "{line:?}: {error}");
        assert!(!reported.contains(&KEY[8..24]), "the error contains a key: {error}");
    }
    a.write(b"\xff\xfe\n");
    assert!(a.event("error")["error"].as_str().unwrap().contains("UTF-8"));

    // Over the limit by one byte, over it by far, and just within it.
    for (len, reported) in
        [(64 * 1024 + 1, "skipped"), (5 << 20, "skipped"), (64 * 1024, "unknown")]
    {
        a.say(&"x".repeat(len));
        let error = a.event("error");
        assert!(error["error"].as_str().unwrap().contains(reported), "{len}: {error}");
    }

    // Blank lines, and spaces around a command, are ignored.
    a.write(b"\n   \r\n\t members \r\n");
    let answer = a.event("members");
    assert_eq!(names(&answer["members"]), ["a", "b"]);
    assert_eq!(answer["members"][0]["meta"], "as it was");

    // The other agent has received nothing from the invalid commands.
    a.ask("send b done", "sent");
    let message = b.event("message");
    // The sender's name is known, because no other member has its address.
    assert_eq!((&message["text"], &message["name"]), (&"done".into(), &"a".into()));
    for agent in [&a, &b] {
        // On a slow machine, members may be suspected for a while.
        let mut others = events(&agent.pending);
        others.retain(|event| !["suspect", "alive", "refuted", "awareness"].contains(event));
        assert_eq!(others, [""; 0], "{:#?}", agent.pending);
    }
}

#[test]
fn a_failed_join_is_reported_and_the_agent_keeps_running() {
    // No process listens at this address.
    let free =
        std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let mut a = Agent::start("a", &["--preset", "local", "--join", &free]);
    let error = a.event("error");
    assert_eq!(error["command"], "--join", "{error}");
    assert!(error["error"].as_str().unwrap().contains(&free), "{error}");
    let error = a.event("error");
    assert!(error["error"].as_str().unwrap().contains("retries"), "{error}");

    let mut b = Agent::start("b", &["--preset", "local"]);
    assert_eq!(b.members(), ["b"], "an agent lists itself from the start");
    let joined = a.ask(&format!("join {free} {}", b.addr), "joined");
    assert_eq!(joined["seeds"], Value::from(vec![b.addr.clone()]));
    assert!(a.event("error")["error"].as_str().unwrap().contains(&free));
    assert_eq!(a.members(), ["a", "b"]);
}

#[test]
fn the_agent_keeps_running_after_the_end_of_its_input() {
    let [mut a, mut b] = cluster(["a", "b"], &["--preset", "local"]);
    // The last line has no line break.
    b.write(b"meta last words");
    b.input = None;
    assert_eq!(a.event_of("update", "b")["meta"], "last words");
    a.ask("send b still there?", "sent");
    assert_eq!(b.event("message")["text"], "still there?");
    a.ping("b");
    b.signal("INT");
    assert_eq!(b.end().0.code(), Some(0));
    a.event_of("leave", "b");
}

#[test]
fn the_first_line_shows_tags() {
    let flags = ["--bind", &any_port(), "--tag", "role=cache", "--tag", "lang=rust"];
    let mut child = Command::new(program())
        .args(["--name", "a"])
        .args(flags)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"quit\n").unwrap();
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(wait_for_end(&mut child).code(), Some(0));
    let first = text.lines().next().unwrap();
    assert!(first.starts_with("ready") && first.ends_with("  tags lang=rust,role=cache"), "{text}");
}

#[test]
fn the_text_output_is_readable_and_has_no_control_characters() {
    let mut a = Agent::start("alpha", &["--preset", "local", "--meta", "steer\u{1b}[2J"]);
    // The WAN preset gives the only ping 3 s.
    let mut child = Command::new(program())
        .args(["--name", "b", "--bind", &any_port(), "--preset", "wan", "--join", &a.addr])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    a.event_of("join", "b");
    let mut input = child.stdin.take().unwrap();
    input
        .write_all(b"nonsense\nmembers\nping alpha\nhealth\nstats\nexplain alpha\nhelp\nquit\n")
        .unwrap();
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(wait_for_end(&mut child).code(), Some(0));
    let words: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(words.first(), Some(&"ready"), "{text}");
    for word in [
        "join", "joined", "error", "members", "alpha", "b", "pong", "health", "stats", "explain",
        "help",
    ] {
        assert!(words.contains(&word), "{word}: {text}");
    }
    assert_eq!(words.last(), Some(&"stopped"), "{text}");
    assert!(!text.contains('\u{1b}'), "control characters of other members are printed: {text:?}");
}
