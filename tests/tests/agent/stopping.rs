//! The agent's stop when signals repeat, or its output is read slowly.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{events, signal, wait_for_end};
use memberlist_tests::program::{Agent, cluster, program};

use crate::output::log_of;

/// More than the pipe and the agent's own queue hold.
const MESSAGES: usize = 400;
/// The manifest's `terminationGracePeriodSeconds`.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// An agent whose output nobody has read.
struct Backlog {
    sender: Agent,
    child: Child,
    output: BufReader<ChildStdout>,
    lines: Vec<String>,
}

impl Backlog {
    fn empty() -> Self {
        let mut sender = Agent::start("sender", &[]);
        let mut child = Command::new(program())
            .args(["--name=slow", "--bind", &any_port(), "--json", "--join", &sender.addr])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        sender.event_of("join", "slow");
        let output = BufReader::with_capacity(1024, child.stdout.take().unwrap());
        Self { sender, child, output, lines: Vec::new() }
    }

    /// Returns an agent that has acknowledged [`MESSAGES`] messages.
    fn build() -> Self {
        let mut backlog = Self::empty();
        for _ in 0..MESSAGES {
            backlog.sender.ask(&format!("send slow {}", "x".repeat(1000)), "sent");
        }
        backlog
    }

    /// Reads a line after each pause until the agent exits, and then the rest.
    fn read(&mut self, pause: Duration, mut each: impl FnMut(&Child)) {
        for line in (&mut self.output).lines() {
            self.lines.push(line.unwrap());
            if self.child.try_wait().unwrap().is_none() {
                each(&self.child);
                sleep(pause);
            }
        }
    }

    fn printed(&self) -> usize {
        self.lines.iter().filter(|line| line.contains("xxx") && line.ends_with('}')).count()
    }

    /// Checks that the agent has failed, and returns its log.
    fn log_of_failure(&mut self) -> String {
        assert_eq!(wait_for_end(&mut self.child).code(), Some(1));
        io::read_to_string(log_of(&mut self.child)).unwrap()
    }

    fn assert_loss_is_reported(&mut self) {
        let lost = number_after("lost lines: ", &self.log_of_failure());
        // A few lines about the stop itself are lost too.
        let total = self.printed() + lost;
        assert!((MESSAGES..MESSAGES + 10).contains(&total), "{lost} lost of {total}");
    }
}

fn number_after(label: &str, log: &str) -> usize {
    let (_, rest) = log.split_once(label).unwrap_or_else(|| panic!("no {label:?} in {log}"));
    rest.split_whitespace().find_map(|word| word.parse().ok()).unwrap()
}

impl Drop for Backlog {
    fn drop(&mut self) {
        // The process has already ended, unless the test has failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_reader_that_catches_up_in_time_gets_every_line() {
    let mut backlog = Backlog::build();
    signal(&backlog.child, "TERM");
    backlog.read(Duration::from_millis(15), |_| {});

    assert!(wait_for_end(&mut backlog.child).success());
    assert_eq!(backlog.printed(), MESSAGES);
    assert!(backlog.lines.iter().any(|line| line.contains("leaving")));
    assert!(backlog.lines.last().unwrap().contains("stopped"));
}

#[test]
fn a_stop_with_a_slow_reader_fits_the_grace_period() {
    let mut backlog = Backlog::build();
    signal(&backlog.child, "TERM");
    let began = Instant::now();
    backlog.read(Duration::from_millis(200), |_| assert!(began.elapsed() < GRACE_PERIOD));

    backlog.assert_loss_is_reported();
    backlog.sender.event_of("leave", "slow");
}

#[test]
#[ignore = "slow"]
fn broadcasts_that_the_shutdown_skips_count_as_lost_lines() {
    const BROADCASTS: usize = 2200;
    /// More of them than the pipe and the agent's own queue hold.
    const READ_BEFORE_STOP: usize = 700;

    let mut backlog = Backlog::empty();
    let mut witness = Agent::start("witness", &["--join", &backlog.sender.addr]);
    witness.event_of("join", "slow");
    backlog.sender.event_of("join", "witness");
    for _ in 0..BROADCASTS {
        backlog.sender.ask(&format!("broadcast {}", "x".repeat(200)), "broadcast");
    }
    for _ in 0..BROADCASTS {
        witness.event("message");
    }
    witness.ask("send slow last", "sent");

    // The shutdown doesn't wait for a reader that has been stuck for 5 s, as after a slow setup.
    assert_eq!((&mut backlog.output).lines().take(READ_BEFORE_STOP).count(), READ_BEFORE_STOP);
    signal(&backlog.child, "TERM");
    backlog.read(Duration::from_millis(10), |_| {});
    let log = backlog.log_of_failure();
    assert!(number_after("lost lines: ", &log) >= number_after("skipped=", &log), "{log}");
}

#[test]
fn a_stop_gives_up_on_a_reader_that_hangs() {
    let mut backlog = Backlog::build();
    signal(&backlog.child, "TERM");
    let began = Instant::now();
    wait_for_end(&mut backlog.child);
    assert!(began.elapsed() < GRACE_PERIOD * 2 / 3, "{:?}", began.elapsed());

    backlog.read(Duration::ZERO, |_| {});
    backlog.assert_loss_is_reported();
}

#[test]
fn a_later_signal_ends_the_wait_for_a_slow_reader() {
    let mut backlog = Backlog::build();
    signal(&backlog.child, "TERM");
    backlog.sender.event_of("leave", "slow");
    let began = Instant::now();
    backlog.read(Duration::from_millis(200), |child| {
        assert!(began.elapsed() < GRACE_PERIOD / 2);
        signal(child, "TERM");
    });
    backlog.assert_loss_is_reported();
}

#[test]
fn a_later_signal_ends_the_wait_for_the_leave() {
    // An unresponsive peer keeps the leave waiting for its confirmation.
    let [a, mut b] = cluster(["a", "b"], &["--preset", "wan"]);
    a.signal("STOP");
    b.signal("TERM");
    b.event("leaving");
    while b.child.try_wait().unwrap().is_none() {
        b.signal("TERM");
        sleep(Duration::from_millis(50));
    }
    let (status, remaining) = b.end();
    assert_eq!(status.code(), Some(1));
    assert!(!events(&remaining).contains(&"stopped"), "{remaining:#?}");
}

#[test]
fn a_forwarded_signal_is_the_same_request() {
    let [mut a, b] = cluster(["a", "b"], &["--preset", "wan"]);
    // The system merges two pending signals of one kind, but not these.
    b.signal("STOP");
    b.signal("TERM");
    b.signal("INT");
    b.signal("CONT");
    assert_eq!(a.event_of("leave", "b")["state"], "left");
    let (status, remaining) = b.end();
    assert_eq!((status.code(), events(&remaining).last()), (Some(0), Some(&"stopped")));
}
