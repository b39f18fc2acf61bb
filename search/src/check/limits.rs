//! The time limits of the promises. They follow from the settings, as the manual's times do.
//!
//! Each limit has a tight form for a calm cluster, or is long enough for any state of the cluster.
//! `round_trip` is the longest round trip of the period in question.

use std::time::Duration;

use memberlist::memory::STREAM_BUFFER_BYTES;
use memberlist::{Config, WireFormat, protocol};

use crate::scenario::{Ending, Settings};

const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
/// The number of probe intervals in which the round robin of some member reaches a given one,
/// except once in a million.
const ROUND_ROBIN_INTERVALS: u32 = 14;

pub(super) struct Limits {
    pub(super) protocol: protocol::Config,
    settings: Settings,
    seed_retry_interval: Duration,
}

impl Limits {
    pub(super) fn new(settings: &Settings) -> Self {
        let Config { protocol, seed_retry_interval, .. } = settings.config(0, "any");
        Self { protocol, settings: settings.clone(), seed_retry_interval }
    }

    fn suspicion_among(&self, members: usize) -> Duration {
        let protocol = &self.protocol;
        let scale = (members as f64).log10().max(1.0);
        (protocol.probe_interval * protocol.suspicion_mult).mul_f64(scale)
    }

    fn shortest_suspicion(&self) -> Duration {
        self.suspicion_among(self.settings.members.max(self.protocol.suspicion_min_members))
    }

    pub(super) fn longest_suspicion(&self) -> Duration {
        let unconfirmed =
            self.suspicion_among(self.settings.members) * self.protocol.suspicion_max_timeout_mult;
        unconfirmed.max(self.shortest_suspicion())
    }

    pub(super) fn longest_probe(&self) -> Duration {
        self.protocol.probe_interval * self.protocol.awareness_max_multiplier
    }

    /// Returns the time until a single stopped member is removed from a calm cluster.
    pub(super) fn calm_removal(&self, how: Ending) -> Duration {
        let detects_crashes = self.settings.shows_crashes && self.settings.is_native();
        let probes = if self.settings.is_native() { 10 } else { 2 * ROUND_ROBIN_INTERVALS };
        match how {
            Ending::Leave => 2 * SECOND,
            Ending::Crash if detects_crashes => self.protocol.crash_window + 2 * SECOND,
            _ => self.shortest_suspicion() + self.protocol.probe_interval * probes,
        }
    }

    /// Returns the time until a stopped member is removed by a node that may be degraded, and may
    /// get no confirmations.
    pub(super) fn removal(&self, round_trip: Duration) -> Duration {
        // Without the ring, a node probes one member at a time, and finds the last one after two
        // rounds.
        let probes =
            if self.settings.is_native() { 4 } else { 2 * self.settings.members as u32 + 2 };
        self.longest_probe() * probes + self.longest_suspicion() + round_trip * 10
    }

    /// Returns the additional time that the last survivor takes.
    pub(super) fn isolation(&self) -> Duration {
        self.protocol.isolation_timeout + self.longest_probe() * self.settings.members as u32
    }

    /// Returns the time until a node lists a member that one of its members lists.
    pub(super) fn spread(&self, round_trip: Duration) -> Duration {
        // Without view digests, only a push/pull delivers a missed update.
        let push_pulls = if self.settings.is_native() { 0 } else { 6 };
        self.protocol.reconnect_interval * 2
            + self.protocol.push_pull_interval * push_pulls
            + round_trip * 20
    }

    /// Returns the time until all members of a calm cluster list a member that one of them has
    /// admitted.
    pub(super) fn calm_spread(&self) -> Duration {
        self.protocol.gossip_interval * 10 + 2 * SECOND
    }

    /// Returns the time until nodes with a common seed list each other: a retry or a seed check,
    /// and the spread.
    pub(super) fn merge(&self, round_trip: Duration) -> Duration {
        self.seed_retry_interval + self.protocol.stream_timeout + self.spread(round_trip)
    }

    /// Returns the time until a node has the current map of a listed member. All maps together have
    /// `bytes`.
    pub(super) fn map(&self, bytes: usize, round_trip: Duration) -> Duration {
        // In a mixed cluster, a node may have to probe the member twice to get its run id.
        let probes = if self.protocol.wire_format == WireFormat::Mixed {
            4 * self.settings.members
        } else {
            2
        };
        let longest_backoff = self.protocol.gossip_interval * 32;
        self.protocol.stream_timeout
            + longest_backoff
            + self.longest_probe() * 2
            + self.protocol.probe_interval * probes as u32
            + transfer(bytes, round_trip) * 2
    }
}

/// Returns the time for a dial and an exchange of this size. A stream carries one buffer in each
/// round trip.
pub(super) fn transfer(bytes: usize, round_trip: Duration) -> Duration {
    // Timers fire on whole milliseconds.
    (round_trip + Duration::from_millis(2)) * (5 + bytes / STREAM_BUFFER_BYTES) as u32
}
