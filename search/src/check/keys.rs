//! The promises about keys.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use memberlist::security::Fingerprint;
use memberlist::{KeyReport, KeysError, NodeId};

use super::limits::MINUTE;
use super::sample::Sample;
use super::{Promise, World, report};
use crate::scenario::{KeyCommand, Reach};
use crate::world::Process;

/// The number of stream timeouts that a command may take. Each of its rounds can wait for a silent
/// member.
const COMMAND_TIMEOUTS: u32 = 20;

pub(crate) struct Command {
    by: Rc<Process>,
    kind: KeyCommand,
    key: Fingerprint,
    /// The keys of the process when the command began.
    held: Vec<Fingerprint>,
    /// Whether the command may lock members out: it is forced, gives them up, its process is not
    /// established, or it tells a lone process to refuse a key that it has yet to get.
    may_lock_out: bool,
    began: Duration,
    began_in_whole_cluster: bool,
    ended: Option<Duration>,
}

impl Command {
    pub(crate) fn new(
        world: &World,
        by: &Rc<Process>,
        kind: KeyCommand,
        key: Fingerprint,
        is_forced: bool,
    ) -> Self {
        let held = by.node().and_then(|node| Some(node.keys()?.local())).unwrap_or_default();
        let held: Vec<_> = held.iter().map(|held| held.fingerprint).collect();
        let is_risky = is_forced || kind == KeyCommand::GiveUp || !by.is_established.get();
        let is_alone = by.node().is_some_and(|node| node.member_count() == 1);
        let bans_missed_key = kind == KeyCommand::Remove && is_alone && !held.contains(&key);
        Self {
            held,
            by: Rc::clone(by),
            kind,
            key,
            may_lock_out: kind != KeyCommand::Install && (is_risky || bans_missed_key),
            began: world.now(),
            began_in_whole_cluster: world.checks.history.borrow().is_whole,
            ended: None,
        }
    }
}

/// All key commands of a run, and their effects.
#[derive(Default)]
pub(crate) struct Commands {
    commands: RefCell<Vec<Command>>,
    /// The keys that any node has had.
    seen: RefCell<BTreeSet<Fingerprint>>,
    /// The keys that a command has removed from all live members, each with the process that ran
    /// the command.
    removed: RefCell<BTreeMap<Fingerprint, Rc<Process>>>,
    /// For each process by its id, the keys that it had when it gave up members.
    exposed: RefCell<BTreeMap<usize, BTreeSet<Fingerprint>>>,
}

impl Commands {
    /// Returns the number of the command.
    pub(crate) fn begin(&self, command: Command) -> usize {
        if !matches!(command.kind, KeyCommand::Remove | KeyCommand::RemoveHeld) {
            self.removed.borrow_mut().remove(&command.key);
        }
        let mut commands = self.commands.borrow_mut();
        commands.push(command);
        commands.len() - 1
    }

    /// `result` is `None` if the command's process was killed.
    pub(crate) fn end(
        &self,
        world: &World,
        number: usize,
        result: Option<Result<KeyReport, KeysError>>,
    ) {
        self.commands.borrow_mut()[number].ended = Some(world.now());
        let commands = self.commands.borrow();
        let command = &commands[number];
        let overlaps = |other: &&Command| other.ended.is_none_or(|at| at >= command.began);
        let was_alone = commands.iter().filter(overlaps).count() == 1;
        match result.filter(|_| was_alone) {
            Some(Ok(report)) if report.is_complete() => self.note_removal(world, command),
            Some(Err(error))
                if matches!(command.kind, KeyCommand::RotateTo | KeyCommand::Rotate) =>
            {
                check_failure(world, command, &error)
            }
            _ => {}
        }
    }

    pub(crate) fn note_exposed(&self, by: &Process, keys: &[Fingerprint]) {
        self.exposed.borrow_mut().entry(by.id).or_default().extend(keys);
    }

    pub(crate) fn exposed_at(&self, process: &Process) -> BTreeSet<Fingerprint> {
        self.exposed.borrow().get(&process.id).cloned().unwrap_or_default()
    }

    pub(super) fn check_all_ended(&self, world: &World) {
        for Command { by, kind, began, .. } in
            self.commands.borrow().iter().filter(|it| it.ended.is_none())
        {
            let detail = format!("{kind:?} of {by} has never ended");
            report(world, Promise::KeyCommandEnds, *began, &detail);
        }
    }

    fn note_removal(&self, world: &World, command: &Command) {
        let settings = &world.scenario.settings;
        let join_keys = command.by.node().and_then(|node| Some(node.keys()?.join_keys()));
        let is_removed = |key: &&Fingerprint| match command.kind {
            _ if join_keys.iter().flatten().any(|join_key| join_key == *key) => false,
            KeyCommand::Remove | KeyCommand::RemoveHeld => **key == command.key,
            // A member that is cut off may have a key that the rotation has never seen.
            KeyCommand::RotateTo if settings.generates_keys => command.held.contains(key),
            KeyCommand::RotateTo => **key != command.key,
            _ => false,
        };
        let seen = self.seen.borrow();
        let removed = seen.iter().filter(is_removed).map(|key| (*key, Rc::clone(&command.by)));
        self.removed.borrow_mut().extend(removed);
    }
}

