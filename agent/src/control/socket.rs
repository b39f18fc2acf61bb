//! The location and the protocol of the control socket.
//!
//! A client sends two lines: `text` or `json`, and a command as words or as a JSON list. The agent answers with one
//! [`Answer`] a line, and closes the connection after the last one.
//! The commands `events` and `state watch` are answered until the client closes the connection.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A report of the agent for a client.
#[derive(Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) is_error: bool,
    /// Whether a step has failed, although its report belongs on standard output.
    #[serde(default)]
    pub(crate) is_incomplete: bool,
    /// The text, or the JSON object. It may have several lines.
    pub(crate) text: String,
}

/// The command that reports all events. Standard input does not have it, since standard output has the events anyway.
pub(crate) const EVENTS: &str = "events";

/// Returns the directories in which sockets of running agents may be. A new agent uses the first one.
pub(crate) fn socket_dirs() -> Vec<PathBuf> {
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").filter(|dir| !dir.is_empty());
    let runtime = runtime.map(|dir| Path::new(&dir).join("memberlist-agent"));
    #[cfg(unix)]
    let own = match nix::unistd::geteuid() {
        root if root.is_root() => PathBuf::from("/run/memberlist-agent"),
        user => std::env::temp_dir().join(format!("memberlist-agent-{user}")),
    };
    #[cfg(not(unix))]
    let own = std::env::temp_dir().join("memberlist-agent");
    runtime.into_iter().chain([own]).collect()
}

/// Returns the start of the file name of an agent's socket.
pub(crate) fn file_stem(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    name.chars().take(40).map(|c| if is_plain(c) { c } else { '_' }).collect()
}
