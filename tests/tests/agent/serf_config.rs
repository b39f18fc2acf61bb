//! The files and flags of a Serf agent that the agent replaces.

use std::fs;
use std::process::Command;

use memberlist_tests::cluster::any_port;
use memberlist_tests::program::{Agent, KEY, TempDir, program, run_to_end};
use serde_json::json;

/// Returns the exit status, the printed settings, and the warnings or the error.
fn print(args: &[&str]) -> (i32, String, String) {
    let output = run_to_end(&[&["serf"], args, &["--print-config"]].concat());
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    (output.status.code().unwrap(), out, err)
}

#[test]
fn an_agent_starts_with_the_files_of_serf_and_keeps_its_tags() {
    let dir = TempDir::new("serf-files");
    let [config, tags] = ["serf.json", "tags.json"].map(|name| dir.file(name));
    let options =
        json!({"node_name": "a", "bind": "localhost:0", "encrypt_key": KEY, "tags_file": tags});
    fs::write(&config, format!("\u{feff}{options:#}").replace('\n', "\r\n")).unwrap();
    fs::write(&tags, "\u{feff}{\r\n\"role\": \"web\"}").unwrap();
    let start = |flag: &str| {
        let mut command = Command::new(program());
        command.args(["serf", flag, &config, "--json"]);
        Agent::spawn_with("a", command)
    };
    let (mut a, ready) = start("--config-file");
    assert!(ready["key"].is_string() && ready["tags"] == json!({"role": "web"}), "{ready}");
    a.ask("tags dc=east", "tags");
    drop(a);
    assert_eq!(start("--config").1["tags"], json!({"role": "web", "dc": "east"}));
}

#[test]
fn the_files_of_a_directory_are_merged_and_ignored_options_are_named() {
    let dir = TempDir::new("serf-directory");
    let first = json!({
        "Node_Name": "a", "profile": "wan", "role": "db", "tags": {"dc": "east", "role": "web"},
        "start_join": ["10.0.0.1"], "rpc_addr": "127.0.0.1:7373", "enable_syslog": false,
        "reconnect_timeout": "1h30m", "tombstone_timeout": "1.5h", "query_size_limit": 1200,
    });
    let second = json!({
        "node_name": "b", "bind": ":7000", "advertise": "10.0.0.9", "tags": {"rack": "7"},
        "start_join": ["10.0.0.2"], "leave_on_terminate": false, "enable_compression": false,
        "event_handlers": ["user:deploy=./deploy.sh"], "retry_interval": "5s", "protocol": 5,
    });
    fs::write(dir.file("1.json"), first.to_string()).unwrap();
    fs::write(dir.file("2.JSON"), second.to_string()).unwrap();
    fs::write(dir.file("notes.txt"), "no settings").unwrap();
    let (status, settings, warnings) = print(&["--config-dir", &dir.file(""), "--tag", "rack=8"]);
    assert_eq!(status, 0, "{warnings}");
    for line in [
        r#"name = "b""#,
        r#"bind = "0.0.0.0:7000""#,
        r#"advertise = "10.0.0.9:7946""#,
        r#"join = ["10.0.0.1", "10.0.0.2"]"#,
        r#"tag = ["dc=east", "rack=8", "role=db"]"#,
        r#"event_handler = ["user:deploy=./deploy.sh"]"#,
        r#"tombstone_timeout = "1h 30m""#,
        r#"seed_retry_interval = "5s""#,
        r#"gossip_interval = "500ms""#,
        "max_query_bytes = 1200",
        "compression = false",
    ] {
        assert!(settings.lines().any(|it| it == line), "{line} is missing in {settings}");
    }
    assert_eq!(warnings.lines().count(), 2, "{warnings}");
    assert!(warnings.contains("`rpc_addr`") && warnings.contains("`leave_on_terminate`"));
}

