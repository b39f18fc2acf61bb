//! The location and the protocol of the control socket.
//!
//! A client sends two lines: `text` or `json`, and a command as words or as a JSON list. The agent
//! answers with one [`Answer`] a line, and closes the connection after the last one.
//! The commands `events` and `state watch` are answered until the client closes the connection.

use std::os::unix::net::SocketAddr;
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

/// The most bytes of an agent's name in the name of its socket.
const MAX_STEM_BYTES: usize = 40;

/// Returns the directories in which sockets of running agents may be. A new agent uses the first
/// one.
pub(crate) fn socket_dirs() -> Vec<PathBuf> {
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").filter(|dir| !dir.is_empty());
    let runtime = runtime.map(|dir| Path::new(&dir).join("memberlist-agent"));
    let own = match nix::unistd::geteuid() {
        root if root.is_root() => PathBuf::from("/run/memberlist-agent"),
        user => std::env::temp_dir().join(format!("memberlist-agent-{user}")),
    };
    runtime.into_iter().chain([own]).collect()
}

/// Returns the path `NAME.PID.sock` of an agent's socket. Agents of several clusters may have the
/// same name.
///
/// The name is shortened until the path fits: on macOS, the default directory leaves about 20 bytes
/// for it.
pub(crate) fn socket_path(dir: &Path, name: &str, pid: u32) -> PathBuf {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let plain = name.chars().map(|c| if is_plain(c) { c } else { '_' });
    let mut stem: String = plain.take(MAX_STEM_BYTES).collect();
    loop {
        let path = dir.join(format!("{stem}.{pid}.sock"));
        if fits_a_socket(&path) || stem.pop().is_none() {
            return path;
        }
    }
}

/// Returns whether a path is short enough for a socket. Linux allows 107 bytes, and macOS 103.
pub(crate) fn fits_a_socket(path: &Path) -> bool {
    SocketAddr::from_pathname(path).is_ok()
}
