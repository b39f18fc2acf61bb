//! Serves pulls of missed broadcasts from the [log](super::log).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::heads::is_served;
use super::log::{Entry, Gap, Log, MAX_AGE};
use super::pulls::MAX_PULL_BYTES;
use crate::error::ExchangeError;
use crate::membership::Membership;
use crate::node::Peer;
use crate::stats::DropReason;
use crate::wire::catch_up::{self, Head, Held, Pull, PulledEntry, PulledGap, PulledRun};

/// What a broadcast counts for in addition to its payload. It covers the client's queue entry, and
/// keeps a response well below the messages that the client's state machine can hold.
pub(super) const OVERHEAD_BYTES: usize = 512;
/// Keeps a response within [`catch_up::MAX_BODY_BYTES`]. The next pull gets the other runs.
const MAX_RUNS: usize = 2048;

impl Membership {
    /// Answers a request with [`topics::CATCH_UP`](crate::wire::topics::CATCH_UP).
    pub(crate) fn serve_catch_up(
        &mut self,
        peer: &Peer,
        body: &[u8],
        now: Instant,
    ) -> Result<Bytes, ExchangeError> {
        let refused =
            |text: &str| ExchangeError::Refused { peer: peer.clone(), message: text.into() };
        let pull: Pull<'_> = catch_up::decode(body).map_err(|error| {
            self.count_drop(error.reason());
            refused("the pull of broadcasts is malformed")
        })?;
        let is_impostor = peer.name.as_ref().is_some_and(|name| name.as_str() != pull.client);
        if is_impostor || self.members.get(pull.client).is_none() {
            self.count_drop(DropReason::NotAMember);
            return Err(refused("only members may pull broadcasts"));
        }

        self.settle_log(now);
        let log = &self.user.log;
        let held: BTreeMap<_, _> = pull.runs.iter().map(|held| (held.head.run, held)).collect();
        let wants_all = pull.flags & catch_up::SAMPLE != 0;
        let keys = if wants_all { Vec::from_iter(log.runs.keys()) } else { held.keys().collect() };
        let max_bytes = pull.max_bytes.clamp(1, MAX_PULL_BYTES as u64) as usize;

        let mut pulled = Vec::new();
        for (&key, run) in keys.into_iter().filter_map(|key| log.runs.get_key_value(key)) {
            let nothing = Held { head: Head { run: key, through: 0 }, ranges: Vec::new() };
            let held = held.get(&key).copied().unwrap_or(&nothing);
            if pulled.len() < MAX_RUNS && is_served(&self.members, run, now) {
                pulled.extend(supply(log, held, pull.max_age.min(MAX_AGE), max_bytes, now));
            }
        }

        // Fill the response with the oldest broadcasts, so that a later one has none from before.
        let mut bytes = 0;
        for (run, index) in oldest_first(&pulled) {
            let PulledRun { through, entries, .. } = &mut pulled[run];
            if bytes < max_bytes {
                bytes += entries[index].payload.len() + OVERHEAD_BYTES;
            } else if let Some(omitted) = entries.get(index) {
                *through = omitted.sequence - 1;
                entries.truncate(index);
            }
        }

        // Only count the last series of split broadcasts, or the pause would renew itself.
        let series = self.user.last_large + 1..=self.user.last_split;
        let limit = self.max_broadcast_bytes();
        let own = pulled.iter().filter(|run| run.epoch == self.user.epoch);
        let mut large = own.flat_map(|run| &run.entries).filter(|it| it.payload.len() > limit);
        if large.any(|entry| series.contains(&entry.sequence)) {
            self.user.split_pulled_at = Some(now);
        }
        Ok(catch_up::encode(&pulled).into())
    }
}

/// Returns the positions of all entries by age, but in the order of their numbers within each run.
pub(super) fn oldest_first(runs: &[PulledRun<'_>]) -> impl Iterator<Item = (usize, usize)> + use<> {
    let mut positions = Vec::new();
    for (run, part) in runs.iter().enumerate() {
        let mut age = Duration::MAX;
        for (index, entry) in part.entries.iter().enumerate() {
            age = age.min(entry.age);
            positions.push((Reverse(age), run, index));
        }
    }
    positions.sort_unstable();
    positions.into_iter().map(|(_, run, index)| (run, index))
}

/// Returns what the client lacks of one run, or `None` if it isn't behind. It only omits entries
/// after more than `max_bytes` of them, so the caller's limit then lowers `through`.
fn supply<'a>(
    log: &'a Log,
    Held { head: held, ranges }: &Held,
    max_age: Duration,
    max_bytes: usize,
    now: Instant,
) -> Option<PulledRun<'a>> {
    let run = log.runs.get(&held.run)?;
    let head = run.head();
    let first = held.through.checked_add(1).filter(|first| *first <= head)?;
    let age = |at| now.saturating_duration_since(at);

    let mut gap = run.gap.filter(|gap| gap.last >= first);
    let mut entries = Vec::new();
    for (sequence, entry) in log.entries(held.run, first..=head) {
        let range = ranges.get(ranges.partition_point(|range| range.last < sequence));
        let is_held = range.is_some_and(|range| range.first <= sequence);
        let Some(payload) = entry.payload.as_deref().filter(|_| !is_held) else { continue };

        if age(entry.sent_at) > max_age {
            gap = Some(Gap { last: sequence, since: entry.arrived_at }.and(gap));
        } else if entries.len() > max_bytes / OVERHEAD_BYTES + 1 {
            break;
        } else {
            let Entry { kind, sent_at, .. } = *entry;
            entries.push(PulledEntry { sequence, kind, age: age(sent_at), payload });
        }
    }

    let gap = gap.map(|gap| PulledGap { last: gap.last.min(head), age: age(gap.since) });
    Some(PulledRun { origin: &run.origin, epoch: run.epoch, head, through: head, gap, entries })
}
