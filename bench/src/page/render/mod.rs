//! Turns the results of all slices into the page and its plot.

mod summary;
mod table;
#[cfg(test)]
pub(super) mod tests;
mod words;

use std::collections::{BTreeMap, BTreeSet};

use memberlist_bench_fleet::table::grouped;

use self::table::{Row, table};
use self::words::{capitalized, list, wrapped};
use super::PLOT_FILE;
use super::figure::{Column, Figure};
use super::results::{AllResults, Results, Slice};
use super::settings::Settings;
use crate::cluster::report::Machine;
use crate::plot::{self, Plot};

/// Returns the page in Markdown. `all` must have every slice.
pub(super) fn page(all: &AllResults) -> String {
    let mut parts = vec!["# Performance".to_owned(), summary::summary(all), method(all)];
    for (slice, results) in all {
        parts.push(introduction(*slice, &results.settings));
        parts.push(table(results));
    }
    wrapped(&parts.join("\n\n"))
}

fn method(all: &AllResults) -> String {
    let versions: BTreeMap<_, _> = all.values().flat_map(|results| &results.versions).collect();
    let versions = versions.iter().map(|(column, version)| format!("{} {version}", column.name()));
    // `bench/peers/state/Cargo.toml` pins this version.
    let versions: Vec<_> = versions.chain(["chitchat 0.13".into()]).collect();
    format!(
        "## Method\n\n\
         Each cell is the median of at least three runs, with the lowest and the highest value in brackets. A dash marks a \
         figure that was not measured. Times differ between hosts and from hour to hour, so compare only figures of one table.\n\n\
         All nodes of a cluster run in one process on the loopback interface, with LAN settings and without keys. A column \
         with the name of a transport shows this library. TLS and QUIC use certificates, and encrypt all traffic. The \
         other libraries are {}.\n\n\
         `cargo run --release -p memberlist-bench -- page` writes this page, and [bench/README.md](../bench/README.md) \
         describes the measurements. {}",
        list(&versions),
        origins(all),
    )
}

/// Names the commits and the machines of the results.
fn origins(all: &AllResults) -> String {
    let mut hosts = BTreeMap::<_, (Vec<_>, BTreeSet<_>)>::new();
    for (slice, results) in all {
        let Machine { processor, cores, kernel, commit, rustc, go, .. } = &results.machine;
        // Both compilers print further words after their version.
        let rustc = rustc.split(' ').nth(1).unwrap_or_default();
        let go = go.split(' ').nth(2).unwrap_or_default().trim_start_matches("go");
        let host =
            format!("{cores} cores of {processor}, with Linux {kernel}, Rust {rustc} and Go {go}");
        let (slices, commits) = hosts.entry(host).or_default();
        slices.push(format!("`{slice}`"));
        commits.insert(commit.clone());
    }
    let has_one_host = hosts.len() == 1;
    let sentence = |(host, (slices, commits)): (String, (Vec<String>, BTreeSet<String>))| {
        let of = if has_one_host { String::new() } else { format!(" of {}", list(&slices)) };
        let noun = if commits.len() == 1 { "commit" } else { "commits" };
        format!("The measurements{of} used {noun} {} on {host}.", list(&Vec::from_iter(commits)))
    };
    hosts.into_iter().map(sentence).collect::<Vec<_>>().join(" ")
}

/// Returns the heading of a slice, and the text before its table.
fn introduction(slice: Slice, settings: &Settings) -> String {
    let Settings { nodes, limit_s, steady_from_s, steady_window_s, simulated_s, .. } = settings;
    match slice {
        Slice::Distance => "## An encrypted WAN\n\n\
             All nodes have a key and WAN settings. Go memberlist has no requests and no receipts, so its messages count at \
             their arrival."
            .into(),
        Slice::Lan => "## An encrypted LAN\n\nThe steps are those of the WAN.".into(),
        Slice::LifeCycle => format!(
            "## Life cycle of a cluster\n\n\
             {nodes} nodes join through one seed, 16 at a time, and one node broadcasts 1 KiB. \
             Then one in a hundred nodes is killed, a tenth \
             leaves, and all of them return. A step ends when all nodes have the change. \
             This library detects a killed process by its closed connections, which QUIC does only with `shows_crashes`. The \
             loss of a host takes [longer](../memberlist/src/guide/failures.md)."
        ),
        Slice::Idle => format!(
            "## Idle nodes\n\n\
             {nodes} nodes join, and then have no work. The first minute includes the rest of the join's gossip and the opening \
             of connections. The steady state covers {steady_window_s} s, starting {steady_from_s} s after the join. Traffic \
             includes all headers. The last column is the lowest possible cost: one ping and one answer a second, without a \
             library. All clusters run at the same time, each in its own process and network namespace."
        ),
        Slice::Join => format!(
            "## Mass join\n\n\
             All nodes join through one seed, 16 at a time, until each node lists all others. The nodes share the cores of one \
             host, and the limit is {limit_s} s. The other libraries do not run at the sizes at which they need more than a \
             minute on two cores. A cluster that overloads the host can declare running nodes dead, and its figures then show \
             that overload.\n\n\
             ![Time and memory of a mass join, by the number of nodes]({PLOT_FILE})"
        ),
        Slice::Simulation => format!(
            "## Simulated clusters\n\n\
             The [simulator](SIMULATOR.md) runs the protocol of all members on one core, without sockets. The members already \
             list each other, and run for {simulated_s} s of virtual time. The figures include the simulator's own work. \
             [Further results](simulation/README.md) cover failure detection and dissemination."
        ),
        Slice::Partition => format!(
            "## Partition\n\n\
             A third of {} nodes is cut off for 15 s. The time starts at the end of the partition, and its limit is {limit_s} s.",
            settings.partition_nodes,
        ),
        Slice::SmallState => format!(
            "## Member state\n\n\
             Each member publishes a map of 200 keys, each of 100 bytes with its value. The columns of chitchat name its gossip \
             interval. The idle figures are those of the steady state.\n\n\
             ### {} members\n\n\
             A partition splits the cluster into halves, and each member changes a key meanwhile. The times start at its end.",
            settings.small_state_members,
        ),
        Slice::LargeState => format!(
            "### {} members\n\n\
             At this size, two cores are not enough for chitchat to gossip every 100 ms, or to fill its maps by gossip. So its \
             nodes start with copies of all maps.",
            grouped(settings.large_state_members),
        ),
        Slice::Transports => "## Transports\n\n\
             Two nodes share the cores of one host. More is better for the rates and the throughput. Go memberlist sends its \
             messages with `SendReliable`."
            .into(),
        Slice::Packet => "## One gossip packet\n\n\
             Each library fills a packet of about 1,400 bytes with updates, and encrypts it with AES-128-GCM."
            .into(),
    }
}

/// Draws the medians of the mass joins in SVG.
pub(super) fn plot(joins: &Results) -> Result<String, String> {
    let rows = Row::all(joins);
    let columns: BTreeSet<_> = joins.series.iter().map(|series| series.column).collect();
    let plot = |figure: Figure, unit, divisor| {
        let line = |column: &Column| {
            let point = |row: &Row| Some((row.nodes?, *row.cells.get(column)?));
            let points = rows.iter().filter(|row| row.figure == figure).filter_map(point);
            (column.name().to_owned(), points.collect())
        };
        let lines = columns.iter().map(line).collect();
        Plot { title: capitalized(figure.title()), unit, divisor, lines }
    };
    plot::draw(&[plot(Figure::Join, "seconds", 1.0), plot(Figure::JoinMemory, "kB", 1e3)])
}
