//! Handles members that join during a rotation.
//!
//! A step needs stable membership for several rounds, which a large cluster with frequent joins
//! never has. A [`Rotation`](memberlist_protocol::keys::Rotation) therefore sees only its initial
//! members. Later joiners follow its steps, and delay a removal only while they encrypt with an old
//! key.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_protocol::NodeId;
use memberlist_protocol::keys::{HeldKey, KeyId, KeyTable};
use memberlist_security::SecretKey;

use super::ask::Requests;
use crate::keys::KeyRequest;

pub(super) struct Joiners {
    new: SecretKey,
    /// The members that the rotation sees. `keys` holds the keys that it started with.
    members: BTreeSet<NodeId>,
    keys: BTreeSet<KeyId>,
    /// The joiners' keys, as last listed.
    table: KeyTable,
}

impl Joiners {
    pub(super) fn new(new: SecretKey) -> Self {
        let keys = BTreeSet::from_iter([new.fingerprint().to_bytes()]);
        Self { new, members: BTreeSet::new(), keys, table: KeyTable::new() }
    }

    /// Moves joiners from `table` into `self`. A joiner with an unknown key stays in `table`,
    /// because the rotation must handle that key.
    pub(super) fn take_from(&mut self, table: &mut KeyTable) {
        // The first listing defines the initial members.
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

    /// Treats a restarted member as a joiner from now on.
    pub(super) fn note_restart(&mut self, member: &NodeId) {
        self.members.remove(member);
    }

    pub(super) fn use_new_key(&self) -> bool {
        let new = self.new.fingerprint().to_bytes();
        self.table.values().all(|keys| keys.iter().any(|held| held.primary && held.id == new))
    }

    pub(super) fn removals(&self, old: KeyId) -> Requests {
        let holders = self.table.iter().filter(|(_, keys)| keys.iter().any(|held| held.id == old));
        BTreeMap::from_iter(
            holders.map(|(member, _)| (member.clone(), KeyRequest::Remove(old, None))),
        )
    }

    /// Returns the requests that keep joiners in line with the rotation's `step`. `is_activated` is
    /// true once this node encrypts with the new key.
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
                // Revisions are per member, so the one in `step` doesn't apply.
                Some(KeyRequest::Remove(old, _)) => Some(KeyRequest::Remove(*old, None)),
                _ => None,
            }
        };
        let members = self.table.iter();
        BTreeMap::from_iter(
            members.filter_map(|(member, keys)| Some((member.clone(), request(keys)?))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> SecretKey {
        SecretKey::from_bytes(&[n; 32]).unwrap()
    }

    fn id(n: u8) -> KeyId {
        key(n).fingerprint().to_bytes()
    }

    /// Returns the list of a member with these keys, the primary first.
    fn held(keys: &[u8]) -> Vec<HeldKey> {
        let held = |&n: &u8| HeldKey {
            id: id(n),
            len: 32,
            primary: n == keys[0],
            retired: false,
            revision: 7,
        };
        keys.iter().map(held).collect()
    }

    /// Lists a new member during a rotation from key 1 to key 2. Also returns whether the rotation
    /// sees that member.
    fn with_new_member(keys: Vec<HeldKey>) -> (Joiners, bool) {
        let mut joiners = Joiners::new(key(2));
        let mut table = KeyTable::new();
        table.insert("first".parse().unwrap(), held(&[1]));
        joiners.take_from(&mut table);
        table.insert("new".parse().unwrap(), keys);
        joiners.take_from(&mut table);
        (joiners, table.len() == 2)
    }

    #[test]
    fn the_rotation_sees_a_new_member_only_if_it_brings_an_unknown_key() {
        assert!(!with_new_member(held(&[1, 2])).1);
        assert!(with_new_member(held(&[1, 3])).1);
    }

    #[test]
    fn a_joiner_delays_removals_and_gets_its_next_step_until_it_uses_the_new_key() {
        let mut retired = held(&[1, 2]);
        retired[1].retired = true;
        for (keys, step) in [
            (held(&[1]), Some(KeyRequest::Install(key(2)))),
            (retired, Some(KeyRequest::Install(key(2)))),
            (held(&[1, 2]), Some(KeyRequest::Activate(id(2), Some(7)))),
            (held(&[2, 1]), None),
        ] {
            let (joiners, _) = with_new_member(keys);
            assert_eq!(joiners.use_new_key(), step.is_none(), "{step:?}");
            assert_eq!(joiners.requests(None, true).into_values().next(), step);
        }
    }
}
