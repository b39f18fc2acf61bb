//! Builds the Go peer in `tests/go-peer`, and starts it as a node or as a decoder.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Instant;

use memberlist_tests::cluster::any_port;
use memberlist_tests::process::{BOUND, Process};
use serde_json::{Value, json};

/// Returns the program that `MEMBERLIST_GO_PEER` names, or builds it. Go rebuilds only what has
/// changed.
pub(crate) fn program() -> &'static Path {
    static PROGRAM: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let program = PROGRAM.get_or_init(|| match std::env::var_os("MEMBERLIST_GO_PEER") {
        Some(program) => Ok(program.into()),
        None => build(),
    });
    match program {
        Ok(program) => program,
        // These tests run only on request. If they passed without Go, the result would be wrong.
        Err(error) => panic!("no Go peer to test with: {error}"),
    }
}

fn build() -> Result<PathBuf, String> {
    // <target>/<profile>/deps/<this test>
    let this = std::env::current_exe().unwrap();
    let program = this.parent().and_then(Path::parent).unwrap().join("go-peer");
    let built = Command::new("go")
        // The program does not need its commit. Reading it fails if Git does not trust the
        // directory.
        .args(["build", "-buildvcs=false", "-o"])
        .args([program.as_path(), Path::new(".")])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/go-peer"))
        .output()
        .map_err(|error| format!("`go` could not be run, is Go installed? {error}"))?;
    if built.status.success() {
        Ok(program)
    } else {
        let output = String::from_utf8_lossy(&built.stderr).into_owned();
        Err(format!(
            "`go build` in tests/go-peer failed; it needs Go as new as go.mod says, and the \
             modules of go.sum, from its cache or the network:\n{output}"
        ))
    }
}

/// Starts a Go node on loopback. The log of its library is stored.
pub(crate) fn start(name: &'static str, flags: &[String]) -> Process {
    let mut command = Command::new(program());
    command.args(["--name", name, "--bind", &any_port()]).args(flags);
    Process::spawn(name, command)
}

/// The end of a Go peer.
pub(crate) struct End {
    pub(crate) status: ExitStatus,
    /// The events that no test has taken.
    pub(crate) remaining: Vec<Value>,
    /// The errors and warnings of the library. It logs invalid data that it receives.
    pub(crate) warnings: Vec<String>,
}

/// Sends the last command, and waits until the peer has stopped.
pub(crate) fn end(mut peer: Process, command: &str) -> End {
    peer.say(command);
    ended(peer)
}

pub(crate) fn ended(mut peer: Process) -> End {
    let deadline = Instant::now() + BOUND;
    let (log, mut warnings) = (peer.log.take().unwrap(), Vec::new());
    loop {
        match log.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) if line.contains("[ERR]") || line.contains("[WARN]") => warnings.push(line),
            Ok(_) => {}
            Err(RecvTimeoutError::Disconnected) => break,
            Err(error) => panic!("{} does not stop ({error})", peer.name),
        }
    }
    let (status, remaining) = peer.end();
    End { status, remaining, warnings }
}

/// Decodes these cases with Go's library. Each one is a `packet` or a `stream`, without label and
/// encryption.
///
/// Returns the leaves of each case: its messages, without the layers around them.
pub(crate) fn decode(cases: &[(&str, Vec<u8>)]) -> Vec<Value> {
    let mut child = Command::new(program())
        .arg("--decode")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let leaves = thread::scope(|scope| {
        // The peer answers while it reads. Writing all cases first would block both processes.
        scope.spawn(move || {
            for (id, (kind, bytes)) in cases.iter().enumerate() {
                let line = json!({ "id": id, "kind": kind, "hex": hex(bytes) });
                writeln!(input, "{line}").unwrap();
            }
        });
        let answers = output.lines().enumerate().map(|(id, line)| {
            let mut answer: Value = serde_json::from_str(&line.unwrap()).unwrap();
            assert_eq!(answer["id"], id, "{answer}");
            assert!(answer["leaves"].is_array(), "{answer}");
            answer["leaves"].take()
        });
        answers.collect::<Vec<Value>>()
    });
    assert!(child.wait().unwrap().success());
    assert_eq!(leaves.len(), cases.len(), "the peer stopped early");
    leaves
}

/// Returns bytes in hexadecimal, as the Go peer prints them.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
