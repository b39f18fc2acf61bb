//! Settings from files, and settings that change while the agent runs.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::process::Command;

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::events;
use memberlist_tests::program::{Agent, KEY, TempDir, program, run_to_end};
use serde_json::Value;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn settings_are_read_from_a_file_and_printed_as_one() {
    let dir = TempDir::new("settings");
    let (toml, json) = (dir.file("a.toml"), dir.file("a.json"));
    let settings = "name = \"a\"\nlabel = \"blue\"\nmeta = \"zone=1\"\n\
        [protocol]\npreset = \"local\"\nprobe_interval = \"2s\"\n\
        [agent]\nbind = \"127.0.0.1:0\"\njson = true\n";
    fs::write(&toml, settings).unwrap();
    let mut command = Command::new(program());
    command.args(["--config", &toml, "--label", "red"]);
    let mut agent = Agent::spawn("a", command);
    let answer = agent.ask("settings", "settings");
    assert_eq!(answer["settings"]["probe_interval"], "2s");
    assert_eq!(answer["settings"]["gossip_interval"], "100ms", "the value of the preset");
    let lan = run_to_end(&["--config", &toml, "--preset", "lan", "--print-config"]);
    let lan = text(&lan.stdout);
    assert!(lan.contains("gossip_interval = \"200ms\"") && lan.contains("probe_interval = \"2s\""));

    // The printed settings are a valid file. They are the same for TOML and JSON.
    let printed = run_to_end(&["--config", &toml, "--print-config"]);
    assert_eq!(printed.status.code(), Some(0));
    fs::write(&toml, &printed.stdout).unwrap();
    let again = run_to_end(&["--config", &toml, "--print-config"]);
    assert_eq!(text(&again.stdout), text(&printed.stdout));
    assert!(text(&printed.stdout).contains("probe_interval = \"2s\""));
    fs::write(
        &json,
        r#"{"name": "a", "protocol": {"preset": "local", "probe_interval": "2s"},
        "label": "blue", "meta": "zone=1", "agent": {"bind": "127.0.0.1:0", "json": true}}"#,
    )
    .unwrap();
    let again = run_to_end(&["--config", &json, "--print-config"]);
    assert_eq!(text(&again.stdout), text(&printed.stdout));
}

#[test]
fn a_seed_that_is_in_the_file_and_the_flags_is_joined_once() {
    let dir = TempDir::new("seeds");
    let file = dir.file("b.toml");
    let seed = Agent::start("a", &["--preset", "local"]);
    // The agent starts no periodic push/pull, so that the test can count those of the join.
    let settings = format!(
        "name = \"b\"\nseeds = [\"{}\"]\n[protocol]\npreset = \"local\"\npush_pull_interval = \"1h\"\n\
        [agent]\nbind = {:?}\njson = true\n",
        seed.addr,
        any_port()
    );
    fs::write(&file, settings).unwrap();
    let mut command = Command::new(program());
    command.args(["--config", &file, "--join", &seed.addr]);
    let mut agent = Agent::spawn("b", command);
    assert_eq!(agent.event("joined")["seeds"], Value::from(vec![seed.addr.clone()]));
    let stats = agent.ask("stats", "stats");
    assert_eq!(stats["counts"]["push_pulls"], 1, "{stats}");
}

/// Starts an agent with seeds in its settings file, and with further flags.
fn start_with_seeds(file: &str, seeds: &[&str], flags: &[&str]) -> Agent {
    let settings = format!(
        "name = \"b\"\nseeds = {seeds:?}\n[protocol]\npreset = \"local\"\n\
        [agent]\nbind = {:?}\njson = true\n",
        any_port()
    );
    fs::write(file, settings).unwrap();
    let mut command = Command::new(program());
    command.args(["--config", file]).args(flags);
    Agent::spawn("b", command)
}

#[test]
fn seeds_in_the_file_are_reported_like_those_of_the_flag() {
    let dir = TempDir::new("reported");
    let file = dir.file("b.toml");
    let seed = Agent::start("a", &["--preset", "local"]);
    // No process accepts connections at this address.
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let free = socket.local_addr().unwrap().to_string();

    for flags in [&[][..], &["--join", &seed.addr]] {
        let mut agent = start_with_seeds(&file, &[&free, &seed.addr], flags);
        let joined = agent.event("joined");
        assert_eq!(joined["seeds"], Value::from(vec![seed.addr.clone()]));
        assert_eq!(joined["members"], 2);
        let error = agent.event("error");
        assert_eq!(error["command"], "--join", "{error}");
        assert!(error["error"].as_str().unwrap().contains(&free), "{error}");
        agent.say("quit");
        let (_, remaining) = agent.end();
        assert!(!events(&remaining).contains(&"joined"), "{remaining:#?}");
    }

    let mut alone = start_with_seeds(&file, &[&free], &[]);
    assert!(alone.event("error")["error"].as_str().unwrap().contains(&free));
    assert!(alone.event("error")["error"].as_str().unwrap().contains("retries"));
}

