//! An agent among Serf nodes, and as a member of a Serf pool.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use memberlist::{Builder, Bytes, Config, Delegate, WireFormat};
use memberlist_tests::cluster::{any_port, localhost, start_net};
use memberlist_tests::process::{BOUND, know_each_other};
use memberlist_tests::program::{Agent, KEY, TempDir, program, run_to_end};

/// The start of a query with which Serf installs a key on all nodes.
const INSTALL_KEY: &[u8] =
    b"\x04\x8b\xa4Name\xb1_serf_install-key\xa7Payload\xc4\x0f\x07\x81\xa3Keyq1w2e3r4t5";

/// The application state that Serf sends in a push/pull.
const STATE: &[u8] = b"\x02\x82\xa5LTime\x01\xacStatusLTimes\x80";

struct Serf;

impl Delegate for Serf {
    fn local_state(&self, _: bool) -> Bytes {
        Bytes::from_static(STATE)
    }
}

#[tokio::test]
async fn messages_of_serf_go_to_the_log_without_their_content() {
    let mut command = Command::new(program());
    command.args(["--name", "a", "--bind", &any_port(), "--json", "--wire", "hashicorp"]);
    command.env("RUST_LOG", "agent=debug");
    let mut a = Agent::spawn("a", command);

    let mut config = Config::local("serf");
    config.protocol.wire_format = WireFormat::Hashicorp;
    let node = start_net(localhost(), Builder::new(config).delegate(Serf)).await;
    node.join([a.addr.clone()]).await.unwrap();
    node.send_reliable("a", INSTALL_KEY).await.unwrap();
    let log = a.log.take().unwrap();
    // Two tasks of the agent log them, in any order.
    let lines = [log.recv_timeout(BOUND).unwrap(), log.recv_timeout(BOUND).unwrap()].join("\n");
    assert!(lines.contains("push/pull"), "{lines}");
    assert!(lines.contains("_serf_install-key") && lines.contains("query"), "{lines}");
    assert!(!lines.contains("q1w2e3r4t5"), "{lines}");

    node.send_reliable("a", "hello").await.unwrap();
    assert_eq!(a.event("message")["text"], "hello");
    assert!(a.pending.iter().all(|line| line["event"] != "state"), "{:?}", a.pending);
    node.shutdown().await;
}

pub(crate) fn start_member(name: &'static str, flags: &[&str]) -> Agent {
    let mut command = Command::new(program());
    command.args(["serf", "--name", name, "--bind", &any_port(), "--json", "--key", KEY]);
    command.args(flags);
    Agent::spawn(name, command)
}

#[test]
fn members_of_a_pool_run_handlers_and_answer() {
    let dir = TempDir::new("handlers");
    let (deployed, joined) = (dir.file("deployed"), dir.file("joined"));
    let on_deploy =
        format!("user:deploy=(cat; echo $SERF_EVENT $SERF_SELF_NAME $SERF_TAG_ROLE) > {deployed}");
    let on_join = format!("member-join=cat > {joined}.new && mv {joined}.new {joined}");
    let a = start_member("a", &["--event-handler", "query:who=printf %s $SERF_SELF_NAME"]);
    let flags = ["--event-handler", &on_deploy, "--event-handler", &on_join, "--tag", "role=web"];
    let b = start_member("b", &[&flags[..], &["--join", &a.addr]].concat());
    let mut agents = [a, b];
    know_each_other(&mut agents);
    let [a, b] = &mut agents;

    a.say("event deploy v7  and more");
    assert_eq!(b.event("user_event")["text"], "v7  and more");
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    // Changes of members are reported together, after a second without another.
    let start = Instant::now();
    while read(&joined).is_empty() || !read(&deployed).ends_with("user b web\n") {
        assert!(start.elapsed() < BOUND, "{:?} {:?}", read(&joined), read(&deployed));
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(read(&deployed), "v7  and more\nuser b web\n");
    let line_of_a = format!("a\t{}\t\t", a.addr.rsplit_once(':').unwrap().0);
    assert!(read(&joined).lines().any(|line| line == line_of_a), "{:?}", read(&joined));

    let answer = b.ask("query who", "answer");
    assert_eq!((&answer["name"], &answer["text"]), (&"a".into(), &"a".into()));
    let reached = a.ask("reachability", "reachability");
    assert_eq!(
        (&reached["reached"], &reached["missing"]),
        (&2.into(), &Vec::<String>::new().into())
    );
    assert_eq!(b.ask("tags dc=east role=", "tags")["tags"], serde_json::json!({"dc": "east"}));
    let new = crate::keys::keygen(&[]);
    let keys = a.ask(&format!("keys rotate {new}"), "keys");
    assert_eq!(keys["key"], crate::keys::fingerprint(&new));
    assert_eq!((&keys["done"], keys["keys"].as_array().unwrap().len()), (&2.into(), 1), "{keys}");
}

#[test]
fn flags_of_a_pool_need_the_word_serf() {
    let node = ["--name", "a", "--bind", &any_port()];
    for (word, flags) in [
        (None, ["--event-handler", "./x.sh"]),
        (None, ["--snapshot", "x"]),
        (Some("serf"), ["--wire", "native"]),
        (Some("serf"), ["--meta", "x"]),
        (Some("serf"), ["--event-handler", "joined=./x.sh"]),
    ] {
        let args: Vec<&str> = word.into_iter().chain(node).chain(flags).collect();
        let output = run_to_end(&args);
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && error.contains(flags[0]), "{args:?}: {error}");
    }
}

