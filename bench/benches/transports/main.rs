//! Compares the transports, which all do the same work. Small reliable messages also have a column
//! for Go `memberlist`.
//!
//! Each figure comes from one process on loopback, whose two ends share the cores, so compare only
//! the columns of one run. Name parts of the table to run only those: `-- ping bulk`. With
//! `--json`, each row is one JSON object, which the command `bench measure transports` reads.
#![allow(missing_docs, clippy::print_stdout)]

mod measure;
mod messages;
mod node;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::messages::MESSAGES;
use crate::node::{COLUMNS, Column};

/// Measures one transport after the other.
async fn each<R>(measure: impl AsyncFn(Column) -> R) -> Vec<R> {
    let mut results = Vec::new();
    for column in COLUMNS {
        results.push(measure(column).await);
    }
    results
}

fn wants_json() -> bool {
    std::env::args().any(|arg| arg == "--json")
}

fn column_names() -> impl Iterator<Item = &'static str> {
    COLUMNS.iter().map(|column| column.name).chain(["go"])
}

fn print_json<'a>(what: &str, cells: impl Iterator<Item = (&'a str, f64)>) {
    let cells: BTreeMap<_, _> = cells.collect();
    println!("{}", serde_json::json!({ "row": what.trim(), "cells": cells }));
}

fn row<R>(what: &str, results: &[R], value: impl Fn(&R) -> f64) {
    if wants_json() {
        return print_json(what, column_names().zip(results.iter().map(value)));
    }
    let cell = |value: f64| {
        if value.fract() == 0.0 || value >= 100.0 {
            format!(" {value:>9.0}")
        } else {
            format!(" {value:>9.3}")
        }
    };
    println!("{what:<52}{}", results.iter().map(value).map(cell).collect::<String>());
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

async fn ping() {
    let times = each(async |column| measure::ping(column, None).await).await;
    row("ping RTT, idle, median, ms", &times, |times| millis(times.median));
    row("ping RTT, idle, 99 %, ms", &times, |times| millis(times.p99));
}

async fn bulk() {
    let times = each(async |column| measure::ping(column, Some(measure::BULK_BYTES)).await).await;
    row("ping RTT beside 50 MB, median, ms", &times, |times| millis(times.median));
    row("ping RTT beside 50 MB, 99 %, ms", &times, |times| millis(times.p99));
    row("  pings meanwhile", &times, |times| times.count as f64);
}

async fn packets() {
    row("packets of 1,100 bytes received, 1/s", &each(measure::packets).await, |rate| *rate);
}

async fn messages() {
    for senders in [1, 100] {
        let mut outcomes = each(async |column| messages::ours(column, senders).await).await;
        outcomes.push(messages::go(senders));
        let what = format!("reliable messages of 100 bytes, {senders} at a time, 1/s");
        row(&what, &outcomes, |outcome| outcome.per_second);
        row(&format!("  failed sends of {MESSAGES}"), &outcomes, |outcome| outcome.failed);
        row("  sockets in TIME_WAIT afterwards", &outcomes, |outcome| outcome.time_wait);
    }
    row("reliable messages of 16 MB, MB/s", &each(measure::throughput).await, |rate| *rate);
}

async fn push_pull() {
    let times = each(measure::push_pull).await;
    row("join of a cluster of 1,000, median, ms", &times, |time| millis(*time));
}

async fn idle() {
    row("50 nodes idle, CPU time of each, ms/s", &each(measure::idle).await, |share| *share);
}

/// Only the first measurement of a process counts, since later ones reuse freed memory.
async fn memory() {
    let [.., quic] = COLUMNS;
    let kib = measure::memory_per_connection(quic).await / 1024.0;
    let what = "memory of a QUIC connection, each end, KiB";
    if wants_json() {
        print_json(what, [(quic.name, kib)].into_iter())
    } else {
        println!("{what:<82} {kib:>9.1}")
    }
}

fn main() {
    let wanted: Vec<String> =
        std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let is_wanted = |part: &str| wanted.is_empty() || wanted.iter().any(|name| name == part);
    if !wants_json() {
        let names: Vec<_> = column_names().map(|name| format!("{name:>10}")).collect();
        println!("{:<52}{}", "", names.concat());
    }
    let run = |part: &str, work: std::pin::Pin<Box<dyn Future<Output = ()>>>| {
        if is_wanted(part) {
            // Each part has its own runtime, so that no task of an earlier part still runs.
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(work);
        }
    };
    // The memory comes first, because the process is still small.
    run("memory", Box::pin(memory()));
    run("ping", Box::pin(ping()));
    run("bulk", Box::pin(bulk()));
    run("packets", Box::pin(packets()));
    run("messages", Box::pin(messages()));
    run("push_pull", Box::pin(push_pull()));
    run("idle", Box::pin(idle()));
}
