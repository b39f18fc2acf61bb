//! The agent at a terminal: in the background of a shell, and when the terminal closes.

use std::fs;
use std::io::Write;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, wait_for_end};
use memberlist_tests::program::{Agent, TempDir, program};
use serde_json::Value;

/// A shell with job control, on a terminal of its own.
struct Terminal {
    python: Child,
    input: ChildStdin,
}

impl Terminal {
    /// Returns `None` without Python, which opens the terminal.
    fn open() -> Option<Self> {
        // The tests may run under nohup, which children inherit.
        let shell = "import pty, signal; signal.signal(signal.SIGHUP, signal.SIG_DFL); \
                     pty.spawn(['bash', '--norc', '--noediting', '-i'])";
        let python = Command::new("python3")
            .args(["-c", shell])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn();
        let Ok(mut python) = python else {
            memberlist_tests::skip::report("python3");
            return None;
        };
        let input = python.stdin.take().unwrap();
        Some(Self { python, input })
    }

    fn enter(&mut self, line: &str) {
        writeln!(self.input, "{line}").unwrap();
    }

    fn close(mut self) {
        self.python.kill().unwrap();
        wait_for_end(&mut self.python);
    }
}

/// The output of an agent, in a file.
pub(crate) struct Lines(pub(crate) String);

impl Lines {
    fn wait(&self, what: &str, fits: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + BOUND;
        loop {
            let text = fs::read_to_string(&self.0).unwrap_or_default();
            let lines = text.lines().filter_map(|line| serde_json::from_str(line).ok());
            if let Some(found) = lines.into_iter().find(&fits) {
                return found;
            }
            assert!(Instant::now() < deadline, "no {what} in {text}");
            thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn event(&self, event: &str) -> Value {
        self.wait(event, |line| line["event"] == event)
    }
}

/// The command line of an agent that writes to its terminal.
fn agent(flags: &str) -> String {
    let program = program().display();
    format!("'{program}' --name a --bind {} --json {flags}", any_port())
}

#[test]
fn an_agent_in_the_background_runs_without_input() {
    let Some(mut terminal) = Terminal::open() else { return };
    let dir = TempDir::new("background");
    let lines = Lines(dir.file("lines"));
    terminal.enter(&format!("{} > '{}' &", agent(""), lines.0));
    let addr = lines.event("ready")["addr"].as_str().unwrap().to_owned();
    let mut b = Agent::start("b", &["--join", &addr]);
    b.event("joined");
    lines.wait("join of b", |line| line["event"] == "join" && line["name"] == "b");

    // In the foreground, the agent reads its input again.
    terminal.enter("fg");
    terminal.enter("members");
    lines.event("members");
    terminal.enter("quit");
    b.event_of("leave", "a");
    lines.event("stopped");
    terminal.close();
}

#[test]
fn the_agent_leaves_when_its_terminal_closes() {
    let Some(mut terminal) = Terminal::open() else { return };
    let mut b = Agent::start("b", &[]);
    terminal.enter(&agent(&format!("--join {}", b.addr)));
    b.event_of("join", "a");
    // The agent reads commands after its join. Before that, it has no member for its leave message.
    terminal.enter("broadcast here");
    b.event("message");
    terminal.close();
    let gone = b.wait("a is gone", |line| {
        line["name"] == "a" && (line["event"] == "leave" || line["event"] == "dead")
    });
    assert_eq!(gone["event"], "leave", "{gone}");
}

#[test]
fn with_nohup_the_agent_keeps_running_when_its_terminal_closes() {
    let Some(mut terminal) = Terminal::open() else { return };
    let dir = TempDir::new("nohup");
    let lines = Lines(dir.file("lines"));
    let pid = dir.file("pid");
    let mut b = Agent::start("b", &[]);
    let command = agent(&format!("--join {}", b.addr));
    terminal.enter(&format!("nohup {command} > '{}' &", lines.0));
    terminal.enter(&format!("echo $! > '{pid}'"));
    b.event_of("join", "a");
    lines.event("joined");
    let pid = Lines(pid).wait("process id", Value::is_u64).to_string();
    terminal.close();
    assert_eq!(b.ping("a")["name"], "a");
    let ended = Command::new("kill").arg(pid).status().unwrap();
    assert!(ended.success());
    b.event_of("leave", "a");
}

#[test]
#[ignore = "needs root, to create a mount namespace"]
fn without_proc_only_nohup_protects_the_agent_from_sighup() {
    let hide_proc = r#"mount -t tmpfs none /proc && exec "$@""#;
    for (starter, stopped_by) in [("nohup", "SIGTERM"), ("env", "SIGHUP")] {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", hide_proc, "sh"]);
        // The test itself may run with the signal ignored.
        command.args(["env", "--default-signal=HUP", starter]).arg(program());
        command.args(["--name", "a", "--bind", &any_port(), "--json"]);
        let mut agent = Agent::spawn("a", command);
        agent.signal("HUP");
        if starter == "nohup" {
            assert_eq!(agent.members(), ["a"]);
            agent.signal("TERM");
        }
        assert_eq!(agent.event("leaving")["signal"], stopped_by);
    }
}
