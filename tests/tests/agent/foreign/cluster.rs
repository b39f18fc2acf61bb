//! Clusters of a foreign agent and a native one.

use memberlist::security::KeyringFile;
use memberlist_tests::process::know_each_other;
use memberlist_tests::program::{Agent, KEY, TempDir};

use super::{NODE_FLAGS, command};
use crate::keys::keys;
use crate::tls::certs;

fn start_pair(dir: &TempDir, transport: &str) -> [Agent; 2] {
    certs(&dir.file(""), &["node"], &["--dirs"]);
    let certificates = dir.file("node");
    let mut flags = vec!["--transport", transport, "--label", "blue", "--key", KEY];
    if transport != "net" {
        flags.extend(["--tls-dir", &certificates]);
    }

    let keyring = dir.file("native.json");
    let native = Agent::start("native", &[&flags[..], &["--keyring", &keyring]].concat());
    let mut foreign = command(dir);
    foreign.args(NODE_FLAGS).args(flags);
    foreign.args(["--keyring", "foreign.json", "--join", &native.addr]);

    let mut agents = [native, Agent::spawn("foreign", foreign)];
    know_each_other(&mut agents);
    agents
}

fn rotate_and_send(dir: &TempDir, from: &mut Agent, to: &mut Agent) {
    let before = keys(to);
    from.ask("keys rotate", "keys");

    let stored = KeyringFile::load(dir.file("foreign.json")).unwrap().keys;
    let after = keys(to);
    assert_eq!(after, [(stored[0].fingerprint().to_string(), 2, 2)]);
    assert_ne!(after, before);

    from.ping(to.name);
    from.ask(&format!("send {} hello", to.name), "sent");
    assert_eq!(to.event("message")["text"], "hello");
}

#[test]
#[ignore = "needs the agent of another target"]
fn both_agents_rotate_the_key_over_each_transport() {
    for transport in ["net", "tcp", "quic"] {
        let dir = TempDir::new(&format!("foreign-{transport}"));
        let [mut native, mut foreign] = start_pair(&dir, transport);
        rotate_and_send(&dir, &mut native, &mut foreign);
        rotate_and_send(&dir, &mut foreign, &mut native);

        foreign.say("quit");
        native.event_of("leave", "foreign");
        assert!(foreign.end().0.success(), "{transport}");
    }
}
