//! Draws an ordinary day: members start, leave, restart and rotate keys, and nothing fails.
//!
//! The operator performs one operation after the other. Rotations also happen during them.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::draw::pick;
use super::{
    Action, Address, Ending, KeyCommand, REPLACEMENT_TIME, Restart, Scenario, Settings, Slots, Step,
};

/// No operation begins after this time.
const LATEST_START: Duration = Duration::from_secs(200);
const MAX_JOINERS: usize = 6;
const TURNOVER_TIME: Duration = Duration::from_secs(130);
/// The least time between two rotations by hand. It covers the longest grace period, and the
/// removal after it.
const ROTATION_SPACING: Duration = Duration::from_secs(100);

#[derive(Clone, Copy)]
enum Operation {
    RollingRestart,
    /// All members leave, and start again.
    ColdStart,
    ScaleOut,
    ScaleIn,
    /// Members are replaced without a break, for longer than the interval of a schedule.
    Turnover,
    /// Processes leave during their joins, or just after them.
    ShortLives,
}

impl Scenario {
    pub(crate) fn draw_daily(seed: u64) -> Self {
        use Operation::{ColdStart, RollingRestart, ScaleIn, ScaleOut, ShortLives, Turnover};
        let mut rng = StdRng::seed_from_u64(seed);
        let settings = Settings::draw_daily(&mut rng);
        let mut day = Day {
            rng,
            settings: &settings,
            running: (0..settings.members).collect(),
            next_slot: settings.members,
            now: Duration::ZERO,
            steps: Vec::new(),
        };

        while day.now < LATEST_START {
            day.wait(15_000..=45_000);
            let operations = [
                RollingRestart,
                RollingRestart,
                RollingRestart,
                ColdStart,
                ScaleOut,
                ScaleIn,
                Turnover,
                ShortLives,
            ];
            match pick(&mut day.rng, operations) {
                RollingRestart => day.restart_in_turn(),
                ColdStart => day.restart_all(),
                ScaleOut => day.scale_out(),
                ScaleIn => day.scale_in(),
                Turnover => day.keep_replacing(),
                ShortLives => day.start_and_stop(),
            }
        }
        if settings.generates_keys && settings.rotate_every.is_none() {
            day.add_rotations();
        }
        if settings.has_join_key && day.rng.random_bool(0.3) {
            day.now = day.millis(10_000..=200_000);
            day.add(REPLACEMENT_TIME, Action::ReplaceJoinKey { excluded: None });
        }

        let steps = day.steps;
        Self::with_steps(seed, settings, steps)
    }
}

struct Day<'a> {
    rng: StdRng,
    settings: &'a Settings,
    /// The slots that have a process between two operations. The seeds come first.
    running: Vec<usize>,
    /// The first slot that no step has used.
    next_slot: usize,
    now: Duration,
    steps: Vec<Step>,
}

impl Day<'_> {
    fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    fn wait(&mut self, millis: RangeInclusive<u64>) {
        let time = self.millis(millis);
        self.now += time;
    }

    fn add(&mut self, lasts: Duration, action: Action) {
        self.steps.push(Step { number: 0, at: self.now, lasts, action });
    }

    fn restart_in_turn(&mut self) {
        // A slow restart of a large cluster would cost much CPU time.
        let is_fast = self.running.len() > 10 || self.rng.random_bool(0.5);
        let gap_millis = if is_fast { 2_000..=6_000 } else { 5_000..=20_000 };
        let mut slots = self.running.clone();
        slots.shuffle(&mut self.rng);

        for slot in slots {
            let downtime = self.millis(200..=5_000);
            let keeps_name = self.rng.random_bool(0.5);
            self.restart(slot, downtime, keeps_name);
            self.now += downtime;
            self.wait(gap_millis.clone());
        }
    }

    /// Adds members, and replaces these in turn. A replacement does not wait for the one before.
    fn keep_replacing(&mut self) {
        let slots = self.add_members(MAX_JOINERS);
        self.wait(5_000..=10_000);

        let end = self.now + TURNOVER_TIME;
        for slot in slots.cycle() {
            if self.now > end {
                break;
            }
            let downtime = self.millis(200..=2_000);
            let keeps_name = self.rng.random_bool(0.3);
            self.restart(slot, downtime, keeps_name);
            self.wait(800..=2_500);
        }
    }

    fn restart_all(&mut self) {
        // No node runs that could record the last leaves, so a name that does not return looks like
        // a member behind a partition, whose keys must stay.
        let needs_all_names = self.settings.has_keyring_files && !self.settings.has_join_key;
        for slot in self.running.clone() {
            let downtime = self.millis(8_000..=12_000);
            let keeps_name = needs_all_names || self.rng.random_bool(0.5);
            self.restart(slot, downtime, keeps_name);
        }
        self.now += Duration::from_secs(12);
    }

    fn restart(&mut self, slot: usize, downtime: Duration, keeps_name: bool) {
        let address = pick(&mut self.rng, [Address::Same, Address::New, Address::Reused]);
        let restart = Restart { keeps_name, address };
        let slots = Slots::one(slot);
        self.add(downtime, Action::Stop { slots, how: Ending::Leave, restart: Some(restart) });
    }

    fn start_and_stop(&mut self) {
        // A join with a handshake and new keys takes about five round trips.
        let longest_millis = 12 * self.settings.delay.as_millis() as u64 + 1;
        for _ in 0..MAX_JOINERS {
            let slots = self.add_members(1);
            self.running.retain(|slot| !slots.contains(slot));
            self.wait(1..=longest_millis);

            let slots = slots.collect();
            self.add(Duration::ZERO, Action::Stop { slots, how: Ending::Leave, restart: None });
            self.wait(500..=3_000);
        }
    }

    fn scale_out(&mut self) {
        let count = pick(&mut self.rng, [1, 2, MAX_JOINERS]);
        self.add_members(count);
    }

    fn add_members(&mut self, count: usize) -> Range<usize> {
        let slots = self.next_slot..(self.next_slot + count).min(Slots::MAX - 1);
        self.next_slot = slots.end;
        self.running.extend(slots.clone());
        self.add(Duration::ZERO, Action::Join { slots: slots.clone().collect() });
        slots
    }

    /// Removes the newest members. The seeds stay, and so do enough members for each zone.
    fn scale_in(&mut self) {
        let least = self.settings.fewest_daily_members();
        if self.running.len() <= least {
            return self.scale_out();
        }
        let kept = self.rng.random_range(least..self.running.len());
        let slots = self.running.drain(kept..).collect();
        self.add(Duration::ZERO, Action::Stop { slots, how: Ending::Leave, restart: None });
    }

    /// Spreads rotations by hand over the day.
    fn add_rotations(&mut self) {
        let end = std::mem::take(&mut self.now);
        self.wait(10_000..=40_000);
        while self.now < end {
            // Without a join key, a member that is down during a rotation needs a grace period.
            let shortest_grace = if self.settings.has_join_key { 0 } else { 2 };
            let key = pick(&mut self.rng, [shortest_grace, 3]);
            let slot = self.rng.random_range(0..self.settings.fewest_daily_members());
            let command = KeyCommand::Rotate;
            self.add(Duration::ZERO, Action::Keys { slot, command, key, is_forced: false });

            self.now += ROTATION_SPACING;
            self.wait(0..=30_000);
        }
    }
}
