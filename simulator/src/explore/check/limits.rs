//! Queues, timers, relays and tombstones stay within their limits.

use memberlist_protocol::{Config, Membership, Pending};

use super::{Check, CheckContext, Verdict};
use crate::process::Process;

/// The checks that a node makes for others at the same time.
const MAX_DIALS: usize = 64;
/// The probes of one round: 8 alive members, 8 suspects, 8 repetitions, the round robin, and one
/// preferred member.
const MAX_PROBES: usize = 26;
/// The pings with which an isolated node searches for members in each probe interval.
const SEARCH_PINGS: usize = 3;
/// The probe intervals for which these pings and contact checks wait.
const CONTACT_INTERVALS: usize = 3;

pub(crate) struct Limits;

impl Check for Limits {
    fn name(&self) -> &'static str {
        "limits"
    }

    fn stepped(&mut self, context: &CheckContext<'_>, process: &Process) -> Verdict {
        let Some(machine) = process.machine() else { return Ok(()) };
        let mut held = Held::by(machine);
        // The simulator fires no ping timer of a blocked process, until the process has resumed.
        if process.is_stuck() || process.running_since == context.at {
            let pings = std::mem::take(&mut held.pending.pings);
            held.pending.timers = held.pending.timers.saturating_sub(2 * pings);
        }
        let over = held.over(process.config(), context.actual.names());
        over.map_or(Ok(()), |what| Err(format!("n{} has {what}", process.id)))
    }
}

/// The resources that a state machine uses.
struct Held {
    pending: Pending,
    user_broadcasts: usize,
    tombstones: usize,
}

impl Held {
    fn by(machine: &Membership) -> Self {
        let (_, user_broadcasts) = machine.queued_broadcasts();
        let tombstones = machine.tombstones().count();
        Self { pending: machine.pending(), user_broadcasts, tombstones }
    }

    /// Returns the first resource above its limit, for these settings and this number of names.
    fn over(&self, config: &Config, names: usize) -> Option<String> {
        let pending = &self.pending;
        // In addition to relays: one ping for a reaped or suspected name, and one for each
        // reconnect tick. Each lasts for a probe timeout.
        let ticks = match config.reconnect_interval.as_nanos() {
            0 => 0,
            interval => config.probe_timeout.as_nanos().div_ceil(interval) as usize,
        };
        let checks =
            config.probe_interval.as_nanos().div_ceil(config.probe_timeout.as_nanos().max(1))
                as usize;
        let contact_pings = (SEARCH_PINGS + checks) * CONTACT_INTERVALS;
        let crash_checks = if config.crash_detection { names + MAX_DIALS } else { 0 };
        let limits = [
            ("relays", pending.relays, config.max_relays),
            (
                "pings",
                pending.pings,
                config.max_relays + names + ticks + contact_pings + crash_checks,
            ),
            // Eleven fixed timers, two for each probe, one for each suspicion, two for each ping,
            // one for each deferred join, and three for each check of a crash.
            (
                "timers",
                pending.timers,
                11 + names
                    + 2 * (MAX_PROBES + pending.pings)
                    + pending.deferred_joins
                    + 3 * crash_checks,
            ),
            ("user broadcasts", self.user_broadcasts, config.max_user_broadcasts),
            ("tombstones", self.tombstones, config.max_tombstones),
            ("merges", pending.merges, config.max_push_pulls + pending.exchanges + 1),
            // All packets are sent before the state machine gets its next input.
            ("packets", pending.packets, 0),
        ];
        let (what, is, limit) = limits.into_iter().find(|(_, is, limit)| is > limit)?;
        Some(format!("{is} {what}; the limit is {limit}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_above_each_limit_is_reported() {
        let mut config = Config::lan();
        config.crash_detection = false;
        (config.max_relays, config.max_user_broadcasts) = (3, 4);
        (config.max_tombstones, config.max_push_pulls) = (5, 6);
        let full = || {
            let mut pending = Pending::default();
            (pending.relays, pending.pings, pending.timers) =
                (3, 3 + 10 + 1 + 15, 11 + 10 + 52 + 58);
            (pending.exchanges, pending.merges) = (2, 9);
            Held { pending, user_broadcasts: 4, tombstones: 5 }
        };
        assert_eq!(full().over(&config, 10), None);
        type Add = fn(&mut Held);
        let more: [(&str, Add); 7] = [
            ("4 relays; the limit is 3", |held| held.pending.relays += 1),
            // Each ping has two timers.
            ("30 pings; the limit is 29", |held| held.pending.pings += 1),
            ("132 timers; the limit is 131", |held| held.pending.timers += 1),
            ("5 user broadcasts; the limit is 4", |held| held.user_broadcasts += 1),
            ("6 tombstones; the limit is 5", |held| held.tombstones += 1),
            ("10 merges; the limit is 9", |held| held.pending.merges += 1),
            ("1 packets; the limit is 0", |held| held.pending.packets += 1),
        ];
        for (expected, add) in more {
            let mut held = full();
            add(&mut held);
            let what = held.over(&config, 10).unwrap_or_default();
            assert!(what.starts_with(expected), "{what}");
        }
    }
}
