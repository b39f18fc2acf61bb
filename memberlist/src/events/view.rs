//! The published view: the members that the handle's readers see.
//!
//! Members are stored in arrival order and only their indexes are sorted by name, so an insert
//! takes little memory and moves little data. `by_name` contains each index exactly once.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use memberlist_protocol::{Member, MemberState, NodeId};

use crate::events::Event;
use crate::events::placement::{Candidates, LazyCandidates};

const MAX_CACHED_FLAGS: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct View {
    members: Vec<Member>,
    /// Indexes into `members`, sorted by name.
    by_name: Vec<u32>,
    live: usize,
    /// A cache for `list`, cleared on every change.
    list: Option<Arc<[Member]>>,
    /// Shared only while someone computes candidates.
    states: Arc<BTreeMap<NodeId, MemberState>>,
    /// A cache by flag, newest first. An entry is removed when one of its members changes.
    candidates: Vec<(String, LazyCandidates)>,
}

impl View {
    pub(crate) fn get(&self, name: &str) -> Option<&Member> {
        let at = self.rank(name).ok()?;
        Some(&self.members[self.by_name[at] as usize])
    }

    pub(super) fn unsorted(&self) -> &[Member] {
        &self.members
    }

    pub(crate) fn live(&self) -> usize {
        self.live
    }

    /// Returns all members sorted by name, including those that died or left.
    pub(crate) fn list(&mut self) -> Arc<[Member]> {
        let (members, by_name) = (&self.members, &self.by_name);
        let all = || by_name.iter().map(|&place| members[place as usize].clone()).collect();
        self.list.get_or_insert_with(all).clone()
    }

    pub(crate) fn state(&self, name: &str) -> MemberState {
        self.states.get(name).cloned().unwrap_or_default()
    }

    pub(super) fn candidates(&mut self, flag: &str) -> LazyCandidates {
        if let Some((_, cached)) = self.candidates.iter().find(|(cached, _)| cached == flag) {
            return Arc::clone(cached);
        }

        let members = self.list();
        let states = Arc::clone(&self.states);
        let key = flag.to_owned();
        let compute = move || Candidates::new(&members, &states, &key);
        let candidates: LazyCandidates = Arc::new(LazyLock::new(Box::new(compute)));
        self.candidates.truncate(MAX_CACHED_FLAGS - 1);
        self.candidates.insert(0, (flag.to_owned(), Arc::clone(&candidates)));
        candidates
    }

    pub(crate) fn set_state(&mut self, member: &NodeId, state: MemberState) {
        let old = self.state(member);
        self.candidates.retain(|(flag, _)| old.contains_key(flag) == state.contains_key(flag));
        let states = Arc::make_mut(&mut self.states);
        match state.version() {
            0 => states.remove(member),
            _ => states.insert(member.clone(), state),
        };
    }

    fn clear_caches_of(&mut self, name: &str) {
        self.list = None;
        if let Some(state) = self.states.get(name) {
            self.candidates.retain(|(flag, _)| !state.contains_key(flag));
        }
    }

