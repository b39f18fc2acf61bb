//! Renders made-up results.

use clap::ValueEnum;

use super::*;
use crate::page::figure::Column::{self, Al8n, Bare, Chitchat1s, Go, Kinship, Net, Ours, Quic};

pub(in crate::page) fn empty() -> Results {
    let machine = Machine {
        processor: "Abacus".into(),
        cores: 2,
        kernel: "6.1".into(),
        congestion_control: "bbr".into(),
        commit: "abc1234".into(),
        rustc: "rustc 1.90.0 (1159e78c4 2025-09-14)".into(),
        go: "go version go1.25.1 linux/amd64".into(),
    };
    Results::new(machine, Settings::published())
}

/// Adds a row. The three runs of each cell are 0.9, 1.2 and 1 times its value.
fn add(all: &mut AllResults, slice: Slice, figure: Figure, nodes: usize, cells: &[(Column, f64)]) {
    let results = all.get_mut(&slice).unwrap();
    for &(column, median) in cells {
        let run = |factor: f64| (figure, Some(median * factor).filter(|value| value.is_finite()));
        results.add(column, Some(nodes).filter(|nodes| *nodes > 0), [0.9, 1.2, 1.0].map(run));
    }
}

pub(in crate::page) fn made_up() -> AllResults {
    let mut results: AllResults = Slice::value_variants().iter().map(|it| (*it, empty())).collect();
    let all = &mut results;
    all.get_mut(&Slice::Join).unwrap().versions.insert(Go, "v0.7.0".into());
    add(
        all,
        Slice::LifeCycle,
        Figure::Join,
        200,
        &[(Net, 0.5), (Quic, 3.0), (Go, 5.0), (Al8n, 2.0)],
    );
    add(all, Slice::Distance, Figure::LostHost, 40, &[(Net, 30.0), (Go, 57.0)]);
    add(all, Slice::Lan, Figure::LostHost, 100, &[(Net, 9.0), (Go, 11.0)]);
    add(all, Slice::LifeCycle, Figure::Failures, 200, &[(Net, 0.0), (Go, 0.0)]);
    add(all, Slice::Idle, Figure::FirstTraffic, 200, &[(Net, 300.0), (Quic, 700.0), (Al8n, 100.0)]);
    add(all, Slice::Idle, Figure::SteadyTraffic, 200, &[(Net, 160.0), (Go, 150.0)]);
    add(all, Slice::Idle, Figure::SteadyMemory, 200, &[(Net, 2e5), (Go, 4e5), (Bare, 9e3)]);
    add(all, Slice::Join, Figure::Join, 50, &[(Net, 0.04), (Go, 1.0)]);
    add(all, Slice::Join, Figure::Join, 500, &[(Net, 2.0), (Kinship, f64::INFINITY)]);
    add(all, Slice::Join, Figure::Join, 2000, &[(Net, 50.0)]);
    add(all, Slice::Join, Figure::JoinMemory, 50, &[(Net, 150_100.0), (Go, 150_000.0)]);
    add(all, Slice::Join, Figure::FalseDeaths, 50, &[(Net, 0.0), (Go, 0.0)]);
    add(all, Slice::Join, Figure::FalseDeaths, 500, &[(Net, 0.0), (Kinship, 10.0)]);
    add(all, Slice::Simulation, Figure::SimulatedMemory, 10_000, &[(Ours, 9e5)]);
    add(all, Slice::Partition, Figure::Heal, 50, &[(Net, 2.0), (Go, 60.0)]);
    add(all, Slice::SmallState, Figure::StateChange, 20, &[(Net, 0.001), (Chitchat1s, 1.0)]);
    add(all, Slice::LargeState, Figure::StateChange, 200, &[(Net, 0.01), (Chitchat1s, 1.5)]);
    add(all, Slice::Transports, Figure::OneSender, 0, &[(Net, 4e4), (Quic, 6e3), (Go, 9e3)]);
    add(all, Slice::Packet, Figure::PacketBytes, 0, &[(Ours, 1440.0), (Al8n, 1370.0)]);
    results
}

