//! The data of the agent's page, and requests that are rejected.

use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, names, wait_for_end};
use memberlist_tests::program::{program, run_to_end};
use serde_json::Value;

use super::http::{Events, connect, get, request, start, until};

/// The number of event streams that an agent serves at the same time.
const MAX_EVENT_STREAMS: usize = 32;
const HOSTILE_NAME: &str = "<img/src=x/onerror=hacked()>";
const HOSTILE_META: &str = "</script><script>hacked()</script>\r\ndata: \"forged\"";

fn member<'a>(state: &'a Value, name: &str) -> &'a Value {
    let members = state["members"].as_array().unwrap();
    members.iter().find(|member| member["name"] == name).unwrap_or_else(|| panic!("{state}"))
}

#[test]
fn the_state_contains_members_health_and_counters() {
    let (a, http) = start("a", &["--meta", "zone=1", "--label", "blue"]);
    let (mut b, _) = start("b", &["--label", "blue", "--join", &a.addr]);
    b.event("joined");
    let answer = until(&http, "/state.json", "the round trip to b", |answer| {
        let state = answer.json();
        state["members"].as_array().unwrap().iter().any(|member| member["rtt_ms"].is_f64())
    });
    assert_eq!(answer.header("content-type"), Some("application/json"));
    let state = answer.json();
    assert_eq!(names(&state["members"]), ["a", "b"]);
    let about = &state["node"];
    assert_eq!((&about["name"], &about["cluster"]), (&"a".into(), &"blue".into()));
    assert_eq!((&about["addr"], &about["transport"]), (&a.addr.as_str().into(), &"net".into()));
    let own = member(&state, "a");
    assert_eq!(
        (&own["own"], &own["meta"], &own["state"]),
        (&true.into(), &"zone=1".into(), &"alive".into())
    );
    assert!(own["rtt_ms"].is_null(), "{own}");
    let other = member(&state, "b");
    assert_eq!((&other["own"], &other["addr"]), (&false.into(), &b.addr.as_str().into()));
    assert!(
        other["rtt_ms"].as_f64().unwrap() > 0.0 && other["since_seconds"].as_f64().unwrap() > 0.0
    );
    assert!(other["incarnation"].is_u64() && other["steady"] == true, "{other}");
    let is_join = |change: &Value| {
        change["event"] == "join" && change["name"] == "b" && change["ago_seconds"].is_f64()
    };
    until(&http, "/state.json", "the join of b among the recent events", |answer| {
        answer.json()["recent"].as_array().unwrap().iter().any(is_join)
    });
    let stats = &state["stats"];
    assert_eq!(stats["members"]["alive"], 2, "{stats}");
    assert_eq!(stats["rtt_ms"][0][0], "b", "{stats}");
    assert!(stats["health"]["text"].as_str().unwrap().contains("health score"), "{stats}");
    for count in ["packets", "bytes"] {
        assert!(stats[count]["sent"].as_u64().unwrap() > 0, "{stats}");
        assert!(stats[count]["received"].as_u64().unwrap() > 0, "{stats}");
    }

    let why = get(&http, "/explain/b");
    assert_eq!(why.header("content-type"), Some("text/plain; charset=utf-8"));
    assert!(
        why.status == 200 && why.body.contains("b at ") && why.body.contains("has been alive for")
    );
    assert_eq!(get(&http, "/explain/nobody").status, 404);
}

#[test]
fn the_state_contains_the_next_rotation_and_a_broken_key_file() {
    let dir = memberlist_tests::program::TempDir::new("page-key");
    let file = dir.file("join.key");
    std::fs::write(&file, memberlist_tests::program::KEY).unwrap();
    let (_a, http) = start("a", &["--join-key-file", &file, "--rotate-every", "30d"]);
    let until_key = |what: &str, fits: fn(&Value) -> bool| {
        until(&http, "/state.json", what, |answer| fits(&answer.json()["stats"]["key"]));
    };
    until_key("the next rotation", |key| key["next_step_seconds"].is_u64());

    std::fs::write(&file, "no key").unwrap();
    until_key("the error", |key| key["reload_error"].is_string());
    until(&http, "/state.json", "the finding", |answer| {
        answer.json()["stats"]["health"]["findings"]
            .to_string()
            .contains("key file is not in effect")
    });
    std::fs::write(&file, memberlist_tests::program::KEY).unwrap();
    until_key("the recovery", |key| key["reload_error"].is_null());
}

