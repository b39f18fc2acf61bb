//! Deduplicates user broadcasts, so that each is delivered once.
//!
//! The original sender (the *origin*) numbers its broadcasts, and a [`Window`] tracks a range of
//! those numbers. The lower ones are *closed*, and always count as duplicates. The higher ones are
//! tracked in a bitmap, which takes no memory unless there are gaps.
//!
//! Nothing proves who sent a broadcast, so a peer can forge numbers and names:
//!
//! - A number far ahead opens another window. A window grows, and finally closes missing numbers,
//!   only while many of its numbers arrive, so a few forged numbers can neither use much memory nor
//!   suppress real broadcasts.
//! - Each origin has only a few windows, and its busiest one is never evicted.
//! - Origins that aren't members can only evict each other.

use std::collections::{HashMap, VecDeque};

use foldhash::quality::SeedableRandomState;

use crate::node::NodeId;

/// How many non-member origins we track before evicting the oldest.
const MAX_NON_MEMBERS: usize = 4096;
/// How many sequence numbers any window may span, and how far it may grow in one step.
const WIDTH: u64 = 4096;
/// The most that a window can grow to. At the default rate, this outlasts the wait for a missing
/// broadcast's delayed repeat.
///
/// A broadcast overtaken by this many from the same sender is dropped as a duplicate.
const MAX_WIDTH: u64 = 1 << 17;
/// A window grows only if at least one in this many of its numbers has arrived.
const MAX_SPARSENESS: u64 = 16;
/// Limits the windows per origin. Each recent run needs one, as does each distant range of numbers.
const MAX_WINDOWS: usize = 8;
/// Higher sequence numbers can only be forged, and could overflow our arithmetic.
const MAX_SEQUENCE: u64 = u64::MAX / 2;

#[derive(Debug, Default)]
pub(crate) struct SeenBroadcasts {
    origins: HashMap<NodeId, Origin, SeedableRandomState>,
    /// Origins that weren't members at the last check, oldest first.
    non_members: VecDeque<NodeId>,
    /// We look for former members once `origins` reaches this size.
    check_at: usize,
}

#[derive(Debug, Default)]
struct Origin {
    /// Least recently used first.
    windows: Vec<Window>,
}

/// Tracks which sequence numbers have arrived within one range of one run.
#[derive(Debug)]
struct Window {
    epoch: u32,
    /// The lowest number that the window covers. A multiple of 64.
    first: u64,
    /// Numbers from `first` up to here count as duplicates, because they have arrived or are too
    /// old. A multiple of 64.
    floor: u64,
    /// Bit `i` is set if number `floor + i` has arrived.
    bits: Vec<u64>,
    ones: u64,
    /// Total arrivals, including those now below `floor`.
    arrived: u64,
}

impl SeenBroadcasts {
    pub(crate) fn new(seed: u64) -> Self {
        let hasher = SeedableRandomState::with_seed(seed, foldhash::SharedSeed::global_fixed());
        let origins = HashMap::with_hasher(hasher);
        Self { origins, non_members: VecDeque::new(), check_at: MAX_NON_MEMBERS }
    }

    /// Records a broadcast, and returns whether it is new.
    pub(crate) fn insert(
        &mut self,
        origin: &NodeId,
        epoch: u32,
        sequence: u64,
        is_member: impl Fn(&NodeId) -> bool,
    ) -> bool {
        if let Some(known) = self.origins.get_mut(origin) {
            return known.insert(epoch, sequence);
        }
        if self.origins.len() >= self.check_at {
            self.remove_former_members(&is_member);
        }
        if !is_member(origin) {
            self.non_members.push_back(origin.clone());
            self.limit_non_members(&is_member);
        }
        self.origins.entry(origin.clone()).or_default().insert(epoch, sequence)
    }

    fn limit_non_members(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        while self.non_members.len() > MAX_NON_MEMBERS {
            let Some(oldest) = self.non_members.pop_front() else { return };
            // It may have become a member in the meantime.
            if !is_member(&oldest) {
                self.origins.remove(&oldest);
            }
        }
    }