/// Returns the page with single spaces in place of its line breaks.
fn flowing(all: &AllResults) -> String {
    page(all).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "\"{part}\" is missing in:\n{text}");
}

#[test]
fn the_page_begins_with_the_main_results_in_words() {
    let text = flowing(&made_up());
    let summary = text.split("## ").next().unwrap();
    assert_contains(summary, "list each other after 500 ms (the memberlist crate: 2.00 s).");
    assert_contains(summary, "- A join of 2,000 nodes takes 50.0 s.");
    assert_contains(summary, "among 10,000 needs 900 kB of memory.");
    assert_contains(summary, "at a rate of 40,000/s (Go memberlist: 9,000/s).");
}

#[test]
fn the_summary_names_exactly_the_rows_that_another_library_wins() {
    assert_contains(
        &flowing(&made_up()),
        "Another library is better in these rows: \
         - Idle traffic of a node in the first minute (200 nodes): 100 B/s for the memberlist crate, and 300 B/s for this library. \
         - Idle traffic of a node in the steady state (200 nodes): 150 B/s for Go memberlist, and 160 B/s for this library. \
         The ranges of the runs overlap. \
         Over QUIC, this library loses further rows: time of the join (200 nodes) and reliable messages of 100 bytes from one \
         sender. ## Method",
    );
}

#[test]
fn an_unfinished_figure_of_this_library_is_a_loss() {
    let mut all = made_up();
    add(&mut all, Slice::Join, Figure::Join, 4000, &[(Net, f64::INFINITY), (Go, 90.0)]);
    let text = flowing(&all);
    assert_contains(&text, "Most runs did not finish for the time of the join (4,000 nodes)");
    assert_contains(&text, "90.0 s for Go memberlist, and not finished for this library.");
}

#[test]
fn tables_have_real_names_and_no_rows_of_zeros() {
    let text = page(&made_up());
    assert_contains(&text, "| | UDP and TCP | QUIC | Go memberlist | the memberlist crate |\n");
    assert_contains(
        &text,
        "| time of the join (500 nodes) | 2.00 s (1.80 to 2.40) | – | not finished |\n",
    );
    assert_contains(
        &text,
        "| false declarations of a death (500 nodes) | 0 | – | 10 (9 to 12) |\n",
    );
    assert_contains(&text, "zero in every run: failed joins and leave messages.\n");
    assert_contains(&text, "zero in every run: false declarations of a death (50 nodes).\n");
    assert!(!text.contains("| failed joins") && !text.contains("| 0 | 0 |"), "{text}");
    let labels = ["net", "quic", "tcp", "go", "al8n", "bare", "met"];
    let mut words = text.split(|it: char| !it.is_alphanumeric());
    assert_eq!(words.find(|word| labels.contains(word)), None);
    assert!(text.lines().all(|line| line.starts_with('|') || line.chars().count() <= 130));
}

#[test]
fn the_page_names_each_commit_once() {
    let mut all = made_up();
    let host = "on 2 cores of Abacus, with Linux 6.1, Rust 1.90.0 and Go 1.25.1.";
    assert_contains(&flowing(&all), &format!("used commit abc1234 {host}"));
    all.get_mut(&Slice::Idle).unwrap().machine.commit = "def5678".into();
    assert_contains(&flowing(&all), &format!("used commits abc1234 and def5678 {host}"));
}

#[test]
fn the_page_names_the_slices_of_each_host() {
    let mut all = made_up();
    all.get_mut(&Slice::Idle).unwrap().machine.cores = 8;
    assert_contains(&flowing(&all), "The measurements of `idle` used commit abc1234 on 8 cores");
    assert_contains(
        &flowing(&all),
        "The measurements of `distance`, `lan`, `life-cycle`, `join`, ",
    );
}
