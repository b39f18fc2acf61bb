//! The promises about member state.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::broadcasts::DELIVERY_TIME;
use super::limits::{MINUTE, transfer};
use super::sample::{Pair, Sample, View};
use super::{Parties, Promise, World, health, report};
use crate::scenario::{Reach, SMALL_BYTES};
use crate::world::{Node, Process};

/// The key under which each process publishes its id. It shows whose map a copy is, in any wire
/// format.
pub(crate) const PROCESS_KEY: &str = "process";
const SMALL_CHANGE_LIMIT: Duration = Duration::from_secs(1);
/// The size of a map that fits a packet with all settings.
const PACKET_BYTES: usize = 1200;

#[derive(Default)]
pub(super) struct Lags {
    /// For each outdated copy: the version that it lacks, and since when.
    copies: RefCell<BTreeMap<Pair, (u64, Duration)>>,
    /// For each process: when its map last exceeded a packet.
    large_at: RefCell<BTreeMap<usize, Duration>>,
}

/// Returns the version of the owner's map at this node. It is 0 for no map, or the map of an
/// earlier process.
fn version_at(node: &Node, owner: &Process) -> u64 {
    let copy = node.member_state(&owner.name);
    let is_owners = copy.get_str(PROCESS_KEY).and_then(|id| id.parse().ok()) == Some(owner.id);
    if is_owners { copy.version() } else { 0 }
}

pub(super) fn check(sample: &Sample<'_>) {
    let Lags { copies: lags, large_at } = &sample.world.checks.state;
    let earlier = lags.take();
    for owner in sample.views.iter().filter(|view| !view.has_twin) {
        let current = version_at(&owner.node, &owner.process);
        if owner.node.member_state(&owner.process.name).size() > PACKET_BYTES {
            large_at.borrow_mut().insert(owner.process.id, sample.now);
        }
        for reader in sample.views.iter().filter(|view| !view.has_twin && view.lists(owner)) {
            let version = version_at(&reader.node, &owner.process);
            if version >= current {
                continue;
            }
            let pair = (reader.process.id, owner.process.id);
            let lag = earlier.get(&pair).copied().filter(|(lacked, _)| version < *lacked);
            let (lacked, since) = lag.unwrap_or((current, sample.now));
            lags.borrow_mut().insert(pair, (lacked, since));
            if since < sample.now {
                check_lag(sample, reader, owner, lacked, since);
            }
        }
    }
}

fn check_lag(sample: &Sample<'_>, reader: &View, owner: &View, lacked: u64, since: Duration) {
    let pair = (&*reader.process, &*owner.process);
    let detail = || format!("{} lacks version {lacked} of the map of {}", pair.0, pair.1);
    let breach = |promise| report(sample.world, promise, since, &detail());
    let (age, round_trip) = (sample.now - since, sample.round_trip(since));
    if age > SMALL_CHANGE_LIMIT
        && small_change_limit(sample, pair, since).is_some_and(|it| age > it)
    {
        breach(Promise::SmallChangeIsFast);
    }
    if sample.world.scenario.settings.is_daily && age > DELIVERY_TIME {
        breach(Promise::ListedGetsState);
    }
    let bytes =
        sample.views.iter().map(|view| view.node.member_state(view.node.name()).size()).sum();
    let windows = sample.smallest_windows(bytes, &(since..=sample.now));
    let limit = sample.limits.map(bytes, round_trip) + round_trip * windows;
    if age > limit && can_travel(sample, reader, owner, sample.now - limit) {
        breach(Promise::MemberStatesAgree);
    }
    health::note_wrong_view(sample, reader, pair.1, |_| limit, detail);
}

/// Returns whether the owner's map has had a way to the reader. A map that exceeds a packet needs
/// streams.
fn can_travel(sample: &Sample<'_>, reader: &View, owner: &View, since: Duration) -> bool {
    let (from, to) = (&*owner.process, &*reader.process);
    let running = sample.views.iter().map(|view| view.process.slot).collect();
    let large_at = sample.world.checks.state.large_at.borrow();
    let fits_packet = large_at.get(&from.id).is_none_or(|at| *at < since);
    let period = since..=sample.now;
    sample.members_since(to, from, since) >= Reach::Half
        && (fits_packet
            || sample.world.scenario.has_stream_path(from.slot, to.slot, running, &period))
}

/// Returns the limit for a small change between two members whose link has no fault, or `None` for
/// any other change.
fn small_change_limit(
    sample: &Sample<'_>,
    (reader, owner): Parties<'_>,
    since: Duration,
) -> Option<Duration> {
    let applies = sample.world.scenario.settings.is_native()
        && owner.last_heavy_write.get().is_none_or(|at| at + MINUTE < since)
        && sample.members_since(reader, owner, since.saturating_sub(MINUTE / 4)) == Reach::Perfect;
    let is_calm = sample.is_calm(since, 0)
        && sample.world.stopped_since(since.saturating_sub(MINUTE)).is_empty();
    // Gossip can miss the reader if other members have failed. A ping then shows the difference.
    let recovery = if is_calm { Duration::ZERO } else { sample.limits.longest_probe() };
    applies.then(|| SMALL_CHANGE_LIMIT + recovery + transfer(SMALL_BYTES, sample.round_trip(since)))
}

/// Returns the versions of the maps that all running seeds of a new process have.
pub(crate) fn common_member_states(world: &World, new: &Process) -> Vec<(Rc<Process>, u64)> {
    let mut others = world.running();
    others.retain(|process| process.id != new.id);
    let seeds: Vec<Node> =
        others.iter().filter(|it| world.is_seed(it)).filter_map(|it| it.node()).collect();
    let common = |owner: Rc<Process>| {
        let version = seeds.iter().map(|seed| version_at(seed, &owner)).min()?;
        Some((owner, version))
    };
    others.into_iter().filter_map(common).collect()
}

/// A node that has settled on a network without faults must have the maps that its seeds had at its
/// start.
pub(crate) fn check_settled(
    world: &World,
    new: &Process,
    common_member_states: &[(Rc<Process>, u64)],
) {
    let Some(node) = new.node() else { return };
    let since = new.started;
    let is_undisturbed = !world.scenario.has_faults(&(since..=world.now()))
        && world.stopped_since(since).is_empty()
        && !world.has_twin(new, Duration::ZERO);
    if !is_undisturbed || !world.scenario.settings.is_native() {
        return;
    }
    let lists = |node: &Node, other: &Process| node.members().iter().any(|it| other.matches(it));
    for (owner, version) in common_member_states {
        // A seed that has rejected the node belongs to another cluster for now.
        let is_member = lists(&node, owner) && owner.node().is_some_and(|it| lists(&it, new));
        if is_member
            && !world.has_twin(owner, Duration::ZERO)
            && version_at(&node, owner) < *version
        {
            let detail =
                format!("{new} has settled without version {version} of the map of {owner}");
            report(world, Promise::SettledHasMemberStates, since, &detail);
        }
    }
}
