//! The members that may still need the cluster's keys, also across restarts of this node.
//!
//! If all nodes on one side of a partition restart, their member tables lack the other side. A rotation would then lock
//! that side out. So a file beside the keyring file lists each member that has not left. A line has the name as
//! hexadecimal bytes and, for an absent member, the Unix time at which its absence began.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use memberlist_protocol::{NodeId, NodeState};

use crate::log::macros::warn;

/// A member in any state.
pub(crate) struct KnownMember {
    pub(crate) name: NodeId,
    pub(crate) addr: SocketAddr,
    pub(crate) state: NodeState,
    /// Whether the member has failed, and is not reaped yet or within its `reconnect_timeout`.
    pub(crate) may_return: bool,
}

/// The members that have not left. An absent member has the Unix time at which its absence began.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct ExpectedMembers(BTreeMap<NodeId, Option<u64>>);

impl ExpectedMembers {
    /// Applies the member table. A member that the table lacks counts as absent for `timeout`.
    pub(crate) fn update(&mut self, known: &[KnownMember], now: SystemTime, timeout: Duration) {
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut unknown = std::mem::take(&mut self.0);
        for member in known {
            let absent_since = unknown.remove(&member.name).flatten();
            if member.state.is_live() {
                self.0.insert(member.name.clone(), None);
            } else if member.may_return {
                self.0.insert(member.name.clone(), absent_since.or(Some(now)));
            }
        }
        for (name, absent_since) in unknown {
            let since = absent_since.unwrap_or(now);
            if now.saturating_sub(since) < timeout.as_secs() {
                self.0.insert(name, Some(since));
            }
        }
    }

    pub(crate) fn absent(&self) -> BTreeSet<NodeId> {
        self.0.iter().filter(|(_, since)| since.is_some()).map(|(name, _)| name.clone()).collect()
    }

    /// Reads the file, and skips invalid lines.
    pub(crate) fn load(keyring_file: &Path) -> Self {
        let path = path(keyring_file, "");
        match fs::read(&path) {
            Ok(bytes) => Self::parse(&String::from_utf8_lossy(&bytes)),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    warn!(path = %path.display(), %error, "could not read the members of the last run");
                }
                Self::default()
            }
        }
    }

    pub(crate) fn save(&self, keyring_file: &Path) -> io::Result<()> {
        let temporary = path(keyring_file, ".new");
        fs::write(&temporary, self.render())?;
        fs::rename(temporary, path(keyring_file, ""))
    }

    fn parse(text: &str) -> Self {
        let entry = |line: &str| {
            let mut words = line.split_whitespace();
            let hex = words.next()?;
            let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
            let bytes = (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?;
            let name = NodeId::new(String::from_utf8(bytes).ok()?.as_str()).ok()?;
            Some((name, words.next().and_then(|since| since.parse().ok())))
        };
        Self(text.trim_start_matches('\u{feff}').lines().filter_map(entry).collect())
    }

    fn render(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        for (name, absent_since) in &self.0 {
            let _ = name.as_str().bytes().try_for_each(|byte| write!(text, "{byte:02x}"));
            let _ = absent_since.iter().try_for_each(|since| write!(text, " {since}"));
            text.push('\n');
        }
        text
    }
}

fn path(keyring_file: &Path, suffix: &str) -> PathBuf {
    let mut path = keyring_file.as_os_str().to_owned();
    path.push(".members");
    path.push(suffix);
    path.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(100);

    fn known(name: &str, state: NodeState) -> KnownMember {
        let name = NodeId::new(name).unwrap();
        let may_return = state == NodeState::Dead;
        KnownMember { name, addr: ([10, 0, 0, 1], 1).into(), state, may_return }
    }

    fn absent_at(expected: &mut ExpectedMembers, known: &[KnownMember], time: u64) -> Vec<String> {
        expected.update(known, SystemTime::UNIX_EPOCH + Duration::from_secs(time), TIMEOUT);
        expected.absent().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn members_of_the_last_run_are_absent_until_they_return_or_expire() {
        let mut before = ExpectedMembers::default();
        let table = [
            known("live", NodeState::Alive),
            known("dead", NodeState::Dead),
            known("left", NodeState::Left),
            known("back", NodeState::Alive),
        ];
        assert_eq!(absent_at(&mut before, &table, 1000), ["dead"]);
        let mut after = ExpectedMembers::parse(&before.render());
        assert_eq!(absent_at(&mut after, &[], 1050), ["back", "dead", "live"]);
        assert_eq!(absent_at(&mut after, &table[3..], 1100), ["live"]);
        assert_eq!(absent_at(&mut after, &table[3..], 1150), [""; 0]);
    }

    #[test]
    fn an_edited_file_is_read() {
        let read =
            ExpectedMembers::parse("\u{feff}6E31 7\r\n\r\nzz\r\n6\r\n\u{e4}\u{e4}\r\n6e32\r\n");
        assert_eq!(read.render(), "6e31 7\n6e32\n");
    }
}
