//! Sick members must be marked as not steady, and healthy ones must not.

use std::time::Duration;

use super::cluster::{Cluster, Figures, SECOND, ZONES, link};
use crate::network::ProcessId;

/// The lasting fault of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sickness {
    /// 80 % of the packets to the member are lost.
    LossIn,
    /// 80 % of the member's packets are lost.
    LossOut,
    /// The member's link is down for the first half of each period of this number of seconds.
    Flapping(u32),
}

impl Sickness {
    pub(super) const ALL: [Self; 5] =
        [Self::LossIn, Self::LossOut, Self::Flapping(2), Self::Flapping(30), Self::Flapping(60)];

    /// Runs the cluster for one second of the fault.
    pub(super) fn run_second(self, cluster: &mut Cluster, sick: ProcessId, second: u32) {
        let lossy = link(0.8, Duration::ZERO);
        let others = cluster.healthy();
        match self {
            Self::LossIn if second == 0 => cluster.set_links(&others, &[sick], lossy),
            Self::LossOut if second == 0 => cluster.set_links(&[sick], &others, lossy),
            Self::Flapping(period) if second.is_multiple_of(period) => {
                cluster.world.network.partition(&[sick], &others);
            }
            Self::Flapping(period) if second % period == period / 2 => cluster.world.network.heal(),
            _ => {}
        }
        cluster.world.run_for(SECOND);
    }
}

pub(super) fn sick_member(mut cluster: Cluster, sickness: Sickness) -> Figures {
    let sick = cluster.choose_sick();
    let others = cluster.healthy();
    let mut figures = Figures { seconds: f64::INFINITY, ..Figures::default() };
    for second in 0..1200 {
        if second >= 600 && figures.seconds.is_finite() {
            break;
        }
        sickness.run_second(&mut cluster, sick, second);
        let marks: Vec<bool> =
            Cluster::records(&cluster.world, &others, sick).map(|it| !it.is_steady()).collect();
        if marks.len() == others.len() && !marks.contains(&false) {
            figures.seconds = figures.seconds.min(f64::from(second + 1));
        } else if figures.seconds.is_finite() && marks.contains(&false) {
            figures.members = 1.0;
        }
    }
    cluster.world.network.heal();
    figures.cleared = cluster.seconds_until(|world| {
        Cluster::records(world, &others, sick).filter(|it| it.is_steady()).count() == others.len()
    });
    figures.marked = cluster.world.watch.marked.iter().filter(|id| **id != sick).count() as f64;
    figures
}

/// A fault that must mark no member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Incident {
    /// 10 % of all packets are lost for ten minutes.
    Loss,
    /// All links are down for longer than `isolation_timeout`.
    Outage,
    /// One zone is cut off for a minute.
    Partition,
    /// One process crashes and joins again, ten times.
    Restarts,
}

impl Incident {
    pub(super) const ALL: [Self; 4] = [Self::Loss, Self::Outage, Self::Partition, Self::Restarts];
}

pub(super) fn healthy_members(mut cluster: Cluster, incident: Incident) -> Figures {
    let all = cluster.running();
    let world = &mut cluster.world;
    match incident {
        Incident::Loss => {
            world.network.set_default(link(0.1, Duration::ZERO));
            world.run_for(SECOND * 600);
        }
        Incident::Outage => {
            world.network.block_groups(&all, &all);
            world.run_for(SECOND * 150);
        }
        Incident::Partition => {
            let (zone, others): (Vec<_>, Vec<_>) = all.iter().partition(|id| *id % ZONES == 0);
            world.network.partition(&zone, &others);
            world.run_for(SECOND * 60);
        }
        Incident::Restarts => {
            for _ in 0..10 {
                world.crash(1);
                world.run_for(SECOND * 5);
                world.restart(1, false);
                world.join(1, 0);
                world.run_for(SECOND * 10);
            }
        }
    }
    world.network.heal();
    world.run_for(SECOND * 90);
    Figures { marked: world.watch.marked.len() as f64, ..Figures::default() }
}
