//! The members that may still need the cluster's keys, also across restarts of this node.
//!
//! If all nodes on one side of a partition restart, their member tables lack the other side. A rotation would then lock
//! that side out. So a file beside the keyring file lists each member that has not left. A line has the name as
//! hexadecimal bytes and, for an absent member, the Unix time at which its absence began.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use memberlist_protocol::{NodeId, NodeState};

use super::roster::KnownMember;
use super::state::names::{name_from_hex, name_to_hex};

/// The members that are not live.
pub(crate) struct Absent {
    /// The members that may return.
    pub(crate) failed: BTreeSet<NodeId>,
    /// Those of them that only the file lists. They may have left while this node was down.
    pub(crate) unknown: Vec<NodeId>,
    /// The members that have left, or that the operator has given up.
    pub(crate) gone: BTreeSet<NodeId>,
}

#[derive(Default)]
pub(crate) struct ExpectedMembers {
    /// The members that have not left. An absent member has the Unix time at which its absence began.
    members: BTreeMap<NodeId, Option<u64>>,
    /// The failed members that the operator has given up, with their incarnation. A member that returns has a higher one.
    given_up: BTreeMap<NodeId, u32>,
}

impl ExpectedMembers {
    pub(super) fn give_up(&mut self, names: &[NodeId], known: &[KnownMember]) {
        let former = std::mem::take(&mut self.given_up);
        for member in known.iter().filter(|member| member.state == NodeState::Dead) {
            if names.contains(&member.name) || former.get(&member.name) == Some(&member.incarnation)
            {
                self.given_up.insert(member.name.clone(), member.incarnation);
            }
        }
        self.members.retain(|name, _| !names.contains(name));
    }

    /// Applies the member table. A member that the table lacks counts as absent for `timeout`.
    pub(super) fn update(&mut self, known: &[KnownMember], now: SystemTime, timeout: Duration) {
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut unknown = std::mem::take(&mut self.members);
        for member in known {
            let absent_since = unknown.remove(&member.name).flatten();
            if member.state.is_live() {
                self.members.insert(member.name.clone(), None);
            } else if member.may_return() && !self.given_up.contains_key(&member.name) {
                self.members.insert(member.name.clone(), absent_since.or(Some(now)));
            }
        }
        for (name, absent_since) in unknown {
            let since = absent_since.unwrap_or(now);
            if now.saturating_sub(since) < timeout.as_secs() {
                self.members.insert(name, Some(since));
            }
        }
    }

    pub(super) fn absent(&self, known: &[KnownMember]) -> Absent {
        let failed = self.members.iter().filter(|(_, since)| since.is_some());
        let failed: BTreeSet<_> = failed.map(|(name, _)| name.clone()).collect();
        let mut unknown = failed.clone();
        for member in known {
            unknown.remove(&member.name);
        }
        let left = known.iter().filter(|member| member.state == NodeState::Left);
        let gone = left.map(|member| &member.name).chain(self.given_up.keys()).cloned().collect();
        Absent { failed, unknown: unknown.into_iter().collect(), gone }
    }

    /// Reads the text of the file, and skips invalid lines.
    pub(super) fn parse(text: &str) -> Self {
        let entry = |line: &str| {
            let mut words = line.split_whitespace();
            let name = name_from_hex(words.next()?)?;
            Some((name, words.next().and_then(|since| since.parse().ok())))
        };
        Self { members: text.lines().filter_map(entry).collect(), ..Self::default() }
    }

    pub(super) fn render(&self) -> String {
        let line = |(name, absent_since): (&NodeId, &Option<u64>)| match absent_since {
            Some(since) => format!("{} {since}\n", name_to_hex(name)),
            None => name_to_hex(name) + "\n",
        };
        self.members.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::store::side_file;

    const TIMEOUT: Duration = Duration::from_secs(100);

    fn known(name: &str, state: NodeState) -> KnownMember {
        let name = NodeId::new(name).unwrap();
        KnownMember {
            name,
            addr: ([10, 0, 0, 1], 1).into(),
            state,
            incarnation: 1,
            is_recent: true,
        }
    }

    fn absent_at(expected: &mut ExpectedMembers, known: &[KnownMember], time: u64) -> Vec<String> {
        expected.give_up(&[], known);
        expected.update(known, SystemTime::UNIX_EPOCH + Duration::from_secs(time), TIMEOUT);
        expected.absent(known).failed.iter().map(ToString::to_string).collect()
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
    fn a_member_that_was_given_up_counts_again_after_its_return() {
        let mut expected = ExpectedMembers::default();
        let dead = [known("a", NodeState::Dead)];
        expected.give_up(&[dead[0].name.clone()], &dead);
        assert_eq!(absent_at(&mut expected, &dead, 1000), [""; 0]);
        let dead_again = [KnownMember { incarnation: 2, ..known("a", NodeState::Dead) }];
        assert_eq!(absent_at(&mut expected, &dead_again, 1001), ["a"]);
    }

    #[test]
    fn an_edited_file_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let text = "\u{feff}6E31 7\r\n\r\nzz\r\n6\r\n\u{e4}\u{e4}\r\n6e32\r\n";
        std::fs::write(directory.path().join("ring.members"), text).unwrap();
        let read = ExpectedMembers::parse(&side_file::MEMBERS.read(&directory.path().join("ring")));
        assert_eq!(read.render(), "6e31 7\n6e32\n");
    }
}
