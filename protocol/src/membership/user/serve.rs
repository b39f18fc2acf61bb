//! Serves pulls of missed broadcasts from the [log](super::log).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::heads::is_running;
use super::log::{Gap, Log, MAX_AGE};
use super::pulls::MAX_PULL_BYTES;
use crate::error::ExchangeError;
use crate::membership::Membership;
use crate::node::Peer;
use crate::stats::DropReason;
use crate::wire::catch_up::{self, Head, Held, Pull, PulledEntry, PulledGap, PulledRun};

/// What a broadcast counts for in addition to its payload. It covers the client's queue entry, and
/// keeps a response well below the messages that the client's state machine can hold.
const OVERHEAD_BYTES: usize = 512;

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
        let mut bytes_left = pull.max_bytes.clamp(1, MAX_PULL_BYTES as u64) as usize;

        let mut pulled = Vec::new();
        for (&key, run) in keys.into_iter().filter_map(|key| log.runs.get_key_value(key)) {
            let nothing = Held { head: Head { run: key, through: 0 }, ranges: Vec::new() };
            let held = held.get(&key).copied().unwrap_or(&nothing);
            if now < run.news_at + MAX_AGE || is_running(&self.members, run) {
                pulled.extend(supply(log, held, pull.max_age.min(MAX_AGE), &mut bytes_left, now));
            }
        }
        Ok(catch_up::encode(&pulled).into())
    }
}

/// Returns what the client lacks of one run, or `None` if it isn't behind. The last broadcast may
/// exceed `bytes_left`.
fn supply<'a>(
    log: &'a Log,
    Held { head: held, ranges }: &Held,
    max_age: Duration,
    bytes_left: &mut usize,
    now: Instant,
) -> Option<PulledRun<'a>> {
    let run = log.runs.get(&held.run)?;
    let head = run.head();
    let first = held.through.checked_add(1).filter(|first| *first <= head)?;
    let age = |at| now.saturating_duration_since(at);

    let mut through = head;
    let mut gap = run.gap.filter(|gap| gap.last >= first);
    let mut entries = Vec::new();
    for (sequence, entry) in log.entries(held.run, first..=head) {
        let range = ranges.get(ranges.partition_point(|range| range.last < sequence));
        let is_held = range.is_some_and(|range| range.first <= sequence);
        let Some(payload) = entry.payload.as_deref().filter(|_| !is_held) else { continue };

        if age(entry.sent_at) > max_age {
            gap = Some(Gap { last: sequence, since: entry.arrived_at }.and(gap));
        } else if *bytes_left == 0 {
            through = sequence - 1;
            break;
        } else {
            *bytes_left = bytes_left.saturating_sub(payload.len() + OVERHEAD_BYTES);
            entries.push(PulledEntry {
                sequence,
                kind: entry.kind,
                age: age(entry.sent_at),
                payload,
            });
        }
    }

    let gap = gap.map(|gap| PulledGap { last: gap.last.min(head), age: age(gap.since) });
    Some(PulledRun { origin: &run.origin, epoch: run.epoch, head, through, gap, entries })
}
