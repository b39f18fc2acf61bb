//! Small reliable messages, of this library and of Go's `SendReliable`.

use std::process::Command;
use std::time::Instant;

use memberlist_bench::cluster::programs::{Library, Programs};

use crate::node::{Column, corpus, pair};

pub(crate) const MESSAGES: usize = 10_000;
const MESSAGE_BYTES: usize = 100;
const RUNS: usize = 5;

/// The median rate of the runs, and their worst counts.
pub(crate) struct Outcome {
    pub(crate) per_second: f64,
    pub(crate) failed: f64,
    pub(crate) time_wait: f64,
}

impl Outcome {
    fn of(mut runs: Vec<Self>) -> Self {
        runs.sort_by(|a, b| a.per_second.total_cmp(&b.per_second));
        let worst = |count: fn(&Self) -> f64| runs.iter().map(count).fold(f64::NAN, f64::max);
        Self {
            per_second: runs.get(runs.len() / 2).map_or(f64::NAN, |run| run.per_second),
            failed: worst(|run| run.failed),
            time_wait: worst(|run| run.time_wait),
        }
    }
}

/// Each run has new nodes, so its time includes the handshakes.
pub(crate) async fn ours(column: Column, senders: usize) -> Outcome {
    let corpus = corpus();
    let mut runs = Vec::new();
    for _ in 0..RUNS {
        let [a, b] = pair(column).await;
        let before = time_wait(b.addr().port());
        let began = Instant::now();
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..senders {
            let a = a.clone();
            tasks.spawn(async move {
                let mut failed = 0_u32;
                for _ in 0..MESSAGES / senders {
                    let sent = a.send_reliable("b", corpus.payload(MESSAGE_BYTES)).await;
                    failed += u32::from(sent.is_err());
                }
                f64::from(failed)
            });
        }
        let failed = tasks.join_all().await.into_iter().sum();
        let per_second = (MESSAGES as f64 - failed) / began.elapsed().as_secs_f64();
        // The shutdown closes the streams that were kept open, so they count too.
        a.shutdown().await;
        b.shutdown().await;
        runs.push(Outcome { per_second, failed, time_wait: time_wait(b.addr().port()) - before });
    }
    Outcome::of(runs)
}

/// Returns no figures if Go is not installed.
pub(crate) fn go(senders: usize) -> Outcome {
    let program = Programs::of_this_workspace().build(Library::Go);
    let Ok(program) = program.inspect_err(|error| println!("no figures for Go: {error}")) else {
        return Outcome::of(Vec::new());
    };
    let run = |_| {
        let counts = [MESSAGES, senders, MESSAGE_BYTES].map(|count| count.to_string());
        let output = Command::new(&program.path).arg("--reliable").args(counts).output();
        let figures: serde_json::Value =
            serde_json::from_slice(&output.expect("the Go peer").stdout).expect("its figures");
        let figure = |name: &str| figures[name].as_f64().expect("a figure");
        let time_wait = time_wait(figure("port") as u16);
        Outcome { per_second: figure("per_second"), failed: figure("failed"), time_wait }
    };
    Outcome::of((0..RUNS).map(run).collect())
}

/// Returns the number of sockets in TIME_WAIT that have this port at either end.
fn time_wait(port: u16) -> f64 {
    const TIME_WAIT: &str = "06";
    let Ok(table) = std::fs::read_to_string("/proc/net/tcp") else { return f64::NAN };
    let port = format!(":{port:04X}");
    let counts = |line: &&str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, TIME_WAIT, ..] => local.ends_with(&port) || remote.ends_with(&port),
        _ => false,
    };
    table.lines().filter(counts).count() as f64
}