#[test]
fn the_state_contains_the_expiry_of_the_current_certificate() {
    let dir = memberlist_tests::program::TempDir::new("page-expiry");
    let out = dir.file("certs");
    crate::tls::certs(&out, &["a"], &["--dirs"]);
    let (_a, http) = start("a", &["--transport", "tcp", "--tls-dir", &format!("{out}/a")]);
    let first = get(&http, "/state.json").json()["stats"]["certificate"].take();
    assert!(first["expires"].as_str().unwrap() < first["ca_expires"].as_str().unwrap(), "{first}");
    let read = |name| std::fs::read_to_string(format!("{out}/{name}")).unwrap();
    let ca = memberlist::quic::ClusterCa::from_pem(&read("ca.pem"), &read("ca.key")).unwrap();
    let short = ca.issue_for("a", Duration::from_secs(86_400)).unwrap();
    std::fs::write(format!("{out}/a/tls.key"), short.key_pem).unwrap();
    std::fs::write(format!("{out}/a/tls.crt"), short.cert_pem).unwrap();
    until(&http, "/state.json", "the new date", |answer| {
        answer.json()["stats"]["certificate"]["expires"].as_str() < first["expires"].as_str()
    });
}

#[test]
fn an_event_stream_starts_with_a_snapshot_and_continues_with_changes() {
    let (a, http) = start("a", &[]);
    let mut events = Events::open(&http).unwrap();
    let (kind, snapshot) = events.next().unwrap();
    assert_eq!((kind.as_str(), names(&snapshot["members"])), ("snapshot", vec!["a".to_owned()]));
    assert_eq!((&snapshot["node"]["name"], &snapshot["missed"]), (&"a".into(), &0.into()));
    let stats = |kind: &str, _: &Value| kind == "stats";
    let first = events.wait("stats", stats);
    let second = events.wait("stats again", stats);
    assert!(first["at_seconds"].as_f64() < second["at_seconds"].as_f64());

    let (b, _) = start("b", &["--meta", HOSTILE_META, "--join", &a.addr]);
    let change = |event: &'static str| {
        move |kind: &str, data: &Value| {
            kind == "change" && data["event"] == event && data["name"] == "b"
        }
    };
    let join = events.wait("the join of b", change("join"));
    assert_eq!((&join["state"], &join["meta"]), (&"alive".into(), &HOSTILE_META.into()));
    assert!(join["since_seconds"].is_f64(), "{join}");
    // Crash detection could declare a killed agent dead without a suspicion.
    b.signal("STOP");
    events.wait("the suspicion of b", change("suspect"));
    let dead = events.wait("the death of b", change("dead"));
    assert!(dead["reason"].as_str().unwrap().starts_with("declared dead by"), "{dead}");
    let stats = events.wait("the number of dead members", |kind, data| {
        kind == "stats" && data["members"]["dead"] == 1
    });
    assert_eq!(stats["members"]["alive"], 1);
}

#[test]
fn the_number_of_event_streams_is_limited() {
    let (_a, http) = start("a", &[]);
    let mut all: Vec<Events> = (0..MAX_EVENT_STREAMS)
        .map(|_| {
            let mut events = Events::open(&http).unwrap();
            assert_eq!(events.next().unwrap().0, "snapshot");
            events
        })
        .collect();
    assert_eq!(Events::open(&http).err(), Some(503));
    assert_eq!(get(&http, "/state.json").status, 200);
    all.pop();
    let deadline = Instant::now() + BOUND;
    while Events::open(&http).is_err() {
        assert!(Instant::now() < deadline, "the place of a closed stream is not free again");
        std::thread::sleep(Duration::from_millis(50));
    }
    for events in &mut all {
        assert_eq!(events.next().unwrap().0, "stats");
    }
}

#[test]
#[ignore = "slow"]
fn a_slow_client_gets_a_new_snapshot_and_delays_no_other() {
    let (mut a, http) = start("a", &[]);
    let mut slow = Events::open(&http).unwrap();
    assert_eq!(slow.next().unwrap().0, "snapshot");
    // More changes than the agent queues for a client, and than most kernels buffer.
    const ROUNDS: u64 = 20_000;
    let padding = "x".repeat(480);
    for round in 0..ROUNDS {
        a.say(&format!("meta {round} {padding}"));
    }
    a.say("meta last");
    a.wait("the last meta", |line| line["event"] == "meta" && line["meta"] == "last");
    let mut quick = Events::open(&http).unwrap();
    assert_eq!(member(&quick.next().unwrap().1, "a")["meta"], "last");

    // The client receives all changes, or the number of those that it missed. This depends on the
    // kernel's buffers.
    let (mut received, mut missed) = (0, 0);
    loop {
        let (kind, data) = slow.next().unwrap();
        let meta = match kind.as_str() {
            "snapshot" => {
                missed += data["missed"].as_u64().unwrap();
                &member(&data, "a")["meta"]
            }
            _ => {
                received += u64::from(data["event"] == "update");
                &data["meta"]
            }
        };
        if meta == "last" {
            break;
        }
    }
    assert!(missed > 0 || received == ROUNDS + 1, "{received} received, {missed} missed");
}