/// On a network without faults, a rotation must succeed while members join and leave. Only failed
/// members may block it.
fn check_failure(world: &World, command: &Command, error: &KeysError) {
    let running = world.running();
    let is_running = |name: &NodeId| running.iter().any(|it| it.name == name.as_str());
    let is_blocked = match error {
        // No host fails on an ordinary day.
        KeysError::WouldLockOut { report, .. } if !world.scenario.settings.is_daily => {
            !report.failed.iter().any(is_running)
        }
        _ => false,
    };
    let since = command.began.saturating_sub(MINUTE);
    let is_undisturbed = (command.began_in_whole_cluster || world.scenario.settings.is_daily)
        && command.by.is_running()
        && !world.scenario.has_faults(&(since..=world.now()))
        && world.stopped_since(since).iter().all(|it| it.has_left())
        && !running.iter().any(|it| world.has_twin(it, since));
    // The command may meet a step of the schedule, or the end of a grace period.
    let has_met_step =
        *error == KeysError::Unsettled && world.checks.steps.may_have_run_since(command.began);
    // All running processes have started from copies of a keyring that has missed a rotation.
    let is_locked_out =
        matches!(error, KeysError::StaleKeyring { .. }) && !command.by.is_established.get();
    let is_excused = is_blocked || has_met_step || is_locked_out;
    if is_undisturbed && !is_excused {
        let by = &*command.by;
        let detail = format!("the rotation of {by} failed: {error}");
        report(world, Promise::RotationSucceeds, command.began, &detail);
    }
}

/// A rotation that has begun after `give_up` must end with a key that the given-up members never
/// had.
pub(crate) fn check_new_key(
    world: &World,
    by: &Process,
    new: Fingerprint,
    exposed: &BTreeSet<Fingerprint>,
) {
    if exposed.contains(&new) {
        let detail = format!("the rotation of {by} has ended with key {new}");
        report(world, Promise::GivenUpLacksNewKey, world.now(), &detail);
    }
}

pub(super) fn check(sample: &Sample<'_>) {
    if !sample.world.scenario.settings.has_keys {
        return;
    }
    let Commands { commands, seen, removed, .. } = &sample.world.checks.keys;
    seen.borrow_mut().extend(sample.views.iter().flat_map(|view| &view.keys));
    establish(sample);
    // No command locks out a host with the join key.
    let has_join_key = sample.world.scenario.settings.has_join_key;
    if has_join_key || !commands.borrow().iter().any(|command| command.may_lock_out) {
        check_lockouts(sample);
    }
    for (key, remover) in removed.borrow().iter() {
        check_removed(sample, key, remover);
    }
    for command in commands.borrow().iter().filter(|it| it.ended.is_none()) {
        check_open(sample, command);
    }
}

fn check_open(sample: &Sample<'_>, Command { by, kind, began, .. }: &Command) {
    if !sample.world.scenario.is_paused(by.slot, &(*began..=sample.now)) {
        let round = sample.limits.protocol.stream_timeout + sample.round_trip(*began);
        let limit = |_| round * COMMAND_TIMEOUTS + MINUTE;
        let detail = || format!("{kind:?} of {by} has not ended");
        sample.report_after(Promise::KeyCommandEnds, (by, by), limit, detail);
    }
}

/// Marks the processes that all others list as established.
///
/// A process becomes established only in the presence of an established one, or while the cluster
/// forms. Otherwise its cluster may have no record of the failed members.
fn establish(sample: &Sample<'_>) {
    let is_established = |process: &Process| process.is_established.get();
    let is_forming = !sample.processes.iter().any(|it| is_established(it))
        && sample.views.len() >= sample.world.scenario.settings.members;
    if !is_forming && !sample.views.iter().any(|view| is_established(&view.process)) {
        return;
    }
    for view in sample.views.iter().filter(|it| !it.has_twin && !is_established(&it.process)) {
        let is_listed_by_all = sample.views.iter().all(|it| it.lists(view) && view.lists(it));
        view.process.is_established.set(is_listed_by_all);
    }
}

/// A member that has missed a step must get the new key when it returns.
fn check_lockouts(sample: &Sample<'_>) {
    for (one, other) in sample.pairs().filter(|(one, other)| !one.shares_keys(other)) {
        let pair = (&*one.process, &*other.process);
        let can_return = sample.world.is_seed(pair.1) && sample.link(one, other) >= Reach::Full;
        let are_established = pair.0.is_established.get() && pair.1.is_established.get();
        if can_return && (are_established || sample.world.scenario.settings.has_join_key) {
            let limit = |since| sample.limits.merge(sample.round_trip(since)) + MINUTE;
            let detail = || {
                format!(
                    "{} has the keys {:?}, and {} has {:?}",
                    pair.0, one.keys, pair.1, other.keys
                )
            };
            sample.report_after(Promise::NoLockout, pair, limit, detail);
        }
    }
}

fn check_removed(sample: &Sample<'_>, key: &Fingerprint, remover: &Process) {
    let Some(remover) = sample.view_of(remover) else { return };
    for holder in sample.views.iter().filter(|view| view.keys.contains(key) && !view.has_twin) {
        if remover.lists(holder) && sample.reach(remover, holder) >= Reach::Full {
            let pair = (&*remover.process, &*holder.process);
            let detail = || format!("{} has key {key}, which {} has removed", pair.1, pair.0);
            sample.report_after(Promise::RemovedKeyStaysAway, pair, |_| MINUTE, detail);
        }
    }
}
