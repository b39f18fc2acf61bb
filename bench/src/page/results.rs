//! The stored results of a slice: the value of each figure in each run.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use memberlist_bench_fleet::table::Spread;
use serde::{Deserialize, Serialize};

use super::figure::{Better, Column, Figure};
use super::settings::{RUNS, Settings};
use crate::cluster::report::Machine;

/// The measurements for one table of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Slice {
    /// 40 nodes with a key, over a WAN with delay and loss
    Distance,
    /// The traffic of broadcasts between three regions of that WAN
    Regions,
    /// 100 nodes with a key, on a LAN
    Lan,
    /// 30 nodes over QUIC, against the QUIC transport of the `memberlist` crate
    Quic,
    /// The CPU time of a message, a request and a change of member state, with a key
    Calls,
    /// The join, a broadcast, kills, leaves and restarts among 100 nodes
    LifeCycle,
    /// 100 idle nodes, in the first minute and in the steady state
    Idle,
    /// Mass joins of up to 2,000 nodes
    Join,
    /// Up to 10,000 simulated members. Needs 9 GiB of memory
    Simulation,
    /// Member lists and application state after a partition of 50 nodes
    Partition,
    /// Member state among 20 members
    SmallState,
    /// Member state among 200 members
    LargeState,
    /// Latency and throughput between two nodes
    Transports,
    /// The time to write and to read one gossip packet
    Packet,
}

impl fmt::Display for Slice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

pub(super) type AllResults = BTreeMap<Slice, Results>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Results {
    pub(super) machine: Machine,
    pub(super) settings: Settings,
    /// The versions of the other libraries.
    pub(super) versions: BTreeMap<Column, String>,
    /// The columns that lacked CPU time in a run.
    pub(super) cpu_bound: Vec<Column>,
    pub(super) series: Vec<Series>,
}

/// The runs behind one cell of a table.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Series {
    pub(super) figure: Figure,
    pub(super) column: Column,
    /// The size of the cluster, or `None` without a cluster.
    pub(super) nodes: Option<usize>,
    /// The value of each run, or `None` if the run did not reach the figure.
    pub(super) runs: Vec<Option<f64>>,
}

impl Results {
    pub(super) fn new(machine: Machine, settings: Settings) -> Self {
        let versions = BTreeMap::new();
        Self { machine, settings, versions, cpu_bound: Vec::new(), series: Vec::new() }
    }

    /// Adds the values of one run.
    pub(super) fn add(
        &mut self,
        column: Column,
        nodes: Option<usize>,
        values: impl IntoIterator<Item = (Figure, Option<f64>)>,
    ) {
        for (figure, value) in values {
            let key = (figure, column, nodes);
            match self.series.iter_mut().find(|it| (it.figure, it.column, it.nodes) == key) {
                Some(series) => series.runs.push(value),
                None => self.series.push(Series { figure, column, nodes, runs: vec![value] }),
            }
        }
    }

    /// Summarises the runs of a cell, in a slice with one size of the cluster.
    pub(super) fn spread(&self, figure: Figure, column: Column) -> Option<Spread> {
        let series = self.series.iter().find(|it| it.figure == figure && it.column == column)?;
        Some(series.spread())
    }

    /// Checks that the results can be published.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.series.is_empty() {
            return Err("the slice has no figures".into());
        }
        for Series { figure, column, runs, .. } in &self.series {
            let name = format!("\"{}\" of {}", figure.title(), column.name());
            if runs.len() < RUNS as usize {
                return Err(format!("{name} has {} runs, and needs {RUNS}", runs.len()));
            }
            // An infinite rate would look like the best one.
            if figure.better() == Better::More && runs.contains(&None) {
                return Err(format!("{name} has a run without a value"));
            }
        }
        Ok(())
    }
}

impl Series {
    pub(super) fn spread(&self) -> Spread {
        Spread::of(&self.runs)
    }
}
