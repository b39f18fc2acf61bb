//! A child process that reads commands line by line, and writes its answers as lines of JSON.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

/// The longest time to wait for anything. It is sufficient on a busy machine.
pub const BOUND: Duration = Duration::from_secs(60);

/// A node in a process of its own. The process is killed on drop.
pub struct Process {
    /// The name of the node.
    pub name: &'static str,
    /// The process.
    pub child: Child,
    /// Its standard input, until the test closes it.
    pub input: Option<ChildStdin>,
    lines: Receiver<String>,
    /// The lines of its standard error, until the test takes them. A failed test also shows them.
    pub log: Option<Receiver<String>>,
    /// The lines that the test has not taken yet.
    pub pending: Vec<Value>,
    /// Its address.
    pub addr: String,
}

impl Process {
    /// Starts the program, and waits for its event `ready`.
    pub fn spawn(name: &'static str, command: Command) -> Self {
        Self::spawn_with(name, command).0
    }

    /// Does the same, and also returns the event `ready`.
    pub fn spawn_with(name: &'static str, command: Command) -> (Self, Value) {
        let mut process = Self::spawn_client(name, command);
        let ready = process.event("ready");
        assert_eq!(ready["name"], name);
        process.addr = ready["addr"].as_str().unwrap().to_owned();
        (process, ready)
    }

    /// Starts a program that has no event `ready` and no address.
    pub fn spawn_client(name: &'static str, command: Command) -> Self {
        Self::spawn_with_log(name, command, Stdio::piped())
    }

    /// Starts a program with this standard error, and waits for no event.
    pub fn spawn_with_log(name: &'static str, mut command: Command, log: Stdio) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().unwrap();
        let input = child.stdin.take();
        let lines = lines_of(child.stdout.take().unwrap(), |_| {});
        // The test harness captures this output, unlike that of the child itself.
        #[allow(clippy::print_stderr, reason = "only a failed test shows it")]
        let log =
            child.stderr.take().map(|log| lines_of(log, move |line| eprintln!("{name}: {line}")));
        Self { name, child, input, lines, log, pending: Vec::new(), addr: String::new() }
    }

    /// Writes a line to the standard input.
    pub fn say(&mut self, line: &str) {
        self.write(format!("{line}\n").as_bytes());
    }

    /// Writes bytes to the standard input.
    pub fn write(&mut self, bytes: &[u8]) {
        self.input.as_mut().unwrap().write_all(bytes).unwrap();
    }

    /// Takes the first line that fits, and waits for it if necessary. Other lines stay for later
    /// calls.
    pub fn wait(&mut self, what: &str, fits: impl Fn(&Value) -> bool) -> Value {
        self.wait_until(Instant::now() + BOUND, fits).unwrap_or_else(|error| {
            let (name, pending) = (self.name, &self.pending);
            panic!("{name} has not reported {what} ({error}), but {pending:#?}")
        })
    }

    /// Does the same, but returns an error at the deadline.
    pub fn wait_until(
        &mut self,
        deadline: Instant,
        fits: impl Fn(&Value) -> bool,
    ) -> Result<Value, RecvTimeoutError> {
        let mut looked_at = 0;
        loop {
            if let Some(found) = self.pending[looked_at..].iter().position(&fits) {
                return Ok(self.pending.remove(looked_at + found));
            }
            looked_at = self.pending.len();
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left)?;
            self.pending
                .push(serde_json::from_str(&line).unwrap_or_else(|error| {
                    panic!("{}: {line:?} is not JSON: {error}", self.name)
                }));
        }
    }

    /// Waits for an event of this kind.
    pub fn event(&mut self, event: &str) -> Value {
        self.wait(event, |line| line["event"] == event)
    }

    /// Waits for an event about a member.
    pub fn event_of(&mut self, event: &str, name: &str) -> Value {
        let what = format!("{event} of {name}");
        self.wait(&what, |line| line["event"] == event && line["name"] == name)
    }

    /// Sends a command, and waits for the event that answers it.
    pub fn ask(&mut self, command: &str, answer: &str) -> Value {
        let stale = self.pending.iter().filter(|line| line["event"] == answer).count();
        assert_eq!(
            stale, 0,
            "{}: there is already an event {answer} before {command:?}",
            self.name
        );
        self.say(command);
        self.event(answer)
    }

    /// Pings a member until it answers, and returns the event `pong`. On a busy machine, a single
    /// answer can be too late.
    pub fn ping(&mut self, member: &str) -> Value {
        let deadline = Instant::now() + BOUND;
        loop {
            self.say(&format!("ping {member}"));
            let has_failed = |line: &Value| line["event"] == "error" && line["command"] == "ping";
            let answer = self.wait("pong", |line| line["event"] == "pong" || has_failed(line));
            if !has_failed(&answer) {
                return answer;
            }
            assert!(Instant::now() < deadline, "{}: {answer}", self.name);
        }
    }

    /// Waits until the process has exited. Returns its exit status and the lines that the test has
    /// not taken.
    pub fn end(mut self) -> (ExitStatus, Vec<Value>) {
        let deadline = Instant::now() + BOUND;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(line) => self.pending.push(serde_json::from_str(&line).unwrap()),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(error) => panic!("{} does not end ({error})", self.name),
            }
        }
        (wait_for_end(&mut self.child), std::mem::take(&mut self.pending))
    }
}

/// Reads lines on a thread, and passes each one to `show`. The channel closes at the end of the
/// output.
fn lines_of(
    output: impl Read + Send + 'static,
    show: impl Fn(&str) + Send + 'static,
) -> Receiver<String> {
    let (sender, lines) = channel();
    thread::spawn(move || {
        // Logs may have names in them that are not UTF-8.
        for line in BufReader::new(output).split(b'\n') {
            let line = String::from_utf8_lossy(&line.unwrap()).into_owned();
            show(&line);
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    lines
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a signal, such as `TERM`.
pub fn signal(child: &Child, signal: &str) {
    let pid = child.id().to_string();
    let kill = Command::new("sh").args(["-c", "kill -\"$0\" \"$1\"", signal, &pid]).status();
    assert!(kill.unwrap().success());
}

/// Waits until the process exits.
pub fn wait_for_end(child: &mut Child) -> ExitStatus {
    let deadline = Instant::now() + BOUND;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status;
        }
        assert!(Instant::now() < deadline, "the process does not end");
        thread::sleep(Duration::from_millis(10));
    }
}

/// Returns the names in a JSON list of members.
pub fn names(members: &Value) -> Vec<String> {
    let names = members.as_array().unwrap().iter().map(|member| member["name"].as_str());
    names.map(|name| name.unwrap().to_owned()).collect()
}

/// Returns the kinds of these events.
pub fn events(lines: &[Value]) -> Vec<&str> {
    lines.iter().map(|line| line["event"].as_str().unwrap()).collect()
}

/// Waits until each node has reported that all others joined.
pub fn know_each_other(all: &mut [Process]) {
    let names: Vec<&str> = all.iter().map(|process| process.name).collect();
    for process in all {
        let own = process.name;
        for other in names.iter().filter(|name| **name != own) {
            let join = process.event_of("join", other);
            assert_eq!(join["state"], "alive", "{join}");
        }
    }
}
