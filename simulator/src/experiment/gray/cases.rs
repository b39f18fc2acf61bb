//! One run of a gray failure.

use std::collections::BTreeSet;
use std::time::Duration;

use memberlist_protocol::Config;

use super::cluster::{Cluster, Figures, SECOND, Setup, link};
use super::steady::{self, Incident, Sickness};
use crate::experiment::limits::{self, Features};
use crate::network::ProcessId;
use crate::parallel::Stop;
use crate::statistics::quantile;

pub(super) const MEMBERS: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Case {
    /// All round trips rise to this time within a minute. Half a minute later, a process crashes.
    SlowCrash { round_trip_ms: u32, is_wan: bool },
    /// Each second, two processes crash and two new ones join.
    Churn,
    /// Ten members have had no packets for this time, when a member crashes and another one joins.
    WithoutUdp { seconds: u32 },
    /// A cluster of this size loses 30 % of all packets.
    Loss(usize),
    /// One member of a cluster of this size is sick for five minutes.
    Lossy(Sickness, usize),
    /// One member is sick for ten minutes, or up to twenty until it is marked, and then recovers.
    Sick(Sickness),
    /// No member is sick.
    Healthy(Incident),
    /// One process joins 1,000 members.
    Join,
}

impl limits::Case for Case {
    type Figures = Figures;

    fn applies_to(self, _: Features) -> bool {
        true
    }

    fn measure(self, features: Features, seed: u64, stop: &Stop) -> Figures {
        let setup = Setup { features, seed, stop };
        let lan = |members| Cluster::start(members, Config::lan(), setup);
        match self {
            Self::SlowCrash { round_trip_ms, is_wan } => {
                let config = if is_wan { Config::wan() } else { Config::lan() };
                let round_trip = Duration::from_millis(round_trip_ms.into());
                slow_crash(Cluster::start(MEMBERS, config, setup), round_trip)
            }
            Self::Churn => churn(lan(MEMBERS)),
            Self::WithoutUdp { seconds } => without_udp(lan(MEMBERS), SECOND * seconds),
            Self::Loss(members) => loss(lan(members)),
            Self::Lossy(sickness, members) => lossy_member(lan(members), sickness),
            Self::Sick(sickness) => steady::sick_member(lan(MEMBERS), sickness),
            Self::Healthy(incident) => steady::healthy_members(lan(MEMBERS), incident),
            Self::Join => join(lan(1000)),
        }
    }
}

fn slow_crash(mut cluster: Cluster, round_trip: Duration) -> Figures {
    for second in 1..=90 {
        cluster.world.network.set_default(link(0.0, round_trip / 2 * second.min(60) / 60));
        cluster.world.run_for(SECOND);
    }
    let crashed = cluster.any_healthy();
    cluster.world.crash(crashed);
    let others = cluster.running();
    let seconds = cluster.seconds_until(|world| {
        Cluster::records(world, &others, crashed).all(|it| it.state.is_gone())
    });
    Figures { seconds, members: cluster.world.watch.victims.len() as f64, ..Figures::default() }
}

fn churn(mut cluster: Cluster) -> Figures {
    for _ in 0..600 {
        let crashed = cluster.any_healthy();
        cluster.world.crash(crashed);
        cluster.add_member();
        cluster.world.run_for(SECOND / 2);
    }
    // The slow removals of the last crashes count too.
    cluster.world.run_for(SECOND * 60);
    let mut delays: Vec<f64> =
        cluster.world.watch.removals.iter().map(Duration::as_secs_f64).collect();
    delays.sort_by(f64::total_cmp);
    Figures { seconds: quantile(&delays, 0.99).unwrap_or(f64::NAN), ..Figures::default() }
}

fn without_udp(mut cluster: Cluster, before: Duration) -> Figures {
    let sick: Vec<_> = (0..10).map(|_| cluster.choose_sick()).collect();
    // The last one is the process that joins later.
    let all: Vec<ProcessId> = (0..=MEMBERS as ProcessId).collect();
    let streams_only = link(0.0, Duration::ZERO).with_loss(1.0);
    cluster.set_links(&sick, &all, streams_only);
    cluster.set_links(&all, &sick, streams_only);
    cluster.world.run_for(before);
    let crashed = cluster.any_healthy();
    cluster.world.crash(crashed);
    let joined = cluster.add_member();
    let seconds = cluster.seconds_until(|world| {
        let listing =
            |id| Cluster::records(world, &sick, id).filter(|it| it.state.is_live()).count();
        listing(crashed) == 0 && listing(joined) == sick.len()
    });
    Figures { seconds, members: cluster.world.watch.victims.len() as f64, ..Figures::default() }
}

fn loss(mut cluster: Cluster) -> Figures {
    let members = cluster.running().len() as f64;
    let length = SECOND * 120;
    cluster.world.network.set_default(link(0.3, Duration::ZERO));
    cluster.world.run_for(length);
    let counts = &cluster.world.watch;
    let member_seconds = members * length.as_secs_f64();
    Figures {
        suspicions: counts.wrong_suspicions as f64 / member_seconds * 60.0,
        kilobytes: counts.bytes.values().sum::<u64>() as f64 / member_seconds / 1000.0,
        ..Figures::default()
    }
}

fn lossy_member(mut cluster: Cluster, sickness: Sickness) -> Figures {
    const MINUTES: u32 = 5;
    let sick = cluster.choose_sick();
    let healthy = cluster.healthy();
    let mut unhealthy = BTreeSet::new();
    for second in 0..MINUTES * 60 {
        sickness.run_second(&mut cluster, sick, second);
        let world = &cluster.world;
        let is_unhealthy = |id: &&ProcessId| {
            world.machine(**id).is_some_and(|it| !it.health(world.instant()).is_healthy())
        };
        unhealthy.extend(healthy.iter().filter(is_unhealthy).copied());
    }
    let observed = healthy.len() as f64 * f64::from(MINUTES);
    Figures {
        suspicions: cluster.world.watch.wrong_suspicions as f64 / observed,
        members: unhealthy.len() as f64,
        ..Figures::default()
    }
}

fn join(mut cluster: Cluster) -> Figures {
    let joined = cluster.add_member();
    cluster.world.run_for(SECOND * 20);
    let bytes = cluster.world.watch.bytes.get(&joined).copied().unwrap_or_default();
    Figures { kilobytes: bytes as f64 / 1000.0, ..Figures::default() }
}
