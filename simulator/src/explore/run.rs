//! One run of a scenario, in five phases. The checks run all the time.
//!
//! 1. **Start.** The processes start and join.
//! 2. **Chaos.** The selected faults happen at random.
//! 3. **Calm.** The network heals, all frozen and blocked processes continue, and the last delayed
//!    packet arrives.
//! 4. **Agreement.** All member tables must agree. Two members send broadcasts, and no member may
//!    change its state for 30 s.
//! 5. **Crash.** One member crashes, and all others must declare it dead. Another member restarts
//!    without a join. It must list all members, and they must list it, within the reunion bound.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use memberlist_protocol::membership::testing::push_pull_interval;

use super::chaos::Chaos;
use super::check::{Checkers, RecoveryPhase, Violation, disagreement, outdated_copy};
use super::islands::islands;
use super::rotation::find_cut_off;
use super::scenario::Scenario;
use super::separation::find_merged_clusters;
use super::writers::Writers;
use super::{bounds, regression};
use crate::network::ProcessId;
use crate::parallel::Stop;
use crate::process::Process;
use crate::time::Time;
use crate::world::{Watch, World};

const SECOND: Duration = Duration::from_secs(1);
/// The time without changes that a run requires after all views agree.
const QUIET: Duration = Duration::from_secs(30);

/// The result of a run.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    /// The scenario.
    pub scenario: Scenario,
    /// The broken invariant, if any.
    pub violation: Option<Violation>,
    /// The time from the last fault until all views agreed, and its bound.
    pub calm: (Duration, Duration),
    /// The time until a member that crashed in the calm phase was removed, and its bound.
    pub removal: (Duration, Duration),
    /// Whether the run was stopped early. A missing violation then proves nothing.
    pub interrupted: bool,
    /// The number of views in which a running member was declared dead.
    pub false_deaths: u64,
    /// The number of inputs that the state machines received.
    pub steps: u64,
    /// The virtual time of the whole run.
    pub took: Duration,
    /// The digest of everything that happened.
    pub digest: u64,
    /// The log, if one was kept.
    pub log: String,
}

/// Runs a scenario. A panic counts as a broken invariant.
pub fn run(scenario: &Scenario, keep_log: bool) -> Outcome {
    run_until_stopped(scenario, keep_log, &Stop::default())
}

/// Runs a scenario until it ends or a stop is requested.
pub fn run_until_stopped(scenario: &Scenario, keep_log: bool, stop: &Stop) -> Outcome {
    catch_unwind(AssertUnwindSafe(|| attempt(scenario, keep_log, stop))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
        let what = text.unwrap_or_else(|| "panic without a message".to_owned());
        Outcome {
            scenario: scenario.clone(),
            violation: Some(Violation { check: "panic", at: Time::ZERO, what }),
            calm: (Duration::ZERO, SECOND),
            removal: (Duration::ZERO, SECOND),
            interrupted: false,
            false_deaths: 0,
            steps: 0,
            took: Duration::ZERO,
            digest: 0,
            log: String::new(),
        }
    })
}

fn attempt(scenario: &Scenario, keep_log: bool, stop: &Stop) -> Outcome {
    let mut world = World::new(scenario.seed, scenario.network(), Checkers::default());
    world.set_stop(stop.clone());
    world.set_replay_protection(scenario.replay_protection);
    if keep_log {
        world.trace().keep_log();
    }
    let writers = scenario.member_state.then(|| Writers::new(scenario.seed));
    let mut run = Run {
        scenario,
        stop,
        chaos: Chaos::new(scenario),
        writers,
        writes_until: Time::ZERO,
        world,
    };
    run.start_cluster();
    run.world.observe_network();
    run.disturb();
    let calm = run.calm();
    let removal = run.crash_in_the_calm();
    run.restart_in_the_calm();
    if let Err(what) = regression::check(scenario, calm.0, removal.0) {
        let at = run.world.now();
        run.world.watch.report(Violation { check: "regression", at, what });
    }
    if !run.is_over() {
        let found = find_merged_clusters(scenario, stop);
        let found = found.or_else(|| find_cut_off(scenario.seed, stop));
        if let Some(violation) = found {
            run.world.watch.report(violation);
        }
    }
    run.outcome(calm, removal)
}