#[test]
fn commands_do_not_wait_for_seeds_in_the_file() {
    let dir = TempDir::new("silent");
    // A peer that accepts the connection and sends nothing.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap().to_string();
    let mut agent = start_with_seeds(&dir.file("b.toml"), &[&addr], &[]);
    let _stream = silent.accept().unwrap();
    agent.ask("members", "members");
    assert!(!events(&agent.pending).contains(&"error"), "{:#?}", agent.pending);
}

#[test]
fn an_error_in_a_file_names_the_file_and_the_setting() {
    let dir = TempDir::new("errors");
    let file = dir.file("a.toml");
    let cases = [
        ("nam = \"x\"\n", "`nam`: unknown field"),
        ("event_capacity = 0\n", "`event_capacity` must be at least 1"),
        ("[protocol]\nprobe_intervall = \"2s\"\n", "`protocol.probe_intervall`: unknown field"),
        ("[protocol]\nretransmit_mult = 0\n", "`protocol.retransmit_mult` must be between"),
        ("[protocol]\nprobe_interval = 5\n", "`protocol.probe_interval`: expected a duration"),
        ("[protocol]\ngossip_nodes = \"3\"\n", "`protocol.gossip_nodes`: invalid type"),
        ("[encryption]\naccept_v0 = 1\n", "`encryption.accept_v0`: invalid type"),
        ("[transport.tls]\nkeys = \"a\"\n", "`transport.tls.keys`: unknown field"),
        ("[agent]\nconfig = \"b.toml\"\n", "`agent.config`: unknown field"),
        ("[agent]\nhelp = true\n", "`agent.help`: unknown field"),
        ("[agent]\nname = \"b\"\n", "`agent.name` belongs at the top"),
        ("[agent]\nbind = { x = 1 }\n", "`agent.bind`"),
        ("[agent]\nlabel = false\n", "`agent.label` needs a value"),
        ("[agent]\nlabel = []\n", "`agent.label` is not a string"),
        ("name = 101\n", "`name`: invalid type"),
        ("protocol = [\"wan\"]\n", "`protocol`: invalid type"),
        ("encryption = []\n", "`encryption`: invalid type"),
        ("[transport]\ntls = [\"certs\"]\n", "`transport.tls`: invalid type"),
        ("[transport]\ninsecure = true\n", "it belongs at the top of the file"),
        ("name = \n", "line 1"),
        (
            &format!("a={}1{}", format!("{{{}a=", "a.".repeat(70)).repeat(70), "}".repeat(70)),
            "nested",
        ),
    ];
    for (settings, expected) in cases {
        fs::write(&file, settings).unwrap();
        let output = run_to_end(&["--name", "q", "--bind", &any_port(), "--config", &file]);
        assert_eq!(output.status.code(), Some(2), "{settings}");
        let error = text(&output.stderr);
        assert!(error.contains("a.toml") && error.contains(expected), "{expected}: {error}");
    }
    fs::write(&file, "lable = \"x\"\n").unwrap();
    let unbound = text(&run_to_end(&["--config", &file]).stderr);
    for part in ["--bind is missing", "`lable`: unknown field"] {
        assert!(unbound.contains(part), "{part}: {unbound}");
    }
    let missing = run_to_end(&["--name", "q", "--config", &dir.file("none.toml")]);
    assert!(text(&missing.stderr).contains("none.toml"));
    let unnamed = text(&run_to_end(&["--bind", &any_port(), "--print-config"]).stdout);
    assert!(unnamed.contains("[agent]") && !unnamed.contains("\nname ="), "{unnamed}");
}

#[test]
fn settings_change_at_run_time_and_invalid_changes_have_no_effect() {
    let mut agent = Agent::start("a", &["--preset", "local"]);
    agent.ask("set gossip_nodes 5", "set");
    agent.ask("set probe_interval 2s", "set");
    let settings = agent.ask("settings", "settings")["settings"].take();
    assert_eq!((&settings["gossip_nodes"], &settings["probe_interval"]), (&5.into(), &"2s".into()));
    for (command, expected) in [
        ("set wire_format mixed", "need a restart: wire_format"),
        ("set probe_interval 5", "`probe_interval`"),
        ("set probe_timeout 1h", "`probe_timeout` must be less than probe_interval"),
        ("set gosip_nodes 5", "`gosip_nodes`: unknown field"),
        ("set gossip_nodes", "VALUE"),
        ("set log =!=", "log"),
        ("set preset wan", "need no restart: application_versions, awareness_max_multiplier"),
    ] {
        agent.say(command);
        let error = agent.wait(command, |line| line["event"] == "error");
        assert_eq!(error["command"], "set");
        let text = error["error"].as_str().unwrap();
        assert!(text.contains(expected) || command.contains(expected), "{command}: {text}");
    }
    agent.ask("set log debug", "set");
    assert_eq!(agent.ask("settings", "settings")["settings"], settings);
}

/// Prints the settings of a file, writes the output to the file, and prints it again. Returns both
/// outputs.
fn printed_twice(file: &str) -> [String; 2] {
    [(); 2].map(|()| {
        let printed = run_to_end(&["--config", file, "--print-config"]);
        assert_eq!(printed.status.code(), Some(0), "{}", text(&printed.stderr));
        fs::write(file, &printed.stdout).unwrap();
        text(&printed.stdout)
    })
}

