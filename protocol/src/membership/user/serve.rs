//! Serves pulls of missed broadcasts from the [log](super::log).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::catch_up::MAX_PULL_BYTES;
use super::heads::is_running;
use super::log::{Gap, Log, MAX_AGE, Run};
use crate::error::ExchangeError;
use crate::membership::Membership;
use crate::node::Peer;
use crate::stats::DropReason;
use crate::wire::catch_up::{Held, Pull, Pulled, PulledEntry, PulledGap, PulledRun, RunKey};

/// What a broadcast counts for in addition to its payload. It covers the client's queue entry, and
/// keeps a response well below the messages that the client's state machine can hold.
const OVERHEAD_BYTES: usize = 512;

/// The limits of one response.
struct Limits {
    max_age: Duration,
    /// The last broadcast may exceed this.
    bytes_left: usize,
    now: Instant,
}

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
        let pull = Pull::decode(body).map_err(|error| {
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
        let runs: Vec<_> = if pull.wants_all {
            log.runs().iter().collect()
        } else {
            held.keys().filter_map(|key| log.runs().get_key_value(key)).collect()
        };
        let mut limits = Limits {
            max_age: pull.max_age.min(MAX_AGE),
            bytes_left: pull.max_bytes.clamp(1, MAX_PULL_BYTES as u64) as usize,
            now,
        };

        let mut pulled = Pulled { runs: Vec::new() };
        for (&key, run) in runs {
            if now < run.news_at + MAX_AGE || is_running(&self.members, run) {
                pulled.runs.extend(supply(log, (key, run), held.get(&key).copied(), &mut limits));
            }
        }
        Ok(pulled.encode().into())
    }
}

/// Returns what the client lacks of one run, or `None` if it isn't behind.
fn supply<'a>(
    log: &'a Log,
    (key, run): (RunKey, &'a Run),
    held: Option<&Held>,
    limits: &mut Limits,
) -> Option<PulledRun<'a>> {
    let head = run.head();
    let first = held.map_or(0, |held| held.head.through).checked_add(1).filter(|it| *it <= head)?;
    let ranges = held.map_or(&[][..], |held| &held.ranges);
    let age = |at| limits.now.saturating_duration_since(at);

    let mut through = head;
    let mut gap = run.gap.filter(|gap| gap.last >= first);
    let mut entries = Vec::new();
    for (sequence, entry) in log.entries(key, first..=head) {
        let range = ranges.get(ranges.partition_point(|range| range.last < sequence));
        let is_held = range.is_some_and(|range| range.first <= sequence);
        let Some(payload) = entry.payload.as_deref().filter(|_| !is_held) else { continue };

        if age(entry.sent_at) > limits.max_age {
            gap = Some(Gap { last: sequence, since: entry.arrived_at }.and(gap));
        } else if limits.bytes_left == 0 {
            through = sequence - 1;
            break;
        } else {
            limits.bytes_left = limits.bytes_left.saturating_sub(payload.len() + OVERHEAD_BYTES);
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
