//! The summary at the top of the page. All its figures and comparisons are computed.

use memberlist_bench_fleet::table::grouped;

use super::table::Row;
use super::words::{capitalized, list};
use crate::page::figure::{Column, Figure};
use crate::page::results::{AllResults, Slice};

/// The main results, each at the largest size of its slice. `{n}` stands for that size, and `{}` for the median.
const HEADLINES: [(Slice, Figure, &str); 10] = [
    (Slice::LifeCycle, Figure::Join, "In a mass join, {n} nodes list each other after {}"),
    (Slice::Join, Figure::Join, "A join of {n} nodes takes {}"),
    (Slice::LifeCycle, Figure::LastDetection, "All of {n} nodes detect a killed process within {}"),
    (
        Slice::Idle,
        Figure::FirstTraffic,
        "In the first minute after the join, an idle node among {n} sends {}",
    ),
    (Slice::Idle, Figure::SteadyTraffic, "In the steady state, an idle node among {n} sends {}"),
    (Slice::Idle, Figure::SteadyMemory, "An idle node among {n} needs {} of memory"),
    (Slice::Simulation, Figure::SimulatedMemory, "A simulated member among {n} needs {} of memory"),
    (Slice::Partition, Figure::Heal, "After a partition, {n} nodes agree on the members within {}"),
    (Slice::LargeState, Figure::StateChange, "A change of member state reaches {n} members in {}"),
    (
        Slice::Transports,
        Figure::OneSender,
        "One sender delivers small reliable messages at a rate of {}",
    ),
];

/// Returns the main results, and all rows that another library wins.
pub(super) fn summary(all: &AllResults) -> String {
    let headline = |&(slice, figure, template): &(Slice, Figure, &str)| {
        headline(&Row::all(&all[&slice]).into_iter().rfind(|row| row.figure == figure)?, template)
    };
    let headlines: Vec<_> = HEADLINES.iter().filter_map(headline).collect();
    let mut paragraphs = vec![
        "These are the main results of this library over its default transport, UDP and TCP. The \
         best other library stands in brackets."
            .to_owned(),
        headlines.join("\n"),
    ];

    let rows: Vec<_> = all.values().flat_map(Row::all).collect();
    let losses: Vec<_> = rows.iter().filter_map(loss).collect();
    paragraphs.push(match losses.is_empty() {
        true => "No other library has a better median in any row of this page.".into(),
        false => format!("Another library is better in these rows:\n\n{}", losses.join("\n")),
    });
    let transports = [Column::Tcp, Column::Tls, Column::Quic];
    paragraphs.extend(transports.into_iter().filter_map(|column| further_losses(&rows, column)));
    paragraphs.join("\n\n")
}

fn headline(row: &Row, template: &str) -> Option<String> {
    let ours = row.default_column()?;
    let sentence = match row.cells[&ours].median.is_finite() {
        true => template.replace("{}", &row.median(ours)),
        false => format!("Most runs did not finish for the {}", row.title_with_size()),
    };
    let sentence = sentence.replace("{n}", &grouped(row.nodes.unwrap_or_default()));
    let peer = row.best_peer().map(|peer| format!(" ({}: {})", peer.name(), row.median(peer)));
    Some(format!("- {sentence}{}.", peer.unwrap_or_default()))
}

/// Describes a row in which another library beats the default transport.
fn loss(row: &Row) -> Option<String> {
    let ours = row.default_column()?;
    let peer = row.winner_over(ours)?;
    let [a, b] = [ours, peer].map(|column| row.cells[&column]);
    let overlap = a.least <= b.most && b.least <= a.most;
    Some(format!(
        "- {}: {} for {}, and {} for this library.{}",
        capitalized(&row.title_with_size()),
        row.median(peer),
        peer.name(),
        row.median(ours),
        if overlap { " The ranges of the runs overlap." } else { "" },
    ))
}

/// Names the rows that a transport loses, but the default transport does not.
fn further_losses(rows: &[Row], transport: Column) -> Option<String> {
    let is_further = |row: &&Row| row.winner_over(transport).is_some() && loss(row).is_none();
    let titles: Vec<_> = rows.iter().filter(is_further).map(Row::title_with_size).collect();
    let name = transport.name();
    let sentence = format!("Over {name}, this library loses further rows: {}.", list(&titles));
    (!titles.is_empty()).then_some(sentence)
}
