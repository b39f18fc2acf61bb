//! The chaos phase: random faults that start and end.

use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::StreamEnd;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::check::Checkers;
use super::scenario::{Fault, Scenario, long_partition};
use crate::network::{Delay, LinkModel, ProcessId};
use crate::process::{Pause, Process};
use crate::time::Time;
use crate::world::World;

/// The end of a fault, or its next step.
#[derive(Debug)]
enum NextStep {
    /// Links carry packets again.
    Unblock {
        links: Vec<(ProcessId, ProcessId)>,
        /// The description of the blocked links, for the trace.
        description: String,
    },
    /// A paused process continues.
    Resume(ProcessId),
    /// A process is paused again. `left` more pauses follow.
    Block { id: ProcessId, length: Duration, left: u32 },
    /// A crashed process starts again. With `elsewhere`, it has a new address.
    Restart { id: ProcessId, elsewhere: bool },
    /// A process that has left the cluster joins again.
    Rejoin(ProcessId),
    /// All links without a model of their own have the scenario's model again.
    ResetLinks,
}

/// The faults of one run.
pub(crate) struct Chaos<'a> {
    scenario: &'a Scenario,
    rng: StdRng,
    next_steps: Vec<(Time, NextStep)>,
    broadcasts: u64,
    /// The end of the last outage, of the network or of a zone.
    pub(crate) outage_until: Time,
}

impl<'a> Chaos<'a> {
    pub(crate) fn new(scenario: &'a Scenario) -> Self {
        Self {
            scenario,
            rng: StdRng::seed_from_u64(scenario.seed ^ 0xc4a0_5000),
            next_steps: Vec::new(),
            broadcasts: 0,
            outage_until: Time::ZERO,
        }
    }

    /// Returns a random time until the next fault.
    pub(crate) fn time_to_next_fault(&mut self) -> Duration {
        let mean = self.scenario.chaos / self.scenario.actions;
        mean.mul_f64(2.0 * self.rng.random::<f64>())
    }

    /// Returns when the next step of a fault is due.
    pub(crate) fn next_step_at(&self) -> Option<Time> {
        self.next_steps.iter().map(|(at, _)| *at).min()
    }

    /// Carries out the steps of faults that are due.
    pub(crate) fn apply_due(&mut self, world: &mut World<Checkers>) {
        let now = world.now();
        let next_steps = std::mem::take(&mut self.next_steps);
        let (due, rest) = next_steps.into_iter().partition(|(at, _)| *at <= now);
        self.next_steps = rest;
        for (_, next_step) in due {
            self.apply(next_step, world);
            world.observe_network();
        }
    }

    fn apply(&mut self, next_step: NextStep, world: &mut World<Checkers>) {
        match next_step {
            NextStep::Unblock { links, description } => {
                world.note(&format!("end of: {description} ({} links)", links.len()));
                for (from, to) in links {
                    world.network.unblock(from, to);
                }
            }
            NextStep::Resume(id) => world.resume(id),
            NextStep::Block { id, length, left } => {
                world.pause(id, Pause::Blocked);
                self.schedule(world, length, NextStep::Resume(id));
                if left > 0 {
                    let next = NextStep::Block { id, length, left: left - 1 };
                    self.schedule(world, length * 2, next);
                }
            }
            NextStep::Restart { id, elsewhere } => {
                if !world.process(id).is_up() {
                    let life = world.process(id).life + 1;
                    world.set_config(id, self.scenario.config_of(id, life));
                    world.restart(id, elsewhere);
                }
            }
            NextStep::Rejoin(id) => {
                // The chosen process may have left the cluster itself. The join then fails.
                if let Some(through) = self.random_process(world, |p| p.id != id && p.is_up()) {
                    world.join(id, through);
                }
            }
            NextStep::ResetLinks => {
                world.note("links are quiet");
                world.network.set_default(self.scenario.link);
            }
        }
    }

    /// Ends all faults.
    pub(crate) fn end_all(&mut self, world: &mut World<Checkers>) {
        self.next_steps.clear();
        world.note("calm");
        world.network.heal();
        world.network.set_default(self.scenario.link);
        for id in 0..world.processes().len() as ProcessId {
            world.resume(id);
        }
    }

    fn schedule(&mut self, world: &World<Checkers>, after: Duration, next_step: NextStep) {
        self.next_steps.push((world.now() + after, next_step));
    }

    /// Returns a random time, from a part of a probe interval to longer than a suspicion.
    fn random_time(&mut self) -> Duration {
        let interval = self.scenario.config.probe_interval;
        let intervals = *[0.3, 1.5, 6.0, 30.0].choose(&mut self.rng).unwrap_or(&1.0);
        interval.mul_f64(intervals * (0.5 + self.rng.random::<f64>()))
    }

