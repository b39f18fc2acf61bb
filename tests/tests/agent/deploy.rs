//! The files in `deploy`: their flags must start an agent.

use std::path::PathBuf;
use std::process::Command;

use memberlist_tests::program::{Agent, Folder, program, run_to_end};

use crate::keys::keygen;

fn deploy(file: &str) -> String {
    let path = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy")).join(file);
    std::fs::read_to_string(path).unwrap()
}

fn replaced(text: &str, values: &[(&str, &str)]) -> String {
    values.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from} is missing in {text}");
        text.replace(from, to)
    })
}

#[test]
fn the_systemd_unit_starts_an_agent_with_the_documented_settings() {
    let folder = Folder::new("systemd");
    let page = deploy("README.md");
    let settings = page.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let (config, keyring, socket) =
        (folder.file("agent.toml"), folder.file("keyring.json"), folder.file("agent.sock"));
    std::fs::write(&keyring, format!("[\"{}\"]\n", keygen(&[]))).unwrap();
    let values = [
        ("0.0.0.0:7946", "127.0.0.1:0"),
        ("[\"10.0.0.1\", \"10.0.0.2\"]", "[]"),
        ("/var/lib/memberlist-agent/keyring.json", &keyring),
    ];
    std::fs::write(&config, replaced(settings, &values)).unwrap();

    let unit = deploy("memberlist-agent.service");
    let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let values = [
        ("%H", "host-1"),
        ("/etc/memberlist/agent.toml", &config),
        ("/run/memberlist-agent/agent.sock", &socket),
    ];
    let start = replaced(start, &values);
    let mut words = start.split(' ');
    assert_eq!(words.next(), Some("/usr/local/bin/memberlist-agent"));
    let mut command = Command::new(program());
    command.args(words).arg("--json");
    let (_agent, ready) = Agent::spawn_with("host-1", command);
    assert!(ready["label"] == "production" && ready["key"].is_string(), "{ready}");
    assert!(run_to_end(&["info", "--socket", &socket]).status.success());
}

#[test]
fn the_flags_for_kubernetes_start_an_agent() {
    let folder = Folder::new("kubernetes");
    let (key, socket) = (keygen(&[]), folder.file("agent.sock"));
    let values = [
        ("$(POD_NAME)", "memberlist-0"),
        ("--bind=0.0.0.0:7946", "--bind=127.0.0.1:0"),
        ("$(POD_IP):7946", "127.0.0.1:0"),
        ("memberlist.$(NAMESPACE).svc", "127.0.0.1:9"),
        ("$(NAMESPACE)", "default"),
        ("$(KEY)", &key),
        ("/run/memberlist/agent.sock", &socket),
    ];
    let manifest = replaced(&deploy("kubernetes.yaml"), &values);
    let flags = manifest.lines().filter_map(|line| line.trim().strip_prefix("- --"));
    let mut command = Command::new(program());
    command.arg("--json").args(flags.map(|flag| format!("--{flag}")));
    let (_agent, ready) = Agent::spawn_with("memberlist-0", command);
    assert_eq!(ready["label"], "default/memberlist");
    let probe = manifest.lines().find_map(|line| line.trim().strip_prefix("command: ["));
    let probe = probe.unwrap().trim_end_matches(']');
    let words: Vec<&str> = probe.split(", ").skip(1).collect();
    assert!(run_to_end(&words).status.success(), "{words:?}");
}
