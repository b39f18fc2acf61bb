//! Samples the node's counters and gauges for the metrics.

use std::time::{Duration, Instant};

use super::diagnosis::{Diagnosis, MachineHealth};
use super::{Driver, now};
use crate::metrics::sample::{Sample, StreamCounts};

/// Limits how often the health gauge is recomputed, because each check scans all members.
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Sampling {
    sampled_at: Option<Instant>,
    health_checked_at: Option<Instant>,
    is_unhealthy: bool,
}

impl Driver {
    pub(super) fn publish_metrics(&mut self) {
        let now = now();
        if !self.shared.context.meter.is_due(self.sampling.sampled_at, now) {
            return;
        }
        self.sampling.sampled_at = Some(now);
        self.check_health(now);

        let meter = &self.shared.context.meter;
        meter.publish(&Sample {
            is_unhealthy: self.sampling.is_unhealthy && !self.machine.has_left(),
            keyring: self.shared.keys.status().unwrap_or_default(),
            certificates: self.transport.certificate_status().unwrap_or_default(),
            ..self.sample(now)
        });
        meter.write_metrics_of(&*self.transport);
    }

    /// Writes the final counts and resets the gauges, which would otherwise keep alerts firing.
    pub(super) fn publish_last_metrics(&self, has_failed: bool) {
        let meter = &self.shared.context.meter;
        let last = Sample { is_unhealthy: has_failed, ..self.sample(now()) };
        meter.publish(&last);

        // The primary key gauge is only reset by a sample without keys, so the final key counts had
        // to go in a separate sample above. `has_left` and `is_unhealthy` stay, because they're
        // still true.
        meter.publish(&Sample {
            gauges: Default::default(),
            join_failure: None,
            keys: Vec::new(),
            commands: 0,
            messages: 0,
            events: 0,
            streams: StreamCounts { open: [0, 0], ..last.streams },
            ..last
        });
    }

    fn check_health(&mut self, now: Instant) {
        if self.sampling.health_checked_at.is_some_and(|at| now < at + HEALTH_INTERVAL) {
            return;
        }
        let others = self.shared.keys.max_hosts_with_other_keys();
        let diagnosis = Diagnosis { shared: &self.shared, transport: &*self.transport };
        let health = diagnosis.health(MachineHealth::of(&self.machine, others, now));
        self.sampling.is_unhealthy = !health.is_healthy();
        self.sampling.health_checked_at = Some(now);
    }

    /// Samples the values that both the periodic and the final update need.
    fn sample(&self, now: Instant) -> Sample<'_> {
        Sample {
            stats: self.machine.stats(),
            gauges: self.machine.gauges(now),
            has_left: self.machine.has_left(),
            is_unhealthy: false,
            join_failure: self.shared.hub.join_failure(),
            drops: self.shared.context.drops.snapshot(),
            messages_delayed: self.shared.reliable.delayed(),
            requests_abandoned: self.shared.handler.abandoned(),
            commands: self.commands.len(),
            messages: self.deliveries.queued(),
            events: self.shared.hub.waiting_events(),
            streams: self.shared.context.meter.stream_counts(),
            keys: self.shared.context.layers.sealing.key_counts(),
            keyring: Default::default(),
            certificates: Default::default(),
        }
    }
}
