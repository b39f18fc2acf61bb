//! The members that join during a rotation.
//!
//! A step needs stable membership for several rounds, which a large cluster with frequent joins
//! never has. A [`Rotation`](memberlist_protocol::keys::Rotation) therefore sees only its initial
//! members. Later joiners follow its steps, and delay a removal only while they encrypt with an old
//! key.

use memberlist_protocol::NodeId;
use memberlist_protocol::keys::{HeldKey, KeyId, KeyTable};
use memberlist_protocol::sorted::{SortedSet, collect_btree};
use memberlist_security::SecretKey;

use super::ask::Requests;
use crate::keys::KeyRequest;

pub(super) struct Joiners {
    new: SecretKey,
    /// The members that the rotation sees, and the keys of its first list.
    members: SortedSet<NodeId>,
    keys: SortedSet<KeyId>,
    /// The keys of the other members in the last list.
    table: KeyTable,
}

impl Joiners {
    pub(super) fn new(new: SecretKey) -> Self {
        let keys = SortedSet::from_iter([new.fingerprint().to_bytes()]);
        Self { new, members: SortedSet::new(), keys, table: KeyTable::new() }
    }

    /// Takes the joiners out of a list. One with an unknown key stays, since the rotation must
    /// handle that key.
    pub(super) fn take_from(&mut self, table: &mut KeyTable) {
        // The first list has no joiners.
        if self.members.is_empty() {
            self.members.extend(table.keys().cloned());
            self.keys.extend(table.values().flatten().map(|held| held.id));
        }

        self.table.clear();
        for (member, keys) in std::mem::take(table) {
            if self.members.contains(&member)
                || keys.iter().any(|held| !self.keys.contains(&held.id))
            {
                self.members.insert(member.clone());
                table.insert(member, keys);
            } else {
                self.table.insert(member, keys);
            }
        }
    }

    /// Makes a member that has restarted a joiner.
    pub(super) fn note_restart(&mut self, member: &NodeId) {
        self.members.remove(member);
    }

    pub(super) fn use_new_key(&self) -> bool {
        let new = self.new.fingerprint().to_bytes();
        self.table.values().all(|keys| keys.iter().any(|held| held.primary && held.id == new))
    }

    /// Returns the requests that remove a key from the joiners that have it.
    pub(super) fn removals(&self, old: KeyId) -> Requests {
        let holders = self.table.iter().filter(|(_, keys)| keys.iter().any(|held| held.id == old));
        collect_btree(holders.map(|(member, _)| (member.clone(), KeyRequest::Remove(old, None))))
    }

    /// Returns the joiners' requests for a step of the others. `is_activated` says whether this
    /// node uses the new key.
    pub(super) fn requests(&self, step: Option<&KeyRequest>, is_activated: bool) -> Requests {
        let new = self.new.fingerprint().to_bytes();
        let request = |keys: &[HeldKey]| {
            let Some(held) = keys.iter().find(|held| held.id == new && !held.retired) else {
                return Some(KeyRequest::Install(self.new.clone()));
            };
            if is_activated && !held.primary {
                return Some(KeyRequest::Activate(new, Some(held.revision)));
            }
            match step {
                // The revision in the step is that of another member.
                Some(KeyRequest::Remove(old, _)) => Some(KeyRequest::Remove(*old, None)),
                _ => None,
            }
        };
        let members = self.table.iter();
        collect_btree(members.filter_map(|(member, keys)| Some((member.clone(), request(keys)?))))
    }
}