    fn random_process(
        &mut self,
        world: &World<Checkers>,
        wanted: impl Fn(&Process) -> bool,
    ) -> Option<ProcessId> {
        let ids: Vec<ProcessId> =
            world.processes().iter().filter(|p| wanted(p)).map(|p| p.id).collect();
        ids.choose(&mut self.rng).copied()
    }

    /// Returns a running member to join through.
    pub(crate) fn random_member(
        &mut self,
        world: &World<Checkers>,
        id: ProcessId,
    ) -> Option<ProcessId> {
        self.random_process(world, |process| process.id != id && process.is_member())
    }

    /// Starts one random fault of the enabled classes.
    pub(crate) fn start_fault(&mut self, world: &mut World<Checkers>) {
        let faults: Vec<Fault> = self.scenario.faults.iter().copied().collect();
        let Some(&fault) = faults.choose(&mut self.rng) else { return };
        match fault {
            Fault::Loss | Fault::Duplication | Fault::Reordering => {
                self.disturb_links(fault, world)
            }
            Fault::Clogging => self.clog(world),
            Fault::OneWay => self.cut(world, false, self.scenario.config.probe_interval),
            Fault::Partition => self.cut(world, true, self.scenario.config.probe_interval),
            Fault::LongPartition => self.cut(world, true, long_partition(&self.scenario.config)),
            Fault::Outage => self.outage(world, None),
            Fault::LostZone => {
                let zone = self.scenario.placement.choose(&mut self.rng).copied();
                self.outage(world, zone);
            }
            Fault::Crash => self.crash(world, false),
            Fault::Move => self.crash(world, true),
            Fault::Relocate => {
                let Some(id) = self.random_process(world, Process::is_member) else { return };
                let keeps_former = self.rng.random_bool(0.3);
                world.relocate(id, keeps_former);
            }
            Fault::Freeze => {
                let Some(id) = self.random_process(world, Process::is_member) else { return };
                world.pause(id, Pause::Frozen);
                let length = self.random_time();
                self.schedule(world, length, NextStep::Resume(id));
            }
            Fault::Block => {
                let Some(id) = self.random_process(world, Process::is_member) else { return };
                let length = self.random_time() / 2;
                let left = self.rng.random_range(0..6);
                self.apply(NextStep::Block { id, length, left }, world);
            }
            Fault::Leave => self.leave(world),
            Fault::Meta => {
                let Some(id) = self.random_process(world, Process::is_member) else { return };
                let longest = self.scenario.config.max_meta_bytes;
                let length = self.rng.random_range(0..=longest);
                world.update_meta(id, Bytes::from(vec![self.rng.random(); length]));
            }
            Fault::Broadcast => {
                let Some(id) = self.random_process(world, Process::is_member) else { return };
                let length = self.rng.random_range(0..600);
                for _ in 0..self.rng.random_range(1..10) {
                    self.broadcast(world, id, length);
                }
            }
            Fault::UserState => {
                let Some(id) = self.random_process(world, Process::is_up) else { return };
                world.update_application(id);
            }
            Fault::CutStreams => {
                let Some(id) = self.random_process(world, Process::is_up) else { return };
                let end =
                    if self.rng.random_bool(0.8) { StreamEnd::Closed } else { StreamEnd::Failed };
                world.cut_idle_streams(id, end);
            }
            // This fault is set at the start.
            Fault::TightPackets => {}
        }
    }

    /// Sends a unique broadcast from a process.
    pub(crate) fn broadcast(&mut self, world: &mut World<Checkers>, id: ProcessId, length: usize) {
        self.broadcasts += 1;
        let mut payload = self.broadcasts.to_be_bytes().to_vec();
        payload.resize(length.max(payload.len()), 7);
        world.broadcast(id, &payload);
    }

    /// Adds loss, duplication or delay to all links for a random time, or to the links of one
    /// process until the calm phase.
    fn disturb_links(&mut self, fault: Fault, world: &mut World<Checkers>) {
        let mut model: LinkModel = world.network.default_model();
        match fault {
            Fault::Loss => {
                model.packets.loss = self.rng.random_range(0.01..0.7);
                model.streams.loss = model.packets.loss / 2.0;
            }
            Fault::Duplication => model.packets.duplicate = self.rng.random_range(0.01..0.5),
            _ => {
                let longest = self.scenario.config.probe_interval.mul_f64(self.rng.random());
                model.packets.delay = Delay::Uniform(Duration::from_micros(100), longest);
            }
        }
        if self.rng.random_bool(0.5) {
            world.note(&format!("all links: {model}"));
            world.network.set_default(model);
            let length = self.random_time() * 2;
            return self.schedule(world, length, NextStep::ResetLinks);
        }
        let Some(one) = self.random_process(world, Process::is_up) else { return };
        world.note(&format!("links of n{one}: {model}"));
        for other in 0..world.processes().len() as ProcessId {
            world.network.set_link(one, other, model);
            world.network.set_link(other, one, model);
        }
    }

