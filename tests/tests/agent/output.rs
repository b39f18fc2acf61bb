//! The agent when its standard output is closed, or its log is not read.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, wait_for_end};
use memberlist_tests::program::{Agent, program};

pub(crate) fn log_of(child: &mut Child) -> BufReader<ChildStderr> {
    BufReader::new(child.stderr.take().unwrap())
}

#[test]
fn a_closed_output_stops_the_agent_with_a_reason() {
    let mut child = Command::new(program())
        .args(["--name", "a", "--bind", &any_port(), "--preset", "local"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    drop(output);
    let mut input = child.stdin.take().unwrap();
    // A process that another test starts holds the pipe until its `exec`. So the first answer may
    // still be written.
    std::thread::spawn(move || {
        while input.write_all(b"members\n").is_ok() {
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    assert_eq!(wait_for_end(&mut child).code(), Some(0));
    let mut reported = String::new();
    log_of(&mut child).read_to_string(&mut reported).unwrap();
    assert!(reported.contains("standard output is closed"), "{reported}");
    assert_eq!(reported.lines().count(), 1, "{reported}");
}

/// Starts a member whose log goes to a full socket, and returns the other end of the socket too.
fn member_with_blocked_log(seed: &mut Agent) -> (Agent, UnixStream) {
    let (mut log, reader) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    while log.write(b"\n").is_ok() {}
    log.set_nonblocking(false).unwrap();

    let mut command = Command::new(program());
    command.args(["--name=a", "--bind", &any_port(), "--json", "--join", &seed.addr]);
    command.env("RUST_LOG", "info");
    let agent = Agent::spawn_with_log("a", command, OwnedFd::from(log).into());
    seed.event_of("join", "a");
    (agent, reader)
}

#[test]
fn an_agent_whose_log_is_not_read_answers_and_stops() {
    let mut seed = Agent::start("seed", &[]);
    let (agent, _reader) = member_with_blocked_log(&mut seed);
    seed.ping("a");

    agent.signal("TERM");
    seed.event_of("leave", "a");
    assert!(agent.end().0.success());
}

#[test]
#[ignore = "slow"]
fn an_agent_with_a_full_log_queue_stops_without_other_output() {
    let mut seed = Agent::start("seed", &[]);
    let (mut agent, _reader) = member_with_blocked_log(&mut seed);
    let addr = agent.event("ready")["addr"].as_str().unwrap().to_owned();
    agent.say("set log trace");
    let deadline = Instant::now() + BOUND;
    while agent.ask("stats", "stats")["drops"]["log_lines_dropped"].is_null() {
        assert!(Instant::now() < deadline, "the queue never fills");
        for _ in 0..1000 {
            // The agent logs each invalid stream, and hangs up.
            let mut stream = TcpStream::connect(&addr).unwrap();
            stream.write_all(b"junk").unwrap();
            let _ = stream.read(&mut [0]);
        }
    }

    agent.signal("TERM");
    assert!(agent.end().0.success());
}

#[test]
fn a_reader_that_returns_gets_the_log_up_to_the_exit() {
    let mut seed = Agent::start("seed", &[]);
    let (agent, reader) = member_with_blocked_log(&mut seed);
    agent.signal("TERM");

    let log = std::io::read_to_string(reader).unwrap();
    assert!(log.contains("joined") && log.contains("left"), "{}", log.trim());
}
