//! Gray failures: networks that are slow, lossy, flapping or half blocked. Each row of the table
//! has a limit.

mod cases;
mod cluster;
mod steady;

use self::cases::Case;
use self::cluster::Figures;
use self::steady::{Incident, Sickness};
use super::Effort;
use super::limits::{self, Row};
use crate::report::Report;

/// A group of rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// A crash on a slow network, and during churn.
    Crashes,
    /// Members without UDP.
    Blocked,
    /// Packet loss at all members, and at one.
    Loss,
    /// Members that are marked as not steady.
    Steady,
    /// Packet loss and a join among 1,000 members.
    Large,
}

impl Part {
    /// All parts, in the order of the table.
    pub const ALL: [Self; 5] =
        [Self::Crashes, Self::Blocked, Self::Loss, Self::Steady, Self::Large];

    fn rows(self) -> Vec<Row<Case>> {
        let row = Row::<Case>::worst;
        let seconds = |it: &Figures| it.seconds;
        let suspicions = |it: &Figures| it.suspicions;
        let kilobytes = |it: &Figures| it.kilobytes;
        let members = |it: &Figures| it.members;
        match self {
            Self::Crashes => {
                let [lan, wan] = [false, true].map(|is_wan| {
                    [1200, 2000].map(|round_trip_ms| Case::SlowCrash { round_trip_ms, is_wan })
                });
                vec![
                    row("round trips of 1.2 to 2 s: crash known at all, s", &lan, seconds, 30.0),
                    row("the same with WAN settings, s", &wan, seconds, 75.0),
                    row("slow round trips: victims", &[lan, wan].concat(), members, 0.0),
                    row("churn: crash known, 99th percentile, s", &[Case::Churn], seconds, 2.0),
                ]
            }
            Self::Blocked => {
                let cases = [5, 30, 200].map(|seconds| Case::WithoutUdp { seconds });
                vec![
                    row("without UDP: change known, s", &cases, seconds, 15.0),
                    row("without UDP: victims", &cases, members, 0.0),
                ]
            }
            Self::Loss => {
                let lossy = [20, 200].map(|members| {
                    [Sickness::LossIn, Sickness::LossOut].map(|loss| Case::Lossy(loss, members))
                });
                let lossy = lossy.as_flattened();
                vec![
                    row("30 % loss: wrong suspicions", &[Case::Loss(200)], suspicions, 30.0),
                    row("one member with 80 % loss: wrong suspicions", lossy, suspicions, 0.1),
                    // The lossy member can lose enough probes in a row to suspect a healthy one,
                    // whose refutation raises its own health score (Lifeguard §IV-A). That hit at
                    // most one member per run, in 50 seeds (20 for most cases with 200 members).
                    row("one member with 80 % loss: others not healthy", lossy, members, 1.0),
                ]
            }
            Self::Steady => {
                let sick = Sickness::ALL.map(Case::Sick);
                let fast = Case::Sick(Sickness::Flapping(2));
                let others: Vec<_> = sick.into_iter().filter(|case| *case != fast).collect();
                let marked = |it: &Figures| it.marked;
                vec![
                    Row::median("sick member: marked at all, median, s", &sick, seconds, 90.0),
                    row("sick member: marked at all, s", &others, seconds, 300.0),
                    // A repeated probe outlasts a 1 s outage, so only occasional probers suspect
                    // this member. In a mesh, those are its few partners, whose probes can keep
                    // missing the outages. The worst of 50 seeds took 792 s.
                    row("the same if its link changes each second, s", &[fast], seconds, 900.0),
                    row("sick member: steady again during the fault", &sick, members, 0.0),
                    row("sick member: steady after the repair, s", &sick, |it| it.cleared, 330.0),
                    row("sick member: others marked", &sick, marked, 0.0),
                    row("healthy members marked", &Incident::ALL.map(Case::Healthy), marked, 0.0),
                ]
            }
            Self::Large => vec![
                row(
                    "1,000 members, 30 % loss: wrong suspicions",
                    &[Case::Loss(1000)],
                    suspicions,
                    250.0,
                ),
                row(
                    "1,000 members, 30 % loss: kB/s of a node",
                    &[Case::Loss(1000)],
                    kilobytes,
                    8.0,
                ),
                row("1,000 members: kB that a joiner sends", &[Case::Join], kilobytes, 60.0),
            ],
        }
    }
}

/// Measures the rows of these parts, with this number of runs for each case.
pub fn run(parts: &[Part], runs: usize, effort: &mut Effort<'_>) -> Report {
    let rows: Vec<_> = parts.iter().flat_map(|part| part.rows()).collect();
    let note = format!(
        "200 members and LAN settings, unless stated. Each figure is the worst of its cases, with {runs} runs of each. \
         Suspicions are counted for each healthy observer and minute. A victim is a running member that another \
         one lists as dead."
    );
    limits::report("Gray failures", &rows, |_| runs, note, effort)
}