    /// Applies an event, and returns the name of the member that changed.
    pub(crate) fn apply<'a>(&mut self, event: &'a Event) -> Option<&'a NodeId> {
        if let Event::Forgotten(id) = event {
            self.remove(id.as_str());
            return Some(id);
        }
        let member = event.member()?;
        self.put(member.clone());
        Some(member.id())
    }

    pub(crate) fn renew(&mut self, name: &str, incarnation: u32) {
        if let Ok(at) = self.rank(name) {
            self.clear_caches_of(name);
            self.members[self.by_name[at] as usize].incarnation = incarnation;
        }
    }

    pub(crate) fn put(&mut self, member: Member) {
        self.clear_caches_of(member.id());
        self.live += usize::from(member.state.is_live());
        match self.rank(member.id().as_str()) {
            Ok(at) => {
                let old = &mut self.members[self.by_name[at] as usize];
                self.live -= usize::from(old.state.is_live());
                *old = member;
            }
            Err(at) => {
                self.reserve();
                self.by_name.insert(at, self.members.len() as u32);
                self.members.push(member);
            }
        }
    }

    fn remove(&mut self, name: &str) {
        let Ok(at) = self.rank(name) else { return };
        self.clear_caches_of(name);
        // `swap_remove` moves the last member into the gap, so update its index.
        let last = self.members.len() as u32 - 1;
        let moved = self.rank(self.members[last as usize].id().as_str());
        let place = self.by_name[at];
        if let Ok(moved) = moved {
            self.by_name[moved] = place;
        }
        self.by_name.remove(at);
        let removed = self.members.swap_remove(place as usize);
        self.live -= usize::from(removed.state.is_live());
    }

    fn rank(&self, name: &str) -> Result<usize, usize> {
        self.by_name.binary_search_by(|&place| self.members[place as usize].id().as_str().cmp(name))
    }

    /// Grows by an eighth instead of doubling, because every node pays for the unused capacity.
    fn reserve(&mut self) {
        let len = self.members.len();
        if len == self.members.capacity() {
            self.members.reserve_exact(len / 8 + 16);
            self.by_name.reserve_exact(len / 8 + 16);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Instant;

    use bytes::Bytes;
    use memberlist_protocol::{Config, Membership, NodeState, StateBatch};
    use proptest::prelude::*;

    use super::*;
    use crate::events::placement::Placement;

    pub(crate) fn member(name: &str) -> Member {
        let addr = "127.0.0.1:7946".parse().unwrap();
        let id = NodeId::new(name).unwrap();
        let app = Box::new(());
        Membership::new(Config::lan(), id, addr, Bytes::new(), 1, Instant::now(), app)
            .unwrap()
            .own()
    }

    fn state_with(key: &str) -> MemberState {
        let Member { node, .. } = member("a");
        let now = Instant::now();
        let id = node.id.clone();
        let meta = Bytes::new();
        let mut machine =
            Membership::new(Config::lan(), id, node.addr, meta, 1, now, Box::new(())).unwrap();
        machine.update_state(&StateBatch::new().set(key, ""), now).unwrap();
        machine.member_state("a")
    }

    #[test]
    fn only_a_change_of_its_members_clears_a_cached_flag() {
        let mut view = View::default();
        for name in ["ready", "other"] {
            view.put(member(name));
            view.set_state(&name.parse().unwrap(), state_with(name));
        }
        let cached = view.candidates("ready");

        view.renew("other", 9);
        view.set_state(&"ready".parse().unwrap(), state_with("ready"));
        assert!(Arc::ptr_eq(&cached, &view.candidates("ready")));

        view.renew("ready", 9);
        assert_eq!(view.candidates("ready").placement.members()[0].incarnation, 9);
        assert_ne!(cached.placement.members()[0].incarnation, 9);
    }

    proptest! {
        #[test]
        fn cached_candidates_equal_computed_ones(
            steps in prop::collection::vec((0..7_u8, 0..6_u8, any::<u32>()), 0..100),
        ) {
            let mut view = View::default();
            for (step, name, incarnation) in steps {
                let mut new = member(&format!("n{name}"));
                new.incarnation = incarnation;
                new.state = if step == 0 { NodeState::Alive } else { NodeState::Dead };
                let id = new.id().clone();
                match step {
                    0 | 1 => view.put(new),
                    2 => view.remove(&id),
                    3 => view.renew(&id, incarnation),
                    4 => view.set_state(&id, MemberState::default()),
                    5 => view.set_state(&id, state_with("a")),
                    _ => view.set_state(&id, state_with("b")),
                }
                for flag in ["a", "b"] {
                    let members = view.list();
                    let has_flag = |it: &&Member| view.state(it.id()).contains_key(flag);
                    let expected: Placement = members.iter().filter(has_flag).cloned().collect();
                    let cached = view.candidates(flag);
                    prop_assert_eq!(cached.placement.members(), expected.members());
                    prop_assert_eq!(cached.owner_of(b"key"), expected.owners("key", 1).pop());
                }
            }
        }

        /// A map is sorted by name as well, so both must have the same members.
        #[test]
        fn the_view_equals_a_sorted_map(
            steps in prop::collection::vec((0..4_u8, 0..12_u8, any::<u32>()), 0..200),
        ) {
            let (mut view, mut model) = (View::default(), BTreeMap::<String, Member>::new());
            for (step, name, incarnation) in steps {
                let name = format!("n{name}");
                let mut new = member(&name);
                new.incarnation = incarnation;
                match step {
                    0 => _ = view.apply(&Event::Joined(new.clone())),
                    1 => {
                        new.state = NodeState::Dead;
                        view.apply(&Event::Left(new.clone()));
                    }
                    2 => _ = view.apply(&Event::Forgotten(NodeId::new(&name).unwrap())),
                    _ => view.renew(&name, incarnation),
                }
                match (step, model.get_mut(&name)) {
                    (0 | 1, _) => _ = model.insert(name.clone(), new),
                    (2, _) => _ = model.remove(&name),
                    (_, Some(there)) => there.incarnation = incarnation,
                    (_, None) => {}
                }
                prop_assert_eq!(view.get(&name), model.get(&name));
                prop_assert!(view.list().iter().eq(model.values()));
                prop_assert_eq!(view.live(), model.values().filter(|m| m.state.is_live()).count());
            }
        }
    }
}