struct Run<'a> {
    scenario: &'a Scenario,
    stop: &'a Stop,
    chaos: Chaos<'a>,
    writers: Option<Writers>,
    writes_until: Time,
    world: World<Checkers>,
}

impl Run<'_> {
    /// Returns whether the run can end, because an invariant is broken or a stop was requested.
    fn is_over(&self) -> bool {
        self.world.watch.violation().is_some() || self.stop.is_requested()
    }

    /// Returns whether any member lists this process as alive or suspect.
    fn is_listed(&self, id: ProcessId) -> bool {
        let name = self.world.process(id).name.as_str();
        let members = self.world.processes().iter().filter(|process| process.is_member());
        let mut views = members.filter_map(|process| process.machine()?.member(name));
        views.any(|seen| seen.state.is_live())
    }

    /// Starts all processes within a second, and lets each join another one.
    fn start_cluster(&mut self) {
        for id in 0..self.scenario.nodes as ProcessId {
            let id = self.world.add(self.scenario.config_of(id, 1));
            self.world.set_room(id, self.scenario.room);
            self.world.run_for(SECOND / self.scenario.nodes as u32);
            self.join_isolated();
        }
    }

    /// Lets processes without a successful join try again, as a program does.
    fn join_isolated(&mut self) {
        let is_isolated = |process: &&Process| {
            process.is_member() && !self.world.watch.actual().subject(process.id).joined
        };
        let isolated: Vec<ProcessId> =
            self.world.processes().iter().filter(is_isolated).map(|process| process.id).collect();
        for id in isolated {
            if let Some(through) = self.chaos.random_member(&self.world, id) {
                self.world.join(id, through);
            }
        }
    }

    /// Lets time pass until then, in slices of at most a second. Carries out the steps of faults
    /// that are due.
    fn advance_to(&mut self, until: Time) {
        while self.world.now() < until && !self.is_over() {
            let next = self.chaos.next_step_at().unwrap_or(until);
            let slice = next.min(until).min(self.world.now() + SECOND);
            self.world.run_until(slice.max(self.world.now()));
            self.chaos.apply_due(&mut self.world);
            if let Some(writers) =
                self.writers.as_mut().filter(|_| self.world.now() < self.writes_until)
            {
                writers.write(&mut self.world);
            }
        }
    }

    /// Runs the phase with faults.
    fn disturb(&mut self) {
        let end = self.world.now() + self.scenario.chaos;
        self.writes_until = end;
        while self.world.now() < end && !self.is_over() {
            let until = (self.world.now() + self.chaos.time_to_next_fault()).min(end);
            self.advance_to(until);
            self.join_isolated();
            self.chaos.start_fault(&mut self.world);
            self.world.observe_network();
        }
        self.advance_to(self.chaos.outage_until);
    }

    /// Ends all faults, and checks that all views agree within the bound and do not change
    /// afterwards. Returns the time until they agreed, and the bound.
    fn calm(&mut self) -> (Duration, Duration) {
        self.chaos.end_all(&mut self.world);
        self.world.observe_network();
        self.advance_to(self.world.last_arrival());
        let since = self.world.now();
        let bound = bounds::calm(&self.scenario.config, self.scenario.nodes);
        let removal = bounds::removal(&self.scenario.config, self.scenario.nodes);
        let delay = self.scenario.longest_delay();
        let mut calm = RecoveryPhase { since, settled: since + bound, removal, delay };
        self.world.watch.set_calm(calm);
        // Until then, probes that started during a fault may still fail.
        let probes_end_at = since + bounds::longest_probe(&self.scenario.config);
        let mut seconds = 0_u32;
        while !self.is_over() {
            let Some(what) = self.why_unsettled(probes_end_at) else { break };
            if self.world.now() - since > bound {
                let at = self.world.now();
                self.world.watch.report(Violation { check: "agreement", at, what });
                break;
            }
            self.join_isolated();
            if seconds.is_multiple_of(10) {
                self.world.note(&what);
                self.join_islands();
            }
            seconds += 1;
            self.advance_to(self.world.now() + SECOND);
        }
        let took = self.world.now() - since;
        calm.settled = self.world.now();
        self.world.watch.set_calm(calm);
        self.world.note("all views agree");
        self.wait_for_copies();
        self.stay_quiet();
        (took, bound)
    }

    /// Returns why the views do not agree, or may still change. `probes_end_at` is the time at
    /// which all probes from the phase with faults have ended.
    fn why_unsettled(&self, probes_end_at: Time) -> Option<String> {
        let is_returning = |process: &&Process| process.is_returning();
        if self.world.now() < probes_end_at {
            return Some("probes that began under a fault are still running".to_owned());
        }
        if let Some(process) = self.world.processes().iter().find(is_returning) {
            return Some(format!("n{} is still returning", process.id));
        }
        disagreement(&self.world)
    }

    /// Sends broadcasts from the first and the last member. All members must receive them, so this
    /// sends no more than fit the queues.
    fn broadcast_in_the_calm(&mut self) {
        let members = self.world.processes().iter().filter(|process| process.is_member());
        let members: Vec<ProcessId> = members.map(|process| process.id).collect();
        let (Some(&first), Some(&last)) = (members.first(), members.last()) else { return };
        let broadcasts = [(first, 0), (last, 600), (first, 600), (last, 0)];
        for (id, length) in broadcasts.into_iter().take(self.scenario.config.max_user_broadcasts) {
            self.chaos.broadcast(&mut self.world, id, length);
        }
    }

    /// Lets one member of each group that the others cannot find join the largest group, as an
    /// operator does.
    fn join_islands(&mut self) {
        let islands = islands(&self.world);
        let Some((mainland, others)) = islands.split_first() else { return };
        for island in others {
            self.world.join(island[0], mainland[0]);
        }
    }

    /// Crashes a member, and waits until the other members have removed it. Returns the time that
    /// this took, and its bound.
    fn crash_in_the_calm(&mut self) -> (Duration, Duration) {
        let bound = bounds::removal(&self.scenario.config, self.scenario.nodes);
        let members = self.world.processes().iter().filter(|process| process.is_member()).count();
        let victim = match members {
            0 | 1 => None,
            _ => self.chaos.random_member(&self.world, ProcessId::MAX),
        };
        let Some(victim) = victim.filter(|_| !self.is_over()) else {
            return (Duration::ZERO, bound);
        };
        let since = self.world.now();
        self.world.crash(victim);
        // The removal check ends this loop if it takes too long.
        while !self.is_over() && self.is_listed(victim) {
            self.advance_to(self.world.now() + SECOND);
        }
        let took = self.world.now() - since;
        // Other news, such as the end of a flapping mark, may still be on its way.
        while !self.is_over() {
            let Some(what) = disagreement(&self.world) else { break };
            self.world.note(&what);
            self.advance_to(self.world.now() + SECOND);
        }
        self.wait_for_copies();
        self.stay_quiet();
        (took, bound)
    }

    /// Crashes a process and starts it again at its address without a join. It must find its
    /// cluster.
    fn restart_in_the_calm(&mut self) {
        let members = self.world.processes().iter().filter(|process| process.is_member()).count();
        if members < 2 || self.is_over() {
            return;
        }
        let Some(id) = self.chaos.random_member(&self.world, ProcessId::MAX) else { return };
        self.world.watch.end_calm();
        self.world.crash(id);
        self.advance_to(self.world.now() + self.scenario.config.probe_interval / 2);
        let life = self.world.process(id).life + 1;
        self.world.set_config(id, self.scenario.config_of(id, life));
        self.world.restart(id, false);
        self.writers.iter_mut().for_each(|writers| writers.write_at(&mut self.world, id));
        let config = &self.scenario.config;
        let mut bound = bounds::reunion(config, members);
        if config.crash_detection && !self.scenario.has_digests() {
            // The process was declared dead. A member that misses the refutation gets it only by a
            // push/pull.
            bound += push_pull_interval(config.push_pull_interval, self.scenario.nodes) * 2;
        }
        let until = self.world.now() + bound;
        while !self.is_over() {
            let Some(what) = missing_link(&self.world, id) else { return self.wait_for_copies() };
            if self.world.now() >= until {
                let at = self.world.now();
                self.world.watch.report(Violation { check: "reunion", at, what });
            }
            self.advance_to(self.world.now() + SECOND);
        }
    }

    /// Sends broadcasts, and checks that the views still agree after a quiet time.
    fn stay_quiet(&mut self) {
        self.broadcast_in_the_calm();
        // If a mark changes, its announcement needs time to spread. Any other change is a violation
        // of the `quiet` check.
        let mut incarnations = None;
        while !self.is_over() && incarnations != Some(self.own_incarnations()) {
            incarnations = Some(self.own_incarnations());
            self.advance_to(self.world.now() + QUIET);
            if disagreement(&self.world).is_none() {
                return;
            }
        }
        self.check_agreement();
    }

    fn own_incarnations(&self) -> Vec<u32> {
        self.world.watch.actual().subjects().map(|(_, subject)| subject.incarnation).collect()
    }

    fn check_agreement(&mut self) {
        if self.is_over() {
            return;
        }
        if let Some(what) = disagreement(&self.world) {
            let at = self.world.now();
            self.world.watch.report(Violation { check: "agreement", at, what });
        }
    }

    /// Checks that all copies of member state become current within the bound. The views must
    /// agree.
    fn wait_for_copies(&mut self) {
        let until = self.world.now() + bounds::member_state(self.scenario);
        while self.writers.is_some() && !self.is_over() {
            let Some(what) = outdated_copy(&self.world) else { return };
            if self.world.now() >= until {
                let at = self.world.now();
                self.world.watch.report(Violation { check: "member state", at, what });
            }
            self.advance_to(self.world.now() + SECOND);
        }
    }

    fn outcome(mut self, calm: (Duration, Duration), removal: (Duration, Duration)) -> Outcome {
        let interrupted = self.stop.is_requested();
        for id in 0..self.world.processes().len() as ProcessId {
            let at = self.world.now();
            if let Err(what) = self.world.watch.final_view(self.world.process(id)) {
                self.world.watch.report(Violation { check: "sequence", at, what });
            }
        }
        Outcome {
            scenario: self.scenario.clone(),
            violation: self.world.watch.violation().cloned(),
            calm,
            removal,
            interrupted,
            false_deaths: self.world.watch.actual().false_deaths(),
            steps: self.world.steps(),
            took: self.world.now().since_start(),
            digest: self.world.trace().digest(),
            log: self.world.trace().log().to_owned(),
        }
    }
}

/// Returns why a restarted process and the other members do not list each other.
fn missing_link<W: Watch>(world: &World<W>, id: ProcessId) -> Option<String> {
    let lists = |process: &Process, other: &Process| {
        let member = process.machine().and_then(|machine| machine.member(other.name.as_str()));
        member.is_some_and(|member| member.state.is_live())
    };
    let restarted = world.process(id);
    let mut members = world.processes().iter().filter(|other| other.is_member() && other.id != id);
    let missed = members.find(|other| !lists(restarted, other) || !lists(other, restarted))?;
    Some(format!("n{id} was restarted, and it and n{} do not list each other", missed.id))
}
