//! Renders made-up results.

use clap::ValueEnum;

use super::template::fill;
use super::*;
use crate::cluster::report::Machine;
use crate::page::figure::Column::{Go, Limit, Net, NetAesGcm, Quic};
use crate::page::settings::Settings;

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

fn made_up() -> AllResults {
    let mut all: AllResults = Slice::value_variants().iter().map(|it| (*it, empty())).collect();
    let series = [
        (Slice::Lan, Figure::Join, Net, 100, [0.39, 0.4, 0.41]),
        (Slice::Lan, Figure::Join, Quic, 100, [0.5, 0.6, 0.9]),
        (Slice::Lan, Figure::Join, Go, 100, [2.0, 2.0, f64::INFINITY]),
        (Slice::Lan, Figure::FalseDeaths, Net, 100, [0.0; 3]),
        (Slice::Join, Figure::Join, Net, 50, [0.1; 3]),
        (Slice::Join, Figure::Join, Net, 100, [0.4; 3]),
        (Slice::Join, Figure::Join, Net, 200, [0.6; 3]),
        (Slice::Join, Figure::Join, Go, 200, [30.0; 3]),
        (Slice::Join, Figure::FalseDeaths, Go, 200, [0.0, 500.0, 900.0]),
    ];
    for (slice, figure, column, nodes, runs) in series {
        let values = runs.map(|value| (figure, Some(value).filter(|it| it.is_finite())));
        all.get_mut(&slice).unwrap().add(column, Some(nodes), values);
    }
    all
}

#[test]
fn a_row_has_one_unit_and_only_wide_ranges() {
    assert_eq!(
        fill("{table lan Join FalseDeaths}", &made_up()).text,
        "| | UDP and TCP | QUIC | Go memberlist |\n\
         |---|--:|--:|--:|\n\
         | mass join (ms) | 400 | 600 (500–900) | 2,000 (2,000–not finished) |"
    );
}

#[test]
fn a_join_with_false_deaths_has_no_figure() {
    assert_eq!(
        fill("{table join Join}", &made_up()).text,
        "| | UDP and TCP | Go memberlist |\n\
         |---|--:|--:|\n\
         | mass join, 50 nodes (ms) | 100 | – |\n\
         | mass join, 200 nodes (ms) | 600 | overloaded the host |"
    );
}

#[test]
fn a_peer_is_bold_where_it_beats_any_of_our_columns() {
    let mut all = made_up();
    let rows = [
        (Figure::SteadyTraffic, [267.0, 444.0, 239.0]),
        (Figure::SteadyMemory, [173.0, 521.0, 383.0]),
        (Figure::OneSender, [900.0, 500.0, 600.0]),
        // The page shows three equal figures.
        (Figure::Broadcast, [1.001, 1.001, 1.0]),
    ];
    for (figure, medians) in rows {
        for (column, median) in [Net, Quic, Go].into_iter().zip(medians) {
            all.get_mut(&Slice::Lan).unwrap().add(column, Some(100), [(figure, Some(median))]);
        }
    }

    assert_eq!(
        fill("{table lan SteadyTraffic SteadyMemory OneSender Broadcast}", &all).text,
        "| | UDP and TCP | QUIC | Go memberlist |\n\
         |---|--:|--:|--:|\n\
         | idle traffic per node (B/s) | 267 | 444 | **239** |\n\
         | idle memory per node (B) | 173 | 521 | **383** |\n\
         | messages from one sender (1/s) | 900 | 500 | **600** |\n\
         | broadcast to all (s) | 1.00 | 1.00 | 1.00 |"
    );
}

#[test]
fn the_bare_socket_does_not_count_as_another_library() {
    let mut all = made_up();
    let calls = all.get_mut(&Slice::Calls).unwrap();
    for (column, median) in [(Net, 2.0), (NetAesGcm, 4.0), (Go, 3.0), (Limit, 1.0)] {
        calls.add(column, None, [(Figure::Message4MiB, Some(median))]);
    }

    let text = fill("{table calls Message4MiB}", &all).text;
    assert!(text.ends_with("| 2.00 | 4.00 | **3.00** | 1.00 |"), "{text}");
}

#[test]
fn a_comparison_that_the_results_contradict_is_an_error() {
    let all = made_up();
    let valid = fill("{setting lan nodes} nodes take {less lan Join Net Go}.", &all);
    assert_eq!(valid.text, "100 nodes take 400 ms against 2.00 s.");
    assert!(valid.errors.is_empty());

    let stale = fill("{less lan Join Go Net} and {median lan LostHost Go}", &all);
    let errors = [
        "{less lan Join Go Net}: 2.00 s is not less than 400 ms",
        "{median lan LostHost Go}: Go has no result",
    ];
    assert_eq!(stale.errors, errors);

    assert_eq!(fill("Go is slower{check lan Join Net Go}.", &all).text, "Go is slower.");
    assert_eq!(fill("{check lan Join Go Net}", &all).errors.len(), 1);
}

#[test]
fn only_the_table_of_the_readme_is_replaced() {
    let former = format!("Before\n\n{README_MARK}| former |\n|---|\n\nAfter\n");
    let text = readme(&former, &made_up()).unwrap();
    assert!(text.contains("| LAN: mass join | 400 ms | 600 ms | 2.00 s |\n"), "{text}");
    assert!(text.starts_with("Before\n") && text.ends_with("|\n\nAfter\n"), "{text}");
    assert!(!text.contains("former"), "{text}");
    assert!(readme("no mark", &made_up()).is_err());
}
