//! Runs the clusters of the program in `bench/peers/state`, which has the types behind the JSON in
//! its `run.rs`.

use std::path::Path;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::Duration;

use memberlist_bench_fleet::table::Spread;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{join_all, output_of};
use crate::cluster::programs::Programs;
use crate::page::figure::{Column, Figure};
use crate::page::results::Results;
use crate::page::settings::{RUNS, Settings};

/// The time between the starts of clusters that run side by side. It must exceed the time to fill a
/// cluster, which takes all cores.
const SMALL_STAGGER: Duration = Duration::from_secs(8);
const LARGE_STAGGER: Duration = Duration::from_secs(20);

/// The results of one cluster. A figure may have several samples.
#[derive(Deserialize)]
struct Outcome {
    samples: Vec<(Value, f64)>,
    notes: Vec<String>,
    failed: bool,
}

/// The settings of one cluster.
#[derive(Clone, Copy)]
struct Cluster {
    column: Column,
    members: usize,
    has_partitions: bool,
}

impl Cluster {
    fn run(self, program: &Path, settings: &Settings) -> Result<(Self, Outcome), String> {
        let mut parts = vec!["Idle", "Change", "Joiner"];
        if self.has_partitions {
            parts.extend(["ShortPartition", "LongPartition"]);
        }
        let (settle_s, idle_s) = match self.column {
            _ if settings.is_trial => (1, 1),
            Column::Net => (60, 30),
            // chitchat sends the same digest in each round, so it needs no minute to reach its
            // steady state.
            _ => (10, 15),
        };
        let timing = json!({ "settle_s": settle_s, "idle_s": idle_s, "limit_s": settings.limit_s });
        let run = json!({
            "library": self.column, "members": self.members, "keys": 200, "parts": parts, "timing": timing,
        });
        let output = output_of(Command::new(program).arg("--run").arg(run.to_string()))?;
        let outcome =
            serde_json::from_str(&output).map_err(|error| format!("{error}: {output}"))?;
        Ok((self, outcome))
    }

    /// Returns the figures of the cluster, each with its name in the outcome and the factor to its
    /// unit.
    fn figures(self) -> Vec<(Figure, Value, f64)> {
        let mut figures = vec![
            (Figure::StateFill, json!("Fill"), 1.0),
            (Figure::StateChange, json!("Change"), 1.0),
            (Figure::StateJoiner, json!("Joiner"), 1.0),
            (Figure::StateTraffic, json!("IdleTraffic"), 1.0),
            (Figure::StatelessTraffic, json!("IdleTrafficWithoutState"), 1.0),
            (Figure::StateCpu, json!("IdleCpu"), 100.0 / self.members as f64),
            (Figure::StateHeap, json!("StateHeap"), 1.0),
        ];
        if self.has_partitions {
            figures.extend([
                (Figure::ShortPartitionViews, json!({ "ViewsAfterHeal": "ShortPartition" }), 1.0),
                (Figure::ShortPartitionMaps, json!({ "MapsAfterHeal": "ShortPartition" }), 1.0),
                (Figure::LongPartitionViews, json!({ "ViewsAfterHeal": "LongPartition" }), 1.0),
                (Figure::LongPartitionMaps, json!({ "MapsAfterHeal": "LongPartition" }), 1.0),
            ]);
        }
        figures
    }

    fn add(self, outcome: &Outcome, results: &mut Results) -> Result<(), String> {
        let is_cpu_bound = outcome.notes.iter().any(|note| note.contains("CPU-bound"));
        if is_cpu_bound && !results.cpu_bound.contains(&self.column) {
            results.cpu_bound.push(self.column);
        }
        for (figure, name, factor) in self.figures() {
            let samples = outcome.samples.iter().filter(|(sampled, _)| *sampled == name);
            let values: Vec<_> = samples.map(|(_, value)| Some(value * factor)).collect();
            if values.is_empty() && !outcome.failed {
                return Err(format!("the run of {} has no figure {name}", self.column.name()));
            }
            let median = Spread::of(&values).finite_median();
            results.add(self.column, Some(self.members), [(figure, median)]);
        }
        Ok(())
    }
}

/// Runs the batches one after the other, and the clusters of a batch side by side.
fn measure(
    batches: &[Vec<Cluster>],
    stagger: Duration,
    results: &mut Results,
) -> Result<(), String> {
    let program = &Programs::of_this_workspace().member_state()?;
    let settings = &results.settings.clone();
    for batch in batches {
        let outcomes = scope(|scope| {
            let start = |(position, &cluster): (u32, &Cluster)| {
                scope.spawn(move || {
                    sleep(stagger * position);
                    cluster.run(program, settings)
                })
            };
            join_all((0..).zip(batch).map(start).collect())
        })?;
        for (cluster, outcome) in outcomes {
            cluster.add(&outcome, results)?;
        }
    }
    Ok(())
}

pub(super) fn small(results: &mut Results) -> Result<(), String> {
    let members = results.settings.small_state_members;
    let runs = |column| vec![Cluster { column, members, has_partitions: true }; RUNS as usize];
    // At 100 ms, chitchat uses enough CPU time to delay the other clusters.
    let light = [runs(Column::Net), runs(Column::Chitchat1s)].concat();
    measure(&[light, runs(Column::Chitchat100ms)], SMALL_STAGGER, results)
}

/// Leaves out chitchat, which is CPU-bound at this size, so its times aren't comparable.
pub(super) fn large(results: &mut Results) -> Result<(), String> {
    let members = results.settings.large_state_members;
    let cluster = Cluster { column: Column::Net, members, has_partitions: false };
    measure(&[vec![cluster; RUNS as usize]], LARGE_STAGGER, results)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::render::tests::empty;

    #[test]
    fn a_missing_figure_is_an_error_unless_the_run_stopped_early() {
        let cluster = Cluster { column: Column::Chitchat1s, members: 200, has_partitions: false };
        let samples = [("Change", 3.0), ("Change", 1.0), ("Change", 2.0), ("IdleCpu", 0.5)];
        let mut outcome = Outcome {
            samples: samples.map(|(name, value)| (json!(name), value)).to_vec(),
            notes: vec!["CPU-bound, it used 2 cores".into()],
            failed: true,
        };
        let mut results = empty();
        cluster.add(&outcome, &mut results).unwrap();
        let run = |figure| Some(results.series.iter().find(|it| it.figure == figure)?.runs[0]);
        assert_eq!(run(Figure::StateChange), Some(Some(2.0)));
        assert_eq!(run(Figure::StateCpu), Some(Some(0.25)));
        assert_eq!(run(Figure::StateJoiner), Some(None));
        assert_eq!(results.cpu_bound, [Column::Chitchat1s]);

        outcome.failed = false;
        assert!(cluster.add(&outcome, &mut empty()).unwrap_err().contains("Fill"));
    }
}
