//! Runs the benchmark `transports`, and reads its rows.

use std::collections::BTreeMap;
use std::process::Command;

use serde::Deserialize;

use super::output_of;
use crate::cluster::programs::{self, Library, Programs};
use crate::page::figure::{Column, Figure};
use crate::page::log;
use crate::page::results::Results;
use crate::page::settings::RUNS;

/// The titles of the benchmark's rows, each with its figure and the factor to the figure's unit.
const ROWS: [(&str, Figure, f64); 11] = [
    ("memory of a QUIC connection, each end, KiB", Figure::ConnectionMemory, 1024.0),
    ("ping RTT, idle, median, ms", Figure::Ping, 1e-3),
    ("ping RTT, idle, 99 %, ms", Figure::PingTail, 1e-3),
    ("ping RTT beside 50 MB, median, ms", Figure::BusyPing, 1e-3),
    ("ping RTT beside 50 MB, 99 %, ms", Figure::BusyPingTail, 1e-3),
    ("packets of 1,100 bytes received, 1/s", Figure::PacketRate, 1.0),
    ("reliable messages of 100 bytes, 1 at a time, 1/s", Figure::OneSender, 1.0),
    ("reliable messages of 100 bytes, 100 at a time, 1/s", Figure::ManySenders, 1.0),
    ("failed sends of 10000", Figure::FailedSends, 1.0),
    ("sockets in TIME_WAIT afterwards", Figure::TimeWait, 1.0),
    ("reliable messages of 16 MB, MB/s", Figure::Throughput, 1e6),
];

const COLUMNS: [(&str, Column); 5] = [
    ("net", Column::Net),
    ("tcp", Column::Tcp),
    ("tls", Column::Tls),
    ("quic", Column::Quic),
    ("go", Column::Go),
];

#[derive(Deserialize)]
struct Row {
    row: String,
    cells: BTreeMap<String, f64>,
}

fn cargo_bench() -> Command {
    let mut command = programs::cargo();
    command.args(["bench", "--quiet", "-p", "memberlist-bench", "--bench", "transports"]);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    command
}

pub(super) fn build() -> Result<(), String> {
    let mut command = cargo_bench();
    command.arg("--no-run");
    programs::run(command)
}

pub(super) fn measure(results: &mut Results) -> Result<(), String> {
    // The benchmark would continue without Go.
    Programs::of_this_workspace().build(Library::Go)?;
    for run in 1..=RUNS {
        let args = ["--", "--json", "memory", "ping", "bulk", "packets", "messages"];
        add_run(&output_of(cargo_bench().args(args))?, results)?;
        log(&format!("transports: run {run} of {RUNS} has ended"));
    }
    Ok(())
}

fn add_run(output: &str, results: &mut Results) -> Result<(), String> {
    let parse = |line| serde_json::from_str(line).map_err(|error| format!("{error}: {line}"));
    let rows: Vec<Row> = output.lines().map(parse).collect::<Result<_, _>>()?;
    for (title, figure, factor) in ROWS {
        let matching: Vec<_> = rows.iter().filter(|row| row.row == title).collect();
        if matching.is_empty() {
            return Err(format!("the benchmark printed no row \"{title}\""));
        }
        for (name, column) in COLUMNS {
            // The counts have a row for each number of senders. The page shows the worse one.
            let values = matching.iter().filter_map(|row| row.cells.get(name).copied());
            if let Some(value) = values.max_by(f64::total_cmp) {
                results.add(column, None, [(figure, Some(value * factor))]);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::render::tests::empty;

    #[test]
    fn a_run_gives_one_value_for_each_cell() {
        let line = |title, value| format!(r#"{{"row":"{title}","cells":{{"tls":{value}}}}}"#);
        let mut lines = ROWS.map(|(title, ..)| line(title, 2)).to_vec();
        lines.push(line("sockets in TIME_WAIT afterwards", 32));
        let mut results = empty();
        add_run(&lines.join("\n"), &mut results).unwrap();
        let runs = |figure| &results.series.iter().find(|it| it.figure == figure).unwrap().runs;
        assert_eq!(runs(Figure::Ping), &[Some(0.002)]);
        assert_eq!(runs(Figure::TimeWait), &[Some(32.0)]);
        assert!(results.series.iter().all(|series| series.column == Column::Tls));

        let error = add_run(&lines[1..].join("\n"), &mut empty()).unwrap_err();
        assert!(error.contains("no row \"memory of a QUIC connection"), "{error}");
    }
}
