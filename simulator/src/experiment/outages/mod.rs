//! Outages, partitions and lost hosts, with and without mesh and zones. Each row of the table has a
//! limit.

mod cases;
mod observer;

use self::cases::{Case, Figures};
use super::Effort;
use super::limits::{self, Row};
use crate::report::Report;

const LOST_HOST: Case = Case::LostHosts { count: 1, zones: 3 };
/// The number of runs of [`LOST_HOST`] in any grid. Its median needs that many.
const LOST_HOST_RUNS: usize = 60;

/// The extent of the experiment.
#[derive(Clone, Copy, Debug)]
pub struct Grid {
    runs: usize,
    /// The lengths of outages and partitions in seconds. They lie on both sides of each timeout.
    lengths: &'static [u32],
}

impl Grid {
    /// The runs of the published results.
    pub const FULL: Self = Self { runs: 10, lengths: &[2, 6, 10, 12, 15, 20, 30, 45, 60, 100] };
    /// A quick check.
    pub const SMALL: Self = Self { runs: 1, lengths: &[12, 15, 60] };

    fn runs(self, case: Case) -> usize {
        if case == LOST_HOST { LOST_HOST_RUNS } else { self.runs }
    }
}

fn rows(grid: Grid) -> Vec<Row<Case>> {
    let outages: Vec<Case> = grid.lengths.iter().copied().map(Case::Outage).collect();
    let partitions: Vec<Case> = grid.lengths.iter().copied().map(Case::Partition).collect();
    let most_hosts = Case::LostHosts { count: 180, zones: 3 };
    let many_zones = Case::LostHosts { count: 1, zones: 20 };
    let losses = [
        Case::LostZone(3),
        Case::LostZone(20),
        Case::KilledZone,
        most_hosts,
        LOST_HOST,
        Case::LostRemoteHost,
    ];
    let row = Row::<Case>::worst;
    let suspect = |it: &Figures| it.suspect_at_all;
    let dead = |it: &Figures| it.dead_at_all;
    vec![
        row("network-wide outage: victims", &outages, |it| it.victims, 0.0),
        row("network-wide outage: all alive after, s", &outages, |it| it.healed, 10.0),
        row("a third cut off: victims on both sides", &partitions, |it| it.victims, 0.0),
        row("a third cut off: all alive after, s", &partitions, |it| it.healed, 30.0),
        row("one of 3 zones lost: dead at all, s", &[Case::LostZone(3)], dead, 23.0),
        row("one of 20 zones lost: dead at all, s", &[Case::LostZone(20)], dead, 23.0),
        row("processes of a zone killed: dead at all, s", &[Case::KilledZone], dead, 2.0),
        row("90 % of the hosts lost: dead at all, s", &[most_hosts], dead, 60.0),
        row("link between zones cut: suspicions", &[Case::CutLink], |it| it.suspicions, 0.0),
        row("one host lost, 20 zones: handshakes", &[many_zones], |it| it.handshakes, 300.0),
        Row::median("one host lost: suspect at all, median, s", &[LOST_HOST], suspect, 1.2),
        row("one host lost: suspect at all, s", &[LOST_HOST], suspect, 2.0),
        row("one host lost: dead at all, s", &[LOST_HOST], dead, 13.0),
        row(
            "one host lost, mixed delays: suspect at all, s",
            &[Case::LostRemoteHost],
            suspect,
            2.5,
        ),
        row(
            "one host lost, mixed delays: suspicions",
            &[Case::LostRemoteHost],
            |it| it.suspicions,
            1.0,
        ),
        row("hosts or processes lost: victims", &losses, |it| it.victims, 0.0),
        row("split with a common seed: whole after, s", &[Case::Islands], |it| it.healed, 60.0),
        row("one process killed: dead at all, s", &[Case::KilledProcess], dead, 0.6),
        row("idle: bytes above round robin alone, %", &[Case::Idle], |it| it.extra_bytes, 25.0),
    ]
}

/// Measures all rows.
pub fn run(grid: Grid, effort: &mut Effort<'_>) -> Report {
    let note = format!(
        "200 members, LAN settings. Each figure is the worst of {} runs, for one lost host of {LOST_HOST_RUNS}. Outages \
         and cuts last {:?} s. A victim is a running member that a member of its own side lists as dead. \
         Suspicions are counted for each member.",
        grid.runs, grid.lengths
    );
    limits::report("Outages", &rows(grid), |case| grid.runs(case), note, effort)
}