#[test]
fn an_option_that_is_unsafe_to_ignore_is_an_error() {
    let dir = TempDir::new("serf-unsafe");
    let file = dir.file("serf.json");
    for (options, named) in [
        (json!({"interface": "eth1"}), "`interface`"),
        (json!({"discover": "web"}), "`discover`"),
        (json!({"encrypt": KEY}), "`encrypt`"),
        (json!({"protocol": 2}), "`protocol`"),
        (json!({"tags": {"a": 1}}), "`tags`"),
        (json!({"tags": {"a": "1"}, "tags_file": "tags.json"}), "`tags_file`"),
    ] {
        fs::write(&file, options.to_string()).unwrap();
        let (status, _, error) = print(&["--config-file", &file]);
        assert!(status == 2 && error.contains(named) && !error.contains(KEY), "{error}");
    }
}

#[test]
fn a_flag_in_the_spelling_of_serf_gets_an_error_that_names_ours() {
    let encrypt = format!("-encrypt={KEY}");
    for (args, ours) in [
        (&["serf", "-node=n"][..], "--name"),
        (&["serf", "--name", "a", "--profile", "wan"], "--preset"),
        (&["serf", "-bind", "127.0.0.1"], "--bind"),
        (&["serf", &encrypt], "--key"),
        (&["members", "-format=json"], "--json"),
        (&["query", "-tag", "role=web", "load"], "no equivalent"),
        (&["serf", "agent"], "takes only flags"),
    ] {
        let output = run_to_end(args);
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert!(error.contains(ours) && !error.contains(KEY), "{error}");
    }
}

#[test]
fn the_command_line_wins_over_the_files() {
    let dir = TempDir::new("serf-overridden");
    let file = dir.file("serf.json");
    let options =
        json!({"node_name": "a", "encrypt_key": KEY, "interface": "eth1", "discover": "web"});
    fs::write(&file, options.to_string()).unwrap();
    let key = crate::keys::keygen(&[]);
    let mut command = Command::new(program());
    command.args(["serf", "--config-file", &file, "--json", "--bind", &any_port()]);
    command.args(["--join", "127.0.0.1:9", "--key", &key]);
    assert_eq!(Agent::spawn_with("a", command).1["key"], crate::keys::fingerprint(&key));
}

#[test]
fn a_file_means_what_it_means_to_serf() {
    let dir = TempDir::new("serf-meaning");
    let settings = |files: &[serde_json::Value], flags: &[&str]| {
        let mut args = vec!["--name=a".to_owned()];
        for (number, options) in files.iter().enumerate() {
            let file = dir.file(&format!("{number}.json"));
            fs::write(&file, options.to_string()).unwrap();
            args.push(format!("--config-file={file}"));
        }
        let args = Vec::from_iter(args.iter().map(String::as_str).chain(flags.iter().copied()));
        let (status, settings, error) = print(&args);
        assert_eq!(status, 0, "{files:?}: {error}");
        settings
    };

    for option in ["reconnect_interval", "reconnect_timeout", "tombstone_timeout", "retry_interval"]
    {
        let given = [json!({option: "30m"})];
        for zero in ["0s", "0", "0h0m"] {
            assert_eq!(settings(&[json!({option: zero})], &[]), settings(&[json!({})], &[]));
        }
        assert_eq!(
            settings(&[given[0].clone(), json!({option: "0s"})], &[]),
            settings(&given, &[])
        );
        for same in [".5h", "+30.m", "29m.5m30000000µs"] {
            assert_eq!(settings(&[json!({option: same})], &[]), settings(&given, &[]), "{same}");
        }
    }
    for (options, flags, line) in [
        (json!({"bind": ":8301"}), &[][..], "default_port = 8301"),
        (json!({"bind": ":8301"}), &["--bind=127.0.0.1:8302"], "default_port = 8302"),
        (json!({"bind": ":0"}), &[], "default_port = 7946"),
        (json!({"retry_interval": "200ms"}), &[], r#"seed_retry_interval = "1s""#),
        (json!({"retry_interval": "0.3333h"}), &[], r#"seed_retry_interval = "19m 59s 880ms""#),
        (json!({"tags": {"spare": null}}), &[], r#"tag = ["spare="]"#),
        (json!({"query_size_limit": 65536}), &[], "max_query_bytes = 65536"),
    ] {
        let settings = settings(&[options], flags);
        assert!(settings.lines().any(|it| it == line), "{line} is missing in {settings}");
    }
}
