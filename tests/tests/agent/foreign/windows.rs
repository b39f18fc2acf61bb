//! The agent for Windows, under Wine with `tests/cross/wine.c`.

use std::fs;
use std::path::Path;

use memberlist_tests::program::{Agent, TempDir};
use memberlist_tests::until;

use super::{NODE_FLAGS, command};

#[test]
#[ignore = "needs Wine"]
fn the_agent_leaves_at_each_console_event() {
    let events =
        [(0, "Ctrl-C"), (1, "Ctrl-Break"), (2, "CTRL_CLOSE_EVENT"), (6, "CTRL_SHUTDOWN_EVENT")];
    for (number, name) in events {
        let dir = TempDir::new(&format!("console-{number}"));
        let mut seed = Agent::start("seed", &[]);
        let mut command = command(&dir);
        command.args(NODE_FLAGS).args(["--join", &seed.addr]).env("CONSOLE_EVENT_FILE", "event");
        let mut agent = Agent::spawn("foreign", command);
        agent.event("joined");

        fs::write(dir.file("draft"), number.to_string()).unwrap();
        fs::rename(dir.file("draft"), dir.file("event")).unwrap();
        assert_eq!(agent.event("leaving")["signal"], name);
        seed.event_of("leave", "foreign");
        assert!(agent.end().0.success(), "{name}");
    }
}

#[tokio::test]
#[ignore = "needs Wine"]
async fn a_handler_with_quotes_runs_and_the_name_of_its_event_stays_text() {
    let dir = TempDir::new("quotes");
    fs::write(dir.file("my handler.bat"), "@set SERF_USER_EVENT> %1\r\n").unwrap();
    let mut command = command(&dir);
    command.arg("serf").args(NODE_FLAGS);
    command.args(["--event-handler", r#"user="my handler.bat" "my output""#]);
    let mut agent = Agent::spawn("foreign", command);

    agent.say("event a&echo>injected");
    let has_run =
        || fs::read_to_string(dir.file("my output")).is_ok_and(|it| it.contains("a&echo"));
    until("the handler has run", has_run).await;

    agent.say("quit");
    agent.end();
    assert!(!Path::new(&dir.file("injected")).exists());
}

#[test]
#[ignore = "needs Wine"]
fn errors_about_the_control_socket_point_to_standard_input() {
    let dir = TempDir::new("no-socket");
    for arguments in [vec!["members"], [&NODE_FLAGS[..], &["--socket", "a.sock"]].concat()] {
        let output = command(&dir).args(arguments).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("standard input"), "{error}");
    }
}
