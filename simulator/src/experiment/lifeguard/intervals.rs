//! The interval experiment: false positives and load while some members are slow.
//!
//! A false positive arises like this. A member blocks while its ping waits to be sent. When it
//! continues, the ping goes out, but the probe's time is already over, so the member suspects its
//! healthy target. If it blocks again before the refutation arrives, the suspicion expires, and the
//! member declares the target dead, so false positives need anomalies that outlast a suspicion,
//! with short healthy intervals between them.
//!
//! With a service time, a short healthy interval ends while refutations still wait, so short
//! anomalies cause false positives too. The limits of `--check` apply to runs without a service
//! time.

use std::time::Duration;

use memberlist_protocol::{Event, NodeState};
use rand::seq::SliceRandom;
use serde::Serialize;

use super::{MEMBERS, Tuning, Variant};
use crate::experiment::lan_link;
use crate::explore::actual_state::process_of;
use crate::network::{Network, ProcessId};
use crate::parallel::Stop;
use crate::process::{Pause, Process};
use crate::time::Time;
use crate::world::{Watch, World};

/// The duration of a run.
const RUN: Duration = Duration::from_secs(120);

/// The results of one combination.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Intervals {
    /// The parts of Lifeguard that were switched on.
    pub variant: Variant,
    /// The number of members with anomalies (C).
    pub concurrent: usize,
    /// The length of an anomaly in milliseconds (D).
    pub duration_ms: u64,
    /// The healthy time between two anomalies in milliseconds (I).
    pub interval_ms: u64,
    /// Deaths of members without anomalies, in any member's view (FP).
    pub false_positives: u64,
    /// The part of these deaths that is in views of members without anomalies (FP-).
    pub false_positives_at_healthy: u64,
    /// The number of packets sent.
    pub packets: u64,
    /// The bytes of these packets.
    pub bytes: u64,
}

/// Counts deaths of members without anomalies.
struct FalseDeaths {
    anomalous: Vec<bool>,
    everywhere: u64,
    at_healthy: u64,
}

impl Watch for FalseDeaths {
    fn happened(&mut self, _: Time, process: &Process, event: &Event) {
        let Event::Gone(member) = event else { return };
        let Some(about) = process_of(member.id()) else { return };
        if member.state == NodeState::Dead && !self.anomalous[about as usize] {
            self.everywhere += 1;
            self.at_healthy += u64::from(!self.anomalous[process.id as usize]);
        }
    }
}

/// Adds a run to the results of its combination.
pub(super) fn add(all: &mut Vec<Intervals>, one: Intervals) {
    let same = |row: &&mut Intervals| {
        (row.variant, row.concurrent, row.duration_ms, row.interval_ms)
            == (one.variant, one.concurrent, one.duration_ms, one.interval_ms)
    };
    match all.iter_mut().rev().find(same) {
        Some(row) => {
            row.false_positives += one.false_positives;
            row.false_positives_at_healthy += one.false_positives_at_healthy;
            row.packets += one.packets;
            row.bytes += one.bytes;
        }
        None => all.push(one),
    }
}

/// The anomalies of a run.
#[derive(Clone, Copy)]
pub(super) struct Anomaly {
    pub(super) members: usize,
    pub(super) length: Duration,
    pub(super) interval: Duration,
    pub(super) service_time: Duration,
}

/// Runs the experiment once. Returns `None` if it was stopped.
pub(super) fn run(
    tuning: Tuning,
    variant: Variant,
    anomaly: Anomaly,
    seed: u64,
    stop: &Stop,
) -> Option<Intervals> {
    let deaths = FalseDeaths { anomalous: vec![false; MEMBERS], everywhere: 0, at_healthy: 0 };
    let mut world = World::new(seed, Network::new(lan_link(0.0)), deaths);
    world.set_stop(stop.clone());
    world.add_cluster(MEMBERS, &tuning.config(variant));
    let mut ids: Vec<ProcessId> = (0..MEMBERS as ProcessId).collect();
    ids.shuffle(world.rng());
    ids.truncate(anomaly.members);
    for &id in &ids {
        world.set_service_time(id, anomaly.service_time);
        world.watch.anomalous[id as usize] = true;
    }
    let end = Time::ZERO + RUN;
    while world.now() < end && !stop.is_requested() {
        for &id in ids.iter() {
            world.pause(id, Pause::Blocked);
        }
        world.run_until((world.now() + anomaly.length).min(end));
        for &id in ids.iter() {
            world.resume(id);
        }
        world.run_until((world.now() + anomaly.interval).min(end));
    }
    let stats = || world.processes().iter().filter_map(|p| p.machine()).map(|m| m.stats());
    (!stop.is_requested()).then(|| Intervals {
        variant,
        concurrent: anomaly.members,
        duration_ms: anomaly.length.as_millis() as u64,
        interval_ms: anomaly.interval.as_millis() as u64,
        false_positives: world.watch.everywhere,
        false_positives_at_healthy: world.watch.at_healthy,
        packets: stats().map(|stats| stats.packets_sent).sum(),
        bytes: stats().map(|stats| stats.bytes_sent).sum(),
    })
}