    /// Reclassifies origins that are no longer members. This runs whenever the number of origins
    /// doubles, so its amortised cost is constant.
    fn remove_former_members(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.non_members = self.origins.keys().filter(|id| !is_member(id)).cloned().collect();
        self.limit_non_members(is_member);
        self.check_at = (2 * self.origins.len()).max(MAX_NON_MEMBERS);
    }
}

impl Origin {
    fn insert(&mut self, epoch: u32, sequence: u64) -> bool {
        if sequence > MAX_SEQUENCE {
            return false;
        }

        // Use the busiest window that has room for this number.
        let same_run = self.windows.iter().enumerate().filter(|(_, window)| window.epoch == epoch);
        let mut best = None;
        for (at, window) in same_run {
            if window.contains(sequence) {
                return false;
            }
            if window.has_room_for(sequence) {
                best = best.max(Some((window.arrived, at)));
            }
        }

        let mut window = match best {
            Some((_, at)) => self.windows.remove(at),
            None => self.open(epoch, sequence),
        };
        window.insert(sequence);
        self.windows.push(window);
        true
    }

    /// Creates a window for `sequence`, evicting one if there are already [`MAX_WINDOWS`].
    fn open(&mut self, epoch: u32, sequence: u64) -> Window {
        if self.windows.len() == MAX_WINDOWS {
            // Never evict the busiest window. Prefer one holding a single far-ahead number, which
            // may be forged, and otherwise the least recently used.
            let largest = (0..MAX_WINDOWS).max_by_key(|at| self.windows[*at].arrived);
            let others = || (0..MAX_WINDOWS).filter(|at| Some(*at) != largest);
            let is_outlier = |window: &Window| window.arrived == 1 && window.first > 0;
            let single = others().find(|at| is_outlier(&self.windows[*at]));
            let replaced = single.or_else(|| others().next());
            self.windows.remove(replaced.unwrap_or(0));
        }
        if self.windows.is_empty() {
            // Most origins only ever need one window.
            self.windows.reserve_exact(1);
        }
        Window::new(epoch, sequence)
    }
}

impl Window {
    fn new(epoch: u32, sequence: u64) -> Self {
        let first = sequence / 64 * 64;
        let mut window = Self { epoch, first, floor: first, bits: vec![0], ones: 0, arrived: 0 };
        window.mark_zero();
        window
    }

    fn contains(&self, sequence: u64) -> bool {
        if sequence < self.floor {
            return sequence >= self.first;
        }
        let above = sequence - self.floor;
        let word = usize::try_from(above / 64).ok().and_then(|word| self.bits.get(word));
        word.is_some_and(|word| word & 1 << (above % 64) != 0)
    }

    /// `sequence` must not already be in the window.
    fn has_room_for(&self, sequence: u64) -> bool {
        match sequence.checked_sub(self.floor) {
            // The window can only grow downwards if its floor hasn't advanced yet.
            None => self.floor == self.first && self.end() - sequence <= WIDTH - 64,
            Some(above) if above < WIDTH || sequence < self.end() => true,
            Some(above) => sequence < self.end() + WIDTH && self.ones * MAX_SPARSENESS > above,
        }
    }

    fn end(&self) -> u64 {
        self.floor + 64 * self.bits.len() as u64
    }

    /// Requires [`has_room_for`](Self::has_room_for) to have returned `true`.
    fn insert(&mut self, sequence: u64) {
        self.arrived += 1;
        self.ones += 1;
        if sequence < self.floor {
            self.extend_down(sequence / 64 * 64);
        }

        let mut word = ((sequence - self.floor) / 64) as usize;
        let words = (MAX_WIDTH / 64) as usize;
        if word >= words {
            word -= self.advance(word + 1 - words);
        }
        if word >= self.bits.len() {
            self.bits.resize(word + 1, 0);
        }
        self.bits[word] |= 1 << (sequence % 64);

        // Move the floor past complete words to free their memory.
        let full = self.bits.iter().take_while(|word| **word == u64::MAX).count();
        if full > 0 {
            self.advance(full);
            self.bits.shrink_to_fit();
        }
    }