#[test]
fn printed_settings_are_complete_for_both_transports() {
    let dir = TempDir::new("whole");
    let file = dir.file("a.toml");
    let quic = "transport = \"quic\"\ntls_cert = \"c\"\ntls_key = \"k\"\ntls_ca = \"ca\"\nbind_name = true\n";
    for transport in ["", quic] {
        let settings = format!(
            "name = \"a\"\nseeds = [\"x\"]\n[agent]\nbind = \"127.0.0.1:0\"\nstate = \"s\"\n{transport}"
        );
        fs::write(&file, settings).unwrap();
        let [first, second] = printed_twice(&file);
        assert_eq!(first, second);
        for line in transport.lines().chain(["state = \"s\""]) {
            assert!(first.contains(line), "{line}: {first}");
        }
    }
}

#[test]
fn the_transport_table_of_the_library_sets_the_flags() {
    let dir = TempDir::new("transport-table");
    let file = dir.file("a.toml");
    let settings = "name = \"a\"\n[transport]\nkind = \"QUIC\"\nadvertise_addr = \"10.0.0.1:7000\"\n\
        tls = { cert = \"c\", key = \"k\", ca = \"ca\", bind_names = true }\n\
        [agent]\ntls_ca = \"other\"\nshows_crashes = true\n";
    fs::write(&file, settings).unwrap();
    let [first, second] = printed_twice(&file);
    assert_eq!(first, second);
    let expected = "[agent]\nadvertise = \"10.0.0.1:7000\"\nbind = \"0.0.0.0:7946\"\nbind_name = true\njoin = []\n\
        json = false\nshow_crashes = true\ntls_ca = \"other\"\ntls_cert = \"c\"\ntls_key = \"k\"\ntransport = \"quic\"\n";
    assert!(first.contains(expected), "{first}");
    fs::write(&file, format!("{settings}bind_names = false\n")).unwrap();
    assert!(!printed_twice(&file)[0].contains("bind_name"));
    let error = refusal(&file, "name = \"a\"\n[transport]\nport = 1\n");
    assert!(error.contains("`transport.port`: unknown field"), "{error}");
}

#[test]
fn the_transport_table_has_the_limits_of_the_transport() {
    let dir = TempDir::new("transport-limits");
    let file = dir.file("a.toml");
    let settings =
        "name = \"a\"\n[transport]\nbind_addr = \"127.0.0.1:0\"\nallowed = [\"10.0.0.0/8\"]\n";
    fs::write(&file, settings).unwrap();
    let [first, second] = printed_twice(&file);
    assert_eq!(first, second);
    assert!(first.contains("[transport]\nallowed = [\"10.0.0.0/8\"]\n"), "{first}");

    let output = run_to_end(&["--config", &file, "--transport", "tcp"]);
    let error = text(&output.stderr);
    assert!(error.contains("the transport tcp has no setting `allowed`"), "{error}");
}

fn refusal(file: &str, settings: &str) -> String {
    fs::write(file, settings).unwrap();
    let output = run_to_end(&["--bind", &any_port(), "--config", file, "--print-config"]);
    assert_eq!(output.status.code(), Some(2), "{settings}: {}", text(&output.stderr));
    text(&output.stderr)
}

#[test]
fn duplicate_and_too_large_settings_in_json_are_reported_by_name() {
    let dir = TempDir::new("json");
    let file = dir.file("a.json");
    let with = |more: &str| {
        let settings =
            format!("{{\"name\": \"a\", \"agent\": {{\"bind\": \"127.0.0.1:0\"}}, {more}}}");
        refusal(&file, &settings)
    };
    let twice = with(r#""label": "a", "label": "b""#);
    assert!(twice.contains("`label` is given twice"), "{twice}");
    let large = with(r#""max_buffered_stream_bytes": 18446744073709551615"#);
    assert!(large.contains("`max_buffered_stream_bytes`"), "{large}");
}

#[test]
fn errors_about_a_file_contain_no_key() {
    let dir = TempDir::new("secret");
    let file = dir.file("a.toml");
    for settings in [
        "encryption = \"KEY\"",
        "[encryption]\nkeys = [KEY]",
        "[encryption]\nkeys = [\"KEY\"\nencrypt_outgoing = true",
        "[encryption]\nkeys = [\"KEY\", [\"KEY\"]]",
        "[encryption]\nkeyring_file = \"KEY\"",
        "event_capacity = \"KEY\"",
        "[agent]\nkeyy = \"KEY\"",
        "[agent]\nkey = { a = \"KEY\" }",
        "[agent]\nbind = \"KEY\"",
        "[agent]\njson = \"KEY\"",
        "[agent]\nbind = \"xKEY\"",
    ] {
        let settings = format!("name = \"a\"\n{settings}\n").replace("KEY", KEY);
        let reported = refusal(&file, &settings);
        assert!(!reported.contains(&KEY[4..20]), "{settings}: {reported}");
    }
}
