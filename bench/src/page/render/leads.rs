//! The list of the page's rows in which another library is ahead.

use memberlist_bench_fleet::table::quantity;

use super::table::{Row, has_sizes};
use crate::page::figure::{Better, Column};

/// The rows of one table of the page.
pub(super) struct Section<'a> {
    pub(super) heading: &'a str,
    pub(super) rows: Vec<Row>,
}

/// Returns a table with each row in which a peer is ahead of any column of this library.
pub(super) fn leads(sections: &[Section<'_>]) -> String {
    let mut lines =
        vec!["| table | row | best other library | ahead of |\n|---|---|---|---|".to_owned()];
    for section in sections {
        for row in &section.rows {
            let Some((peer, behind)) = lead(row) else { continue };
            let name = row.name(has_sizes(&section.rows));
            lines.push(format!("| {} | {name} | {} | {behind} |", section.heading, peer.name()));
        }
    }
    lines.join("\n")
}

/// Returns the best peer of a row, and the names of the columns that it beats, if there are any.
fn lead(row: &Row) -> Option<(Column, String)> {
    let columns = || row.cells.keys().copied();
    let better_one = |best, other| if is_ahead(row, other, best) { other } else { best };
    let peer = columns().filter(|column| column.is_peer()).reduce(better_one)?;

    let ours = || columns().filter(|column| column.is_ours());
    let behind: Vec<_> = ours().filter(|own| is_ahead(row, peer, *own)).map(Column::name).collect();
    match behind.len() {
        0 => None,
        count if count > 1 && count == ours().count() => Some((peer, "all".into())),
        _ => Some((peer, behind.join("; "))),
    }
}

/// Returns whether the first column has the better median, in the digits that the page shows.
fn is_ahead(row: &Row, first: Column, second: Column) -> bool {
    let [first, second] = [first, second].map(|column| row.cells[&column].median);
    let unit = row.figure.unit();
    if quantity(unit, first) == quantity(unit, second) {
        return false;
    }
    match row.figure.better() {
        Better::Less => first < second,
        Better::More => first > second,
        Better::Neither => false,
    }
}