    fn extend_down(&mut self, first: u64) {
        let words = ((self.floor - first) / 64) as usize;
        self.bits.splice(0..0, std::iter::repeat_n(0, words));
        self.first = first;
        self.floor = first;
        self.mark_zero();
    }

    /// Marks 0 as received. Sequence numbers start at 1, so it would otherwise be a permanent gap.
    fn mark_zero(&mut self) {
        if self.floor == 0 {
            self.bits[0] |= 1;
            self.ones += 1;
        }
    }

    /// Raises the floor by `64 * words` numbers, whether or not they have arrived. Returns `words`.
    fn advance(&mut self, words: usize) -> usize {
        let closed = self.bits.drain(..words.min(self.bits.len()));
        self.ones -= closed.map(|word| u64::from(word.count_ones())).sum::<u64>();
        self.floor += 64 * words as u64;
        words
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn insert(seen: &mut SeenBroadcasts, origin: &str, epoch: u32, sequence: u64) -> bool {
        seen.insert(&id(origin), epoch, sequence, |_| true)
    }

    #[test]
    fn each_broadcast_is_new_once_in_any_order() {
        let mut seen = SeenBroadcasts::new(1);
        for sequence in [5, 4, 6, 200, 137, 136, 1, 4000] {
            assert!(insert(&mut seen, "a", 9, sequence), "{sequence}");
            assert!(!insert(&mut seen, "a", 9, sequence), "{sequence}");
        }
        assert!(insert(&mut seen, "b", 9, 5), "another origin");
        assert!(insert(&mut seen, "a", 10, 5), "another run");
        assert!(!insert(&mut seen, "a", 9, 5), "the run before is still known");
    }

    #[test]
    fn the_broadcasts_of_the_last_runs_stay_known() {
        let mut seen = SeenBroadcasts::new(1);
        for run in 0..30 {
            let broadcasts = if run < 10 { 3 } else { 1 };
            assert!((1..=broadcasts).all(|n| insert(&mut seen, "a", run, n)));
            for recent in run.saturating_sub(6)..=run {
                assert!(!insert(&mut seen, "a", recent, 1), "run {recent} during run {run}");
            }
        }
    }

    #[test]
    fn a_late_copy_never_counts_as_new() {
        for start in [1, 70_000] {
            let mut seen = SeenBroadcasts::new(1);
            // One in a hundred broadcasts is lost, and each pair of neighbours arrives in the
            // reverse order.
            let made = (start..start + 2 * MAX_WIDTH).map(|n| n ^ 1).filter(|n| n % 100 != 0);
            let made: Vec<u64> = made.collect();
            assert!(made.iter().all(|n| insert(&mut seen, "a", 1, *n)));
            assert!(made.iter().all(|n| !insert(&mut seen, "a", 1, *n)));
        }
    }

    #[test]
    fn forged_numbers_do_not_suppress_broadcasts() {
        let ahead = [1, 2, WIDTH, WIDTH + 1, 6000, 2 * WIDTH, 1_000_000, 1 << 40];
        for ahead in ahead {
            let mut seen = SeenBroadcasts::new(1);
            for sequence in 1..=7 {
                insert(&mut seen, "a", 1, sequence);
            }
            let forged = [7 + ahead, 7 + 2 * ahead, 7 + 3 * ahead];
            for sequence in forged {
                insert(&mut seen, "a", 1, sequence);
                insert(&mut seen, "a", 99, sequence);
            }
            let missed = (8..20_000).filter(|n| !insert(&mut seen, "a", 1, *n)).count();
            assert!(missed <= forged.len(), "{missed} missed after jumps of {ahead}");
            assert!((1..20_000).all(|n| !insert(&mut seen, "a", 1, n)));
        }
    }

    #[test]
    fn forged_numbers_do_not_replace_those_of_a_member() {
        let mut seen = SeenBroadcasts::new(1);
        assert!((1..1000).all(|n| insert(&mut seen, "a", 1, n)));
        for forged in 2..2000 {
            insert(&mut seen, "a", forged, 1);
            insert(&mut seen, "a", forged, 2);
            insert(&mut seen, "a", 1, u64::from(forged) * 10_000);
        }
        assert!((1..1000).all(|n| !insert(&mut seen, "a", 1, n)));
    }

    #[test]
    fn broadcasts_after_a_large_gap_are_delivered() {
        let mut seen = SeenBroadcasts::new(1);
        for sequence in (1..100).chain(1_000_000..1_000_100) {
            assert!(insert(&mut seen, "a", 1, sequence), "{sequence}");
        }
        assert!((1..100).chain(1_000_000..1_000_100).all(|n| !insert(&mut seen, "a", 1, n)));
    }

    /// There are far more members than `MAX_NON_MEMBERS`, and a peer forges many further names.
    #[test]
    fn forged_names_do_not_replace_members() {
        let mut seen = SeenBroadcasts::new(1);
        let is_member = |id: &NodeId| id.as_str().starts_with('m');
        let members: Vec<NodeId> = (0..20_000).map(|i| id(&format!("m{i}"))).collect();
        assert!(members.iter().all(|member| seen.insert(member, 1, 1, is_member)));
        for i in 0..50_000 {
            assert!(seen.insert(&id(&format!("x{i}")), 1, 1, is_member));
            assert!(seen.non_members.len() <= MAX_NON_MEMBERS);
        }
        assert_eq!(seen.origins.len(), members.len() + MAX_NON_MEMBERS);
        assert!(members.iter().all(|member| !seen.insert(member, 1, 1, is_member)));
    }

    #[test]
    fn former_members_are_removed() {
        let mut seen = SeenBroadcasts::new(1);
        for generation in 0..20 {
            let is_member = |id: &NodeId| id.as_str().starts_with(&format!("{generation}-"));
            for i in 0..2000 {
                assert!(seen.insert(&id(&format!("{generation}-{i}")), 1, 1, is_member));
            }
            assert!(seen.origins.len() <= 3 * MAX_NON_MEMBERS, "{}", seen.origins.len());
        }
    }

    #[test]
    fn an_origin_without_gaps_takes_little_memory() {
        let (mut origin, mut sequence) = (Origin::default(), 0);
        for _ in 0..10_000 {
            sequence += 1;
            assert!(origin.insert(1, sequence));
        }
        assert_eq!((origin.windows.len(), origin.windows.capacity()), (1, 1));
        assert!(origin.windows[0].bits.capacity() <= 4);
        for step in [64, 63, 1, 4095, 4096, 4096, 100_000, 1 << 30, 1 << 62] {
            sequence += step;
            for epoch in 0..5 {
                assert!(origin.insert(epoch, sequence));
                assert!(origin.windows.len() <= MAX_WINDOWS);
                let words = origin.windows.iter().map(|window| window.bits.len());
                assert!(words.max() <= Some(WIDTH as usize / 64));
            }
        }
        let last = MAX_SEQUENCE - 200..=MAX_SEQUENCE;
        assert!(last.clone().all(|sequence| origin.insert(1, sequence)));
        assert!(last.clone().all(|sequence| !origin.insert(1, sequence)));
        assert!(!origin.insert(1, MAX_SEQUENCE + 1) && !origin.insert(1, u64::MAX));
    }

    proptest! {
        #[test]
        fn a_window_agrees_with_a_set(sequences in prop::collection::vec(1u64..3000, 1..400)) {
            let (mut origin, mut set) = (Origin::default(), HashSet::new());
            for sequence in &sequences {
                prop_assert_eq!(origin.insert(1, *sequence), set.insert(*sequence));
            }
        }
    }
}