#[test]
fn printed_settings_of_a_member_can_be_read() {
    let dir = TempDir::new("serf-settings");
    let file = dir.file("a.toml");
    let print = |args: &[&str]| {
        let output = run_to_end(&[&["serf"], args, &["--print-config"]].concat());
        String::from_utf8(output.stdout).unwrap()
    };
    let flags = ["--tag", "role=web", "--event-handler", "user:a=./a.sh"];
    let text = print(&[&["--name", "a", "--bind", &any_port()], &flags[..]].concat());
    for part in ["tag = [\"role=web\"]", "event_handler = [\"user:a=./a.sh\"]", "\"hashicorp\""] {
        assert!(text.contains(part), "{part}: {text}");
    }
    fs::write(&file, &text).unwrap();
    assert_eq!(print(&["--config", &file]), text);
}

#[test]
fn arguments_of_a_command_stay_whole() {
    let dir = TempDir::new("serf-arguments");
    let socket = dir.file("a.sock");
    let mut a = start_member("a", &["--socket", &socket]);
    let run = |args: &[&str]| {
        let output = run_to_end(&[args, &["--socket", &socket]].concat());
        assert!(output.status.success(), "{output:?}");
    };
    run(&["tags", "opts=-v role=db"]);
    assert_eq!(a.ask("tags", "tags")["tags"], serde_json::json!({"opts": "-v role=db"}));
    run(&["event", "a \"b\"", "  x\ny "]);
    let event = a.event("user_event");
    assert_eq!((&event["name"], &event["text"]), (&"a \"b\"".into(), &"  x\ny ".into()));
    run(&["event", "e", "one", "two"]);
    assert_eq!(a.event("user_event")["text"], "one two");
    assert_eq!(a.ask(r#"["event", "e", " z"]"#, "user_event")["text"], " z");
}

#[test]
fn a_failed_member_stays_listed_after_the_member_list_has_reaped_it() {
    let mut a = start_member("a", &["--preset", "local"]);
    let b = start_member("b", &["--preset", "local", "--join", &a.addr, "--tag", "role=db"]);
    a.event_of("join", "b");
    a.ask("set probe_interval 250ms", "set");
    a.ask("set gossip_to_the_dead_time 100ms", "set");
    drop(b);
    a.event_of("forgotten", "b");
    let gone = a.ask("members", "members")["gone"][0].clone();
    assert_eq!((&gone["state"], &gone["tags"]["role"]), (&"dead".into(), &"db".into()));
    a.ask("force-leave b", "force_leave");
    assert_eq!(a.ask("members", "members")["gone"][0]["state"], "left");
}
