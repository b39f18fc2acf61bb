//! Draws the scenario of a seed.
//!
//! Each seed enables only a few classes of steps (swarm testing), so that each class also occurs
//! alone and many times in one run. Steps prefer the members and the times of other steps, because
//! most bugs need two things at once.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{
    Action, Address, CallKind, Calls, Effect, Ending, Handler, KeyCommand, LinkFault,
    REPLACEMENT_TIME, Restart, Scenario, Settings, Slots, Step, load,
};

const MAX_STEPS: usize = 24;
const MAX_JOINERS: usize = 4;
const MAX_META_UPDATERS: usize = 3;
const LATEST_START: Duration = Duration::from_secs(180);
/// A pause after which a sender has no stream to a member.
const STREAMLESS_PAUSE: Duration = Duration::from_secs(60);
/// An excluded host keeps running until a schedule has made the next key.
const EXCLUSION_TIME: Duration = Duration::from_secs(200);
/// The limits of one step keep a run at about a second of CPU time. A write counts once for each
/// member.
const MAX_WRITES: usize = 75_000;
const MAX_WRITTEN_BYTES: usize = 50 << 20;
const MAX_CALLS: usize = 1_200;
/// Twice the default `message_capacity`.
const OVERFILLING_MESSAGES: usize = 2_048;
const MAX_BROADCAST_DELIVERIES: usize = 5_000;
const MAX_CALL_BYTES: usize = 16 << 20;
/// Five calls of this size exceed the memory limit of a node's streams.
const HUGE_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Loss,
    Delay,
    HalfBlock,
    Flap,
    Partition,
    Throttle,
    Pause,
    Stall,
    Stop,
    Restart,
    Join,
    Twin,
    Write,
    Messages,
    Requests,
    Broadcasts,
    /// Calls or broadcasts, and a cut in their middle that they must survive.
    BusyCut,
    Keys,
}

/// A class that appears twice in one of these lists is drawn twice as often.
const FAULTS: [Class; 9] = {
    use Class::*;
    [Loss, Loss, Delay, Delay, HalfBlock, Flap, Partition, Throttle, Pause]
};
const CHURN: [Class; 6] = {
    use Class::*;
    [Stop, Restart, Restart, Restart, Join, Twin]
};
const WORK: [Class; 11] = {
    use Class::*;
    [Write, Write, Messages, Requests, Requests, Broadcasts, BusyCut, BusyCut, Stall, Keys, Keys]
};

pub(super) fn pick<T: Clone, const N: usize>(rng: &mut StdRng, choices: [T; N]) -> T {
    choices[rng.random_range(0..N)].clone()
}

impl Scenario {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let settings = Settings::draw(&mut rng);
        Self::draw_steps(seed, settings, rng)
    }

    /// Draws a scenario with few members and many key steps.
    pub(crate) fn draw_for_keys(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let settings = Settings::draw_for_keys(&mut rng);
        Self::draw_steps(seed, settings, rng)
    }

    fn draw_steps(seed: u64, settings: Settings, rng: StdRng) -> Self {
        let next_slot = settings.members;
        let mut draw = Draw {
            rng,
            settings: &settings,
            focus: Vec::new(),
            may_force: seed.is_multiple_of(2),
            next_slot,
            steps: Vec::new(),
        };
        let classes = draw.classes();
        for _ in 0..draw.rng.random_range(8..=MAX_STEPS) {
            let class = classes[draw.rng.random_range(0..classes.len())];
            draw.add(class);
        }
        if settings.has_join_key && draw.rng.random_bool(0.6) {
            draw.add_join_key_replacement();
        }
        if settings.generates_keys && settings.has_keyring_files && draw.rng.random_bool(0.3) {
            draw.add_rotation_after_outage();
        }
        if settings.members > 2 && !settings.generates_keys && draw.rng.random_bool(0.3) {
            draw.add_slow_reader();
        }
        if !settings.generates_keys {
            draw.add_meta_updates_during_faults();
        }
        if draw.rng.random_bool(0.5) {
            draw.add_first_messages();
        }
        if !settings.generates_keys && draw.rng.random_bool(0.25) {
            draw.add_lone_cut();
        } else if !settings.generates_keys && draw.rng.random_bool(0.33) {
            draw.add_calm_partition();
        }
        if settings.is_native() && !settings.generates_keys {
            let at = draw.start_when_calm();
            draw.steps.extend(load::draw(&mut draw.rng, &settings, at));
        }
        let steps = draw.steps;
        Self::with_steps(seed, settings, steps)
    }
}

