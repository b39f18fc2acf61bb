//! Turns the results of all slices into the page, its plot, and the table of the README.

mod table;
mod template;
#[cfg(test)]
pub(super) mod tests;
mod words;

use std::collections::BTreeSet;

use memberlist_bench_fleet::table::{Table, quantity};

use self::table::{Row, is_overloaded};
use self::template::Filled;
use self::words::{capitalized, unwrapped, wrapped};
use super::figure::{Column, Figure};
use super::results::{AllResults, Results, Slice};
use crate::plot::{self, Plot};

/// The README line that precedes the table.
const README_MARK: &str = "<!-- `bench page` writes this table. -->\n\n";
const README_COLUMNS: [Column; 3] = [Column::Net, Column::Quic, Column::Go];
/// The README's rows. They include each subject in which Go is best.
const README_LAN_ROWS: [Figure; 4] =
    [Figure::Join, Figure::SteadyMemory, Figure::SteadyTraffic, Figure::FirstMessage];
const README_WAN_ROWS: [(Slice, Figure); 7] = [
    (Slice::Distance, Figure::LastDetection),
    (Slice::Distance, Figure::LostHost),
    (Slice::Distance, Figure::SteadyTraffic),
    (Slice::Distance, Figure::FirstMessage),
    (Slice::Distance, Figure::BroadcastCost),
    (Slice::Regions, Figure::RegionCost),
    (Slice::Distance, Figure::BroadcastsAfterCut),
];

/// Returns the page in Markdown. `all` must have every slice.
pub(super) fn page(all: &AllResults) -> Filled {
    let filled = template::fill(&unwrapped(include_str!("page.txt")), all);
    Filled { text: wrapped(&filled.text), ..filled }
}

/// Returns the README with a new table of figures.
pub(super) fn readme(former: &str, all: &AllResults) -> Result<String, String> {
    let (before, rest) = former
        .split_once(README_MARK)
        .ok_or_else(|| format!("the README lacks the line {}", README_MARK.trim_end()))?;
    let (_, after) = rest.split_once("\n\n").unwrap_or_default();

    let mut table = Table::new(README_COLUMNS.map(Column::name));
    for figure in README_LAN_ROWS {
        let title = format!("LAN: {}", figure.title());
        table.add_row(&title, readme_cells(&all[&Slice::Lan], figure));
    }
    for (slice, figure) in README_WAN_ROWS {
        let title = format!("WAN: {}", figure.title());
        table.add_row(&title, readme_cells(&all[&slice], figure));
    }
    Ok(format!("{before}{README_MARK}{table}\n\n{after}"))
}

/// Returns the medians of a row.
fn readme_cells(results: &Results, figure: Figure) -> [String; 3] {
    README_COLUMNS.map(|column| match results.spread(figure, column) {
        Some(spread) => quantity(figure.unit(), spread.median),
        None => "–".into(),
    })
}

/// Draws the medians of the mass joins in SVG.
pub(super) fn plot(joins: &Results) -> Result<String, String> {
    let columns: BTreeSet<_> = joins.series.iter().map(|series| series.column).collect();
    let plot = |figure: Figure, unit, divisor| {
        let rows = Row::all(joins, figure);
        let line = |column: &Column| {
            let is_valid = |row: &&Row| !is_overloaded(joins, *column, row.nodes);
            let point = |row: &Row| Some((row.nodes?, *row.cells.get(column)?));
            (column.name().to_owned(), rows.iter().filter(is_valid).filter_map(point).collect())
        };
        let lines = columns.iter().map(line).collect();
        Plot { title: capitalized(figure.title()), unit, divisor, lines }
    };
    plot::draw(&[plot(Figure::Join, "seconds", 1.0), plot(Figure::JoinMemory, "kB", 1e3)])
}
