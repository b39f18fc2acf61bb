//! The table of a slice.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_bench_fleet::table::{Spread, Table, grouped, quantity, with_range};

use super::words::list;
use crate::page::figure::{Better, Column, Figure};
use crate::page::results::Results;

/// One figure at one size of the cluster.
pub(super) struct Row {
    pub(super) figure: Figure,
    pub(super) nodes: Option<usize>,
    pub(super) cells: BTreeMap<Column, Spread>,
}

impl Row {
    /// Returns the rows of a slice, by figure and then by size.
    pub(super) fn all(results: &Results) -> Vec<Self> {
        let mut rows = BTreeMap::<_, BTreeMap<_, _>>::new();
        for series in &results.series {
            let cells = rows.entry((series.figure, series.nodes)).or_default();
            cells.insert(series.column, series.spread());
        }
        rows.into_iter().map(|((figure, nodes), cells)| Self { figure, nodes, cells }).collect()
    }

    pub(super) fn title_with_size(&self) -> String {
        match self.nodes {
            Some(nodes) => format!("{} ({} nodes)", self.figure.title(), grouped(nodes)),
            None => self.figure.title().into(),
        }
    }

    /// Returns the column of this library with its default transport.
    pub(super) fn default_column(&self) -> Option<Column> {
        self.cells.keys().copied().find(|column| column.is_default())
    }

    /// Returns the median of a column with its unit.
    pub(super) fn median(&self, column: Column) -> String {
        quantity(self.figure.unit(), self.cells[&column].median)
    }

    /// Returns a number that is lower for a better median.
    fn cost(&self, column: Column) -> f64 {
        let median = self.cells[&column].median;
        if self.figure.better() == Better::More { -median } else { median }
    }

    /// Returns the other library with the best median, among those that finished.
    pub(super) fn best_peer(&self) -> Option<Column> {
        let peers = self.cells.keys().copied().filter(|column| column.is_peer());
        let finished = peers.filter(|peer| self.cost(*peer).is_finite());
        finished.min_by(|a, b| self.cost(*a).total_cmp(&self.cost(*b)))
    }

    /// Returns the best other library if it beats a column, by enough to show in the table.
    pub(super) fn winner_over(&self, column: Column) -> Option<Column> {
        if self.figure.better() == Better::Neither || !self.cells.contains_key(&column) {
            return None;
        }
        let peer = self.best_peer()?;
        let wins = self.cost(peer) < self.cost(column) && self.median(peer) != self.median(column);
        wins.then_some(peer)
    }

    fn is_zero(&self) -> bool {
        self.cells.values().all(|spread| spread.least == 0.0 && spread.most == 0.0)
    }
}

/// Returns the table in Markdown. A sentence after it names the figures that were always zero.
pub(super) fn table(results: &Results) -> String {
    let columns: BTreeSet<_> = results.series.iter().map(|series| series.column).collect();
    let (zeros, rows): (Vec<_>, Vec<_>) = Row::all(results).into_iter().partition(Row::is_zero);
    let has_sizes = rows.iter().any(|row| row.nodes != rows[0].nodes);
    let mut table = Table::new(columns.iter().map(|column| column.name()));
    for row in &rows {
        let cell = |column| match row.cells.get(column) {
            Some(spread) => with_range(row.figure.unit(), *spread),
            None => "–".into(),
        };
        let title = if has_sizes { row.title_with_size() } else { row.figure.title().into() };
        table.add_row(&title, columns.iter().map(cell));
    }
    let mut lines = vec![table.to_string()];

    let title = |zero: &Row| match rows.iter().any(|row| row.figure == zero.figure) {
        true => zero.title_with_size(),
        false => zero.figure.title().into(),
    };
    let mut titles: Vec<_> = zeros.iter().map(title).collect();
    titles.dedup();
    if !titles.is_empty() {
        lines.push(format!("\nThese figures were zero in every run: {}.", list(&titles)));
    }
    for column in &results.cpu_bound {
        lines.push(format!(
            "\nThe CPU limited the figures of {} in at least one run.",
            column.name()
        ));
    }
    lines.join("\n")
}