struct Draw<'a> {
    rng: StdRng,
    settings: &'a Settings,
    /// The slot that each step prefers, including the step that is being drawn.
    focus: Vec<usize>,
    /// Whether key commands may be forced. One such command excuses all lockouts of a run.
    may_force: bool,
    /// The first slot that no step has used.
    next_slot: usize,
    steps: Vec<Step>,
}

impl Draw<'_> {
    fn classes(&mut self) -> Vec<Class> {
        if self.settings.generates_keys {
            return self.classes_for_keys();
        }

        let mut classes = Vec::new();
        for _ in 0..self.pick([0, 0, 1, 1, 2, 2, 3]) {
            classes.push(pick(&mut self.rng, FAULTS));
        }
        for _ in 0..self.pick([0, 1, 1, 2]) {
            classes.push(pick(&mut self.rng, CHURN));
        }
        for _ in 0..self.rng.random_range(1..=3) {
            classes.push(pick(&mut self.rng, WORK));
        }
        classes.retain(|class| match class {
            Class::Write | Class::Requests => self.settings.reads_native(),
            Class::Keys => self.settings.has_keys && self.settings.reads_native(),
            _ => true,
        });
        if classes.is_empty() {
            classes.push(Class::Restart);
        }
        classes
    }

    fn classes_for_keys(&mut self) -> Vec<Class> {
        use Class::{Join, Keys, Messages, Partition, Restart, Stop};
        let mut classes = vec![Restart, Messages];
        // Some schedules run without any command.
        let is_unattended = self.settings.rotate_every.is_some() && self.rng.random_bool(0.4);
        if !is_unattended {
            classes.extend([Keys; 5]);
        }
        for class in [Partition, Partition, Restart, Stop, Join, pick(&mut self.rng, FAULTS)] {
            if self.rng.random_bool(0.5) {
                classes.push(class);
            }
        }
        classes
    }

    fn add(&mut self, class: Class) {
        let at = self.start();
        let mut lasts = self.length();
        let action = match class {
            Class::Loss | Class::Delay | Class::HalfBlock | Class::Flap | Class::Partition => {
                Action::Link(self.link_fault(class))
            }
            Class::Throttle => {
                let bytes_per_second = self.pick([2_000, 20_000, 1_000_000]);
                Action::Throttle { slot: self.slot(), bytes_per_second }
            }
            Class::Pause => Action::Pause { slot: self.slot() },
            Class::Stall => Action::Stall { slot: self.slot() },
            Class::Stop | Class::Restart => self.stop(class == Class::Restart),
            Class::Join => self.join(),
            Class::Twin => {
                lasts += self.length();
                Action::Twin { slot: self.empty_slot(), of: self.slot() }
            }
            Class::Write => self.write(&mut lasts),
            Class::Messages | Class::Requests => Action::Calls(self.calls(class, &mut lasts)),
            Class::Broadcasts => self.broadcasts(&mut lasts),
            Class::BusyCut => return self.add_busy_cut(at),
            Class::Keys if self.settings.generates_keys => self.any_key_step(),
            Class::Keys => self.keys(),
        };
        let is_instant = matches!(
            action,
            Action::Join { .. } | Action::Keys { .. } | Action::Stop { restart: None, .. }
        );
        let lasts = if is_instant { Duration::ZERO } else { lasts };
        self.steps.push(Step { number: 0, at, lasts, action });
    }

    /// Some members overfill the queue of a slow reader, and another one sends a few messages and
    /// requests.
    fn add_slow_reader(&mut self) {
        let at = self.start_among_or_after_steps();
        let slot = self.slot();
        let quiet = self.other_than(slot);
        let others = self.all_but(slot).iter().filter(|other| *other != quiet);
        let busy: Slots = others.take(self.pick([1, 3, Slots::MAX])).collect();

        let to = Slots::one(slot);
        let calls = |kind, from, times| {
            Action::Calls(Calls { kind, from, to, times, bytes: 16, dropped_after: None })
        };
        let lasts = self.millis(5_000..=20_000);
        let each = (OVERFILLING_MESSAGES / busy.len()) as u32;
        let mut steps = vec![
            (lasts, Action::SlowRead { slot }),
            (Duration::ZERO, calls(CallKind::Message, busy, each)),
            (lasts, calls(CallKind::Message, Slots::one(quiet), 5)),
        ];
        if self.settings.reads_native() {
            let request =
                CallKind::Request { timeout: lasts, handler: Handler::Works(Duration::ZERO) };
            steps.push((lasts, calls(request, Slots::one(quiet), 4)));
        }

        for (lasts, action) in steps {
            self.steps.push(Step { number: 0, at, lasts, action });
        }
    }

    /// Some members send messages after pauses in which their streams close, and also around stops,
    /// restarts and key steps. Links may duplicate and reorder the packets meanwhile.
    fn add_first_messages(&mut self) {
        let members = self.settings.members;
        let from = (0..2).map(|_| self.rng.random_range(0..members)).collect();
        let bytes = self.pick([16, 1_000]);
        let calls = |to, times| {
            Action::Calls(Calls {
                kind: CallKind::Message,
                from,
                to,
                times,
                bytes,
                dropped_after: None,
            })
        };

        let mut steps = Vec::new();
        for step in self.steps.clone() {
            let to = match step.action {
                Action::Stop { slots, .. } => slots,
                Action::Keys { slot, .. } => Slots::one(slot),
                _ => continue,
            };
            let near = self.pick([step.at, step.end()]) + self.millis(0..=400);
            steps.push((
                near.saturating_sub(Duration::from_millis(200)),
                Duration::ZERO,
                calls(to, 1),
            ));
        }

        let at = self.millis(15_000..=60_000);
        let rounds = 4;
        let lasts = STREAMLESS_PAUSE * (rounds - 1);
        steps.push((at, lasts, calls((0..members).collect(), rounds)));
        if self.rng.random_bool(0.5) {
            let all = Slots::ALL;
            let fault =
                LinkFault { effect: Effect::Duplicate, from: all, to: all, both_ways: true };
            steps.push((at, lasts + Duration::from_secs(1), Action::Link(fault)));
        }

        for (at, lasts, action) in steps {
            self.steps.push(Step { number: 0, at, lasts, action });
        }
    }

    /// The victims of some faults update their meta meanwhile.
    fn add_meta_updates_during_faults(&mut self) {
        let faults: Vec<_> = self.steps.iter().filter(|step| step.is_fault()).cloned().collect();
        for fault in faults {
            if self.rng.random_bool(0.3) {
                let slots = fault.victims(self.settings).iter().take(MAX_META_UPDATERS).collect();
                self.add_meta_updates(slots, fault.at, fault.lasts);
            }
        }
    }

    fn add_meta_updates(&mut self, slots: Slots, at: Duration, lasts: Duration) {
        let interval_secs = self.pick([2, 2, 10]);
        let times = (lasts.as_secs() / interval_secs) as u32 + 1;
        self.steps.push(Step { number: 0, at, lasts, action: Action::UpdateMeta { slots, times } });
    }

    /// After all other steps, one member receives nothing, or its link flaps. It updates its meta.
    fn add_lone_cut(&mut self) {
        let at = self.start_when_calm();
        let victim = Slots::one(self.rng.random_range(0..self.settings.members));

        let down = self.settings.protocol().probe_interval * 20;
        let (effect, both_ways, lasts) = self.pick([
            (Effect::Cut, false, down * 3),
            (Effect::Flap { down, up: down }, true, down * 6),
        ]);
        let fault = LinkFault { effect, from: victim.others(), to: victim, both_ways };
        self.steps.push(Step { number: 0, at, lasts, action: Action::Link(fault) });
        self.add_meta_updates(victim, at, lasts);
    }

    /// After all other steps, the cluster splits in two.
    fn add_calm_partition(&mut self) {
        let at = self.start_when_calm();
        let intervals = self.rng.random_range(20..=60);
        let lasts = match self.settings.preset {
            super::Preset::Wan if intervals % 2 == 0 => super::WAN_OUTAGE,
            _ => self.settings.protocol().probe_interval * intervals,
        };
        // If the stride equals the number of zones, this cuts off one zone.
        let from: Slots = (0..self.settings.members).step_by(self.pick([2, 3])).collect();
        let fault = LinkFault { effect: Effect::Cut, from, to: from.others(), both_ways: true };
        self.steps.push(Step { number: 0, at, lasts, action: Action::Link(fault) });
    }

    /// Draws a time by which the cluster has recovered from all other steps.
    fn start_when_calm(&mut self) -> Duration {
        let last_end = self.steps.iter().map(Step::end).max().unwrap_or_default();
        last_end + self.millis(125_000..=140_000)
    }

    /// All members fail, and the last one returns only after a rotation. Only the files of the
    /// others list it then.
    fn add_rotation_after_outage(&mut self) {
        let at = self.start();
        let last = self.settings.members - 1;
        let restart = Some(Restart { keeps_name: true, address: Address::Same });
        let fail = |slots| Action::Stop { slots, how: Ending::Vanish, restart };
        let rotate =
            Action::Keys { slot: 0, command: KeyCommand::Rotate, key: 0, is_forced: false };

        let steps = [
            (at, self.millis(40_000..=90_000), fail(Slots::one(last))),
            (at, self.millis(100..=5_000), fail(Slots::one(last).others())),
            (at + self.millis(10_000..=30_000), Duration::ZERO, rotate),
        ];
        for (at, lasts, action) in steps {
            self.steps.push(Step { number: 0, at, lasts, action });
        }
    }

    /// Draws the start of a step whose promises the faults of other steps would mostly suspend.
    fn start_among_or_after_steps(&mut self) -> Duration {
        let mut at = self.start();
        if self.rng.random_bool(0.5) {
            at = self.steps.iter().map(Step::end).max().unwrap_or(at) + self.millis(0..=90_000);
        }
        at
    }

    fn add_join_key_replacement(&mut self) {
        let at = self.start_among_or_after_steps();
        let slot = self.slot();
        let exclusion = (Some(slot), EXCLUSION_TIME);
        let (excluded, lasts) = self.pick([(None, REPLACEMENT_TIME), exclusion, exclusion]);
        self.steps.push(Step { number: 0, at, lasts, action: Action::ReplaceJoinKey { excluded } });
    }

    fn add_busy_cut(&mut self, at: Duration) {
        let protocol = self.settings.protocol();
        let slot = self.slot();
        let one = Slots::one(slot);
        let (action, longest_cut) = if self.rng.random_bool(0.3) {
            let longest_cut = self.pick([5, 60]) * protocol.gossip_interval;
            (self.broadcasts(&mut Duration::default()), longest_cut)
        } else {
            (Action::Calls(self.busy_calls(slot)), protocol.stream_timeout / 3)
        };
        let longest_millis = longest_cut.as_millis() as u64;
        let cut = self.millis(longest_millis / 4..=longest_millis);
        let margin = self.millis(0..=longest_millis / 2);
        self.steps.push(Step { number: 0, at, lasts: cut + margin * 2, action });

        let both_ways = self.rng.random_bool(0.65);
        let fault = LinkFault { effect: Effect::Cut, from: one, to: one.others(), both_ways };
        self.focus.push(slot);
        self.steps.push(Step {
            number: 0,
            at: at + margin,
            lasts: cut,
            action: Action::Link(fault),
        });
    }

    /// Returns calls between this slot and another one that have enough time for a short cut.
    fn busy_calls(&mut self, slot: usize) -> Calls {
        let one = Slots::one(slot);
        let other = self.other_than(slot);
        let pair: Slots = [slot, other].into_iter().collect();
        let (from, to) = self.pick([(pair, pair), (pair, pair), (one, pair), (pair, one)]);
        let kind = if self.settings.reads_native() && self.rng.random_bool(0.6) {
            let timeout = self.settings.protocol().stream_timeout * 3;
            CallKind::Request { timeout, handler: Handler::Works(Duration::ZERO) }
        } else {
            CallKind::Message
        };
        let (times, bytes) = self.pick([(10, 16), (100, 16), (100, 2_000), (10, 100_000)]);
        Calls { kind, from, to, times, bytes, dropped_after: None }
    }

    fn pick<T: Clone, const N: usize>(&mut self, choices: [T; N]) -> T {
        pick(&mut self.rng, choices)
    }

    fn millis(&mut self, range: std::ops::RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    /// Draws the start and the focus of a step. Most steps begin near an earlier one, and share its
    /// focus.
    fn start(&mut self) -> Duration {
        if self.steps.is_empty() || self.rng.random_bool(0.35) {
            let slots = self.pick([0..self.settings.seeds, 0..self.settings.members]);
            self.focus.push(self.rng.random_range(slots));
            // Some steps happen while the cluster forms.
            let range = self.pick([0..=3_000, 15_000..=60_000, 15_000..=60_000, 15_000..=120_000]);
            return self.millis(range);
        }
        let other = self.rng.random_range(0..self.steps.len());
        self.focus.push(self.focus[other]);
        let (at, end) = (self.steps[other].at, self.steps[other].end());
        let near = match self.rng.random_range(0..4) {
            0 => at + self.millis(0..=20),
            1 => at + self.millis(0..=3_000),
            2 => at + self.millis(0..=(end - at).as_millis() as u64),
            _ => end + self.millis(0..=3_000),
        };
        if near < LATEST_START { near } else { at }
    }

    fn length(&mut self) -> Duration {
        let range = self.pick([50..=3_000, 3_000..=30_000, 30_000..=200_000]);
        self.millis(range)
    }

    fn slot(&mut self) -> usize {
        if self.rng.random_bool(0.5) {
            self.focus[self.steps.len()]
        } else {
            self.rng.random_range(0..self.settings.members)
        }
    }

    fn other_than(&mut self, slot: usize) -> usize {
        (slot + self.rng.random_range(1..self.settings.members)) % self.settings.members
    }

    fn empty_slot(&mut self) -> usize {
        self.next_slot += 1;
        self.next_slot - 1
    }

    fn few(&mut self, most: usize) -> Slots {
        (0..self.rng.random_range(1..=most)).map(|_| self.slot()).collect()
    }

    /// Returns a random part of the members, or a zone.
    fn group(&mut self) -> Slots {
        let Settings { members, zones, .. } = *self.settings;
        if zones > 0 && self.rng.random_bool(0.5) {
            return (0..members).step_by(zones).collect();
        }
        let first = self.slot();
        (0..members).filter(|slot| *slot == first || self.rng.random_bool(0.4)).collect()
    }

    fn all_but(&self, slot: usize) -> Slots {
        (0..self.settings.members).filter(|other| *other != slot).collect()
    }

    fn link_fault(&mut self, class: Class) -> LinkFault {
        let effect = match class {
            Class::Loss => Effect::Loss(self.pick([0.02, 0.05, 0.1, 0.1, 0.3, 0.5, 0.8])),
            Class::Delay => Effect::Delay(self.millis(50..=1_500)),
            Class::HalfBlock => self.pick([Effect::NoPackets, Effect::NoStreams]),
            Class::Flap => {
                Effect::Flap { down: self.millis(300..=20_000), up: self.millis(300..=20_000) }
            }
            _ => Effect::Cut,
        };
        let [one, other] = [self.slot(), self.slot()].map(Slots::one);
        let group = self.group();
        let (from, to) = self.pick([
            (one, one.others()),
            (one.others(), one),
            (group, group.others()),
            (group, group.others()),
            (one, other),
            (Slots::ALL, Slots::ALL),
        ]);
        LinkFault { effect, from, to, both_ways: self.rng.random_bool(0.65) }
    }

    fn stop(&mut self, restarts: bool) -> Action {
        let slot = self.slot();
        let slots = match self.rng.random_range(0..10) {
            0 => self.all_but(slot),
            1 => self.group(),
            _ => Slots::one(slot),
        };
        let address = self.pick([Address::Same, Address::Same, Address::New, Address::Reused]);
        let restart = Restart { keeps_name: self.rng.random_bool(0.65), address };
        let how = self.pick([Ending::Leave, Ending::Crash, Ending::Vanish]);
        Action::Stop { slots, how, restart: restarts.then_some(restart) }
    }

    fn join(&mut self) -> Action {
        // Each later step must still find an empty slot.
        let has_room = self.next_slot + MAX_JOINERS + MAX_STEPS < Slots::MAX;
        let count = if has_room { self.pick([1, 1, 2, MAX_JOINERS]) } else { 1 };
        Action::Join { slots: (0..count).map(|_| self.empty_slot()).collect() }
    }

    fn write(&mut self, lasts: &mut Duration) -> Action {
        let (bytes, interval_millis, writers) = self.pick([
            (8, 1, 1),
            (8, 1, 1),
            (100, 10, 3),
            (100, 2_000, 8),
            (2_000, 200, 2),
            (2_000, 3_000, 8),
            (2_000, 30_000, 8),
            (60_000, 200, 2),
            (500_000, 500, 2),
            (500_000, 1_000_000, 12),
        ]);
        let (slots, interval) = (self.few(writers), Duration::from_millis(interval_millis));
        // The cost of a write grows with the number of its readers.
        let most =
            MAX_WRITES.min(MAX_WRITTEN_BYTES / bytes) / slots.len() / self.settings.members.max(5);
        let times = (lasts.as_millis() / interval.as_millis()).min(most as u128).max(1) as u32;
        *lasts = interval * (times - 1);
        Action::Write { slots, bytes, times }
    }

    fn calls(&mut self, class: Class, lasts: &mut Duration) -> Calls {
        let slot = self.slot();
        let (one, rest) = (Slots::one(slot), self.all_but(slot));
        let other = self.other_than(slot);
        let pair: Slots = [slot, other].into_iter().collect();
        let (from, to) =
            self.pick([(one, rest), (rest, one), (pair, pair), (one, Slots::one(other))]);
        let routes = from.len().max(to.len());
        let bytes: usize = self.pick([16, 16, 16, 16, 2_000, 2_000, 100_000]);
        let bytes = if routes == 1 && self.rng.random_bool(0.1) { HUGE_BYTES } else { bytes };
        let most = if bytes == HUGE_BYTES { 5 } else { MAX_CALLS.min(MAX_CALL_BYTES / bytes) };
        let times = self.pick([1, 10, 50, 600]).min(most / routes).max(1) as u32;
        if self.rng.random_bool(0.4) {
            *lasts = Duration::ZERO;
        }
        let work = Duration::from_millis(self.pick([0, 0, 100, 100, 20_000]));
        let handler =
            if self.rng.random_bool(0.2) { Handler::Nested } else { Handler::Works(work) };
        let timeout = Duration::from_secs(self.pick([2, 10, 60, 180]));
        let kind = match class {
            Class::Requests => CallKind::Request { timeout, handler },
            _ => CallKind::Message,
        };
        let dropped_after = self.rng.random_bool(0.2).then(|| self.millis(0..=300));
        Calls { kind, from, to, times, bytes, dropped_after }
    }

    fn broadcasts(&mut self, lasts: &mut Duration) -> Action {
        let members = self.settings.members;
        let senders = self.pick([1, 1, 3, members]);
        let slots = self.few(senders);
        let most = MAX_BROADCAST_DELIVERIES / members / slots.len();
        let times = self.pick([1, 10, 50, 600]).min(most).max(1) as u32;
        if self.rng.random_bool(0.4) {
            *lasts = Duration::ZERO;
        }
        Action::Broadcast { slots, bytes: self.pick([16, 100, 900, 2_000]), times }
    }

    fn any_key_step(&mut self) -> Action {
        use KeyCommand::{ActivateHeld, GiveUp, Install, RemoveHeld, Rotate, RotateTo};
        let mut command = self.pick([
            Install,
            ActivateHeld,
            RemoveHeld,
            RotateTo,
            Rotate,
            Rotate,
            Rotate,
            GiveUp,
        ]);
        if command == GiveUp && !self.may_force {
            command = Rotate;
        }
        let key = match command {
            // Each such step has a key of its own.
            Install | RotateTo => 10 + self.steps.len() as u8,
            _ => self.pick([0, 0, 1, 2]),
        };
        let is_forced = !matches!(command, Install | GiveUp) && self.rng.random_bool(0.15);
        Action::Keys { slot: self.slot(), command, key, is_forced: is_forced && self.may_force }
    }

    fn keys(&mut self) -> Action {
        use KeyCommand::{Activate, Install, Remove, RotateTo};
        let command = self.pick([Install, Activate, Remove, RotateTo, RotateTo, RotateTo]);
        // The cluster starts with key 0. Only a removal names it, so no command brings it back.
        let key = self.rng.random_range(u8::from(command != Remove)..=2);
        let is_forced = command != Install && self.rng.random_bool(0.25) && self.may_force;
        Action::Keys { slot: self.slot(), command, key, is_forced }
    }
}