#[test]
fn names_and_meta_of_peers_are_not_executed() {
    let (a, http) = start("a", &[]);
    let (mut hostile, _) = start(HOSTILE_NAME, &["--meta", HOSTILE_META, "--join", &a.addr]);
    hostile.event("joined");
    let state = until(&http, "/state.json", "the other", |answer| {
        answer.json()["members"].as_array().unwrap().len() == 2
    });
    assert_eq!(member(&state.json(), HOSTILE_NAME)["meta"], HOSTILE_META);
    assert_eq!(state.header("x-content-type-options"), Some("nosniff"));
    let encoded: String = HOSTILE_NAME.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let why = get(&http, &format!("/explain/{encoded}"));
    assert_eq!(why.header("content-type"), Some("text/plain; charset=utf-8"));
    assert_eq!(why.header("x-content-type-options"), Some("nosniff"));
    assert!(why.body.starts_with(HOSTILE_NAME), "{why:?}");

    let page = get(&http, "/");
    assert!(!page.body.contains("hacked"), "the page itself contains no data of members");
    assert!(
        !page.body.contains("innerHTML") && !page.body.contains("src="),
        "the page loads no assets"
    );
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'sha256-"), "{policy}");
    assert!(policy.contains("require-trusted-types-for 'script'"), "{policy}");
    assert!(!policy.contains("unsafe") && !policy.contains("http"), "{policy}");
}

#[test]
fn invalid_requests_are_rejected_and_change_nothing() {
    let (_a, http) = start("a", &[]);
    let with_host = |host: &str| {
        format!("GET /state.json HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")
    };
    let long = format!("GET /{} HTTP/1.0\r\n\r\n", "x".repeat(1 << 20));
    let cases: [(&str, u16); 13] = [
        ("POST / HTTP/1.0\r\n\r\n", 405),
        ("PUT /state.json HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}", 405),
        ("DELETE /explain/a HTTP/1.0\r\n\r\n", 405),
        ("GET /nothing HTTP/1.0\r\n\r\n", 404),
        ("GET /explain/ HTTP/1.0\r\n\r\n", 404),
        ("GET /explain/%FF HTTP/1.0\r\n\r\n", 400),
        ("GET /../state.json HTTP/1.0\r\n\r\n", 404),
        ("no request\r\n\r\n", 400),
        (&with_host("evil.example"), 403),
        (&with_host("a b"), 403),
        (&with_host("LOCALHOST:1"), 200),
        (&with_host("[::1]:80"), 200),
        (&with_host(&http), 200),
    ];
    for (text, status) in cases {
        let answer = request(&http, text);
        assert_eq!(answer.status, status, "{text:?}: {answer:?}");
    }
    let mut stream = connect(&http);
    // The agent may close the connection before it has read everything.
    let _ = stream.write_all(long.as_bytes());
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    assert!(!answer.starts_with(b"HTTP/1.0 200"), "{}", String::from_utf8_lossy(&answer));
    assert_eq!(names(&get(&http, "/state.json").json()["members"]), ["a"]);
}

#[test]
fn the_agent_stops_without_waiting_for_http_clients() {
    let (mut a, http) = start("a", &[]);
    let mut events: Vec<Events> = (0..3).map(|_| Events::open(&http).unwrap()).collect();
    for one in &mut events {
        assert_eq!(one.next().unwrap().0, "snapshot");
    }
    // One client has sent no request, and another one only the start of a request.
    let silent = connect(&http);
    let mut slow = connect(&http);
    slow.write_all(b"GET / HT").unwrap();
    a.say("quit");
    for mut one in events {
        while one.next().is_some() {}
    }
    let (status, remaining) = a.end();
    assert_eq!(status.code(), Some(0));
    assert_eq!(remaining.last().unwrap()["event"], "stopped");
    drop((silent, slow));
}

#[test]
fn the_address_of_the_page_is_printed_as_text() {
    let mut child = Command::new(program())
        .args(["--name", "a", "--bind", &any_port(), "--http", "127.0.0.1:0"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"quit\n").unwrap();
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(wait_for_end(&mut child).code(), Some(0));
    let ready = text.lines().next().unwrap();
    let (_, at) = ready.split_once("  http ").unwrap_or_else(|| panic!("{ready}"));
    assert_ne!(at.parse::<std::net::SocketAddr>().unwrap().port(), 0);

    let help = String::from_utf8(run_to_end(&["run", "--help"]).stdout).unwrap();
    assert!(help.contains("--http-public") && help.contains("no authentication"), "{help}");
}

#[test]
fn an_http_address_in_use_stops_the_agent_with_one_line() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let at = taken.local_addr().unwrap().to_string();
    let output = run_to_end(&["--name", "a", "--bind", &any_port(), "--http", &at]);
    let reported = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), reported.lines().count()), (Some(1), 1), "{reported}");
    assert!(reported.contains("--http") && reported.contains(&at), "{reported}");
    assert!(output.stdout.is_empty());
}
