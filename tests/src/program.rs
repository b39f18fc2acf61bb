//! Builds and starts the agent. `process.rs` has the communication with it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use serde_json::Value;

use crate::cluster::any_port;
use crate::process::{know_each_other, names};

/// A key in base64.
pub const KEY: &str = "q1w2e3r4t5z6u7i8o9p0a1s2d3f4g5h6j7k8l9y0x1c=";
/// The same key without its last two characters.
pub const CUT_KEY: &str = "q1w2e3r4t5z6u7i8o9p0a1s2d3f4g5h6j7k8l9y0x1";

/// Returns the program that `MEMBERLIST_AGENT` names, or builds it.
///
/// Cargo has no dependencies on examples of other packages, so it does not build the program by
/// itself.
pub fn program() -> &'static Path {
    static PROGRAM: OnceLock<Result<PathBuf, &'static str>> = OnceLock::new();
    let program = PROGRAM.get_or_init(|| match std::env::var_os("MEMBERLIST_AGENT") {
        Some(program) => Ok(program.into()),
        None => build(),
    });
    program.as_ref().unwrap()
}

fn build() -> Result<PathBuf, &'static str> {
    // <target>/<profile>/deps/<this test>
    let this = std::env::current_exe().unwrap();
    let directory = this.parent().and_then(Path::parent).unwrap();
    let profile = match directory.file_name().and_then(|name| name.to_str()).unwrap() {
        "debug" => "test",
        profile => profile,
    };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    // These variables describe the package of this test. Build scripts such as ring's depend on
    // them. With other values, they would run each time, and all packages that depend on them would
    // be built again.
    let described =
        |name: &str| ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|p| name.starts_with(p));
    let mut command = Command::new(cargo);
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(described) {
            command.env_remove(name);
        }
    }
    let built = command
        .args(["build", "--quiet", "--workspace", "--example", "agent"])
        .args(["--profile", profile, "--message-format", "json-render-diagnostics"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|_| "cargo could not be run")?;
    if !built.status.success() {
        return Err("the agent could not be built");
    }
    String::from_utf8_lossy(&built.stdout)
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["target"]["name"] == "agent")
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .ok_or("cargo did not report the path of the agent")
}

/// Runs the agent without input until it exits.
pub fn run_to_end(args: &[&str]) -> Output {
    Command::new(program()).args(args).stdin(Stdio::null()).output().unwrap()
}

/// A running agent with `--json`.
pub use crate::process::Process as Agent;

impl Agent {
    /// Starts an agent at a free port of the test's loopback address, with further flags.
    pub fn start(name: &'static str, more: &[&str]) -> Self {
        let mut command = Command::new(program());
        command.args(["--name", name, "--bind", &any_port(), "--json"]).args(more);
        command.env_remove("RUST_LOG");
        Self::spawn(name, command)
    }

    /// The names of the live members.
    pub fn members(&mut self) -> Vec<String> {
        names(&self.ask("members", "members")["members"])
    }

    /// Sends a signal, such as `TERM`.
    pub fn signal(&self, signal: &str) {
        crate::process::signal(&self.child, signal);
    }
}

/// Starts agents, and waits until they know each other. All join the first one.
pub fn cluster<const N: usize>(all: [&'static str; N], more: &[&str]) -> [Agent; N] {
    cluster_with(all, |_| more.iter().map(|flag| (*flag).to_owned()).collect())
}

/// Does the same with separate flags for each agent.
pub fn cluster_with<const N: usize>(
    all: [&'static str; N],
    flags: impl Fn(&str) -> Vec<String>,
) -> [Agent; N] {
    let mut seed: Option<String> = None;
    let mut agents = all.map(|name| {
        let flags = flags(name);
        let mut args: Vec<&str> = flags.iter().map(String::as_str).collect();
        if let Some(seed) = &seed {
            args.extend(["--join", seed]);
        }
        let mut agent = Agent::start(name, &args);
        if seed.is_some() {
            let joined = agent.event("joined");
            assert_eq!(joined["seeds"].as_array().unwrap().len(), 1, "{joined}");
        }
        seed.get_or_insert(agent.addr.clone());
        agent
    });
    know_each_other(&mut agents);
    agents
}

/// A temporary directory of one test. It is removed on drop.
pub struct TempDir(PathBuf);

impl TempDir {
    /// Creates the directory. The name must be unique in this process.
    pub fn new(name: &str) -> Self {
        // On macOS, the usual directory leaves too little room for the paths of sockets.
        let parent = if cfg!(unix) { PathBuf::from("/tmp") } else { std::env::temp_dir() };
        let path = parent.join(format!("agent-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    /// Returns the path of a file in the directory.
    pub fn file(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // A directory that stays does not disturb other tests.
        let _ = fs::remove_dir_all(&self.0);
    }
}