    /// Delays everything that is sent on the links of one process, for a random time.
    fn clog(&mut self, world: &mut World<Checkers>) {
        let length = self.random_time().min(Duration::from_secs(20));
        let until = world.now() + length;
        let Some(one) = self.random_process(world, Process::is_up) else { return };
        let has_all_links = self.rng.random_bool(0.5);
        world.note(&format!("clog the links of n{one} until {until}"));
        for other in 0..world.processes().len() as ProcessId {
            if has_all_links || self.rng.random_bool(0.3) {
                world.network.clog(one, other, until);
                world.network.clog(other, one, until);
            }
        }
    }

    /// Splits the processes into two groups, and blocks the links from the first group to the
    /// second one. `both_ways` also blocks the opposite links. The fault lasts for `at_least`, plus
    /// a random time.
    fn cut(&mut self, world: &mut World<Checkers>, both_ways: bool, at_least: Duration) {
        let mut ids: Vec<ProcessId> = (0..world.processes().len() as ProcessId).collect();
        ids.shuffle(&mut self.rng);
        let (one, other) = ids.split_at(self.rng.random_range(1..ids.len()));
        let mut links = Vec::new();
        for &a in one {
            for &b in other {
                links.push((a, b));
                if both_ways {
                    links.push((b, a));
                }
            }
        }
        let names: Vec<String> = one.iter().map(|id| format!("n{id}")).collect();
        let how = if both_ways { "cut off" } else { "cannot send to the others" };
        let description = format!("{how}: {}", names.join(" "));
        world.note(&description);
        for &(from, to) in links.iter() {
            world.network.block(from, to);
        }
        let length = at_least + self.random_time();
        self.schedule(world, length, NextStep::Unblock { links, description });
    }

    /// Blocks the links between one zone and the others, or all links, for 2 to 300 s. Each
    /// doubling of the length is equally likely.
    fn outage(&mut self, world: &mut World<Checkers>, zone: Option<usize>) {
        if world.now() < self.outage_until {
            return;
        }
        let ids = 0..world.processes().len() as ProcessId;
        let is_inside = |id: ProcessId| Some(self.scenario.zone_number(id)) == zone;
        let pairs = ids.clone().flat_map(|from| ids.clone().map(move |to| (from, to)));
        let links: Vec<_> = pairs
            .filter(|&(from, to)| zone.is_none() || is_inside(from) != is_inside(to))
            .collect();
        let description =
            zone.map_or("outage".to_owned(), |zone| format!("zone-{zone} is cut off"));
        world.note(&description);
        for &(from, to) in links.iter() {
            world.network.block(from, to);
        }
        let length = Duration::from_secs_f64(2.0 * libm::pow(150.0, self.rng.random()));
        self.outage_until = world.now() + length;
        self.schedule(world, length, NextStep::Unblock { links, description });
    }

    /// Crashes a process, which usually starts again later. With `elsewhere`, it always starts
    /// again, at a new address. At least half of the processes keep running.
    fn crash(&mut self, world: &mut World<Checkers>, elsewhere: bool) {
        let up = world.processes().iter().filter(|process| process.is_up()).count();
        if up <= 1 || up * 2 <= world.processes().len() {
            return;
        }
        let Some(id) = self.random_process(world, Process::is_up) else { return };
        world.crash(id);
        if elsewhere || self.rng.random_bool(0.7) {
            let length = self.random_time();
            self.schedule(world, length, NextStep::Restart { id, elsewhere });
        }
    }

    /// Lets a member leave the cluster. It may then end, stay, or join again.
    fn leave(&mut self, world: &mut World<Checkers>) {
        let members = world.processes().iter().filter(|process| process.is_member()).count();
        if members <= 1 {
            return;
        }
        let Some(id) = self.random_process(world, Process::is_member) else { return };
        world.leave(id);
        match self.rng.random_range(0..4) {
            0 => {}
            1 => {
                // The process ends, as a program usually does after it has left the cluster. Later
                // it starts again.
                let length = self.random_time() / 2;
                self.schedule(world, length, NextStep::Restart { id, elsewhere: false });
                world.run_for(Duration::from_millis(300));
                world.crash(id);
            }
            _ => {
                let length = self.random_time();
                self.schedule(world, length, NextStep::Rejoin(id));
            }
        }
    }
}
