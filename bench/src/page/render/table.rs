//! The table of a slice.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_bench_fleet::table::{Spread, Table, grouped, number, quantity, scale};

use crate::page::figure::{Better, Column, Figure};
use crate::page::results::{Results, Series, Slice};

/// A cell shows its range if a run differs from the median by more than this share.
const NOTABLE_DEVIATION: f64 = 0.25;

/// One figure at one size of the cluster.
pub(super) struct Row {
    figure: Figure,
    pub(super) nodes: Option<usize>,
    pub(super) cells: BTreeMap<Column, Spread>,
}

impl Row {
    /// Returns the rows of a figure, by size.
    pub(super) fn all(results: &Results, figure: Figure) -> Vec<Self> {
        let mut rows = BTreeMap::<_, BTreeMap<_, _>>::new();
        for series in results.series.iter().filter(|series| series.figure == figure) {
            rows.entry(series.nodes).or_default().insert(series.column, series.spread());
        }
        rows.into_iter().map(|(nodes, cells)| Self { figure, nodes, cells }).collect()
    }

    fn is_zero(&self) -> bool {
        self.cells.values().all(|spread| spread.least == 0.0 && spread.most == 0.0)
    }

    /// Returns the divisor and the suffix that suit the geometric mean of the lowest and the
    /// highest median.
    fn scale(&self) -> (f64, &'static str) {
        let medians = || self.cells.values().filter_map(|spread| spread.finite_median());
        let lowest = medians().reduce(f64::min).unwrap_or_default();
        let highest = medians().reduce(f64::max).unwrap_or_default();
        scale(self.figure.unit(), (lowest * highest).sqrt())
    }

    fn title(&self, shows_size: bool) -> String {
        let title = self.figure.title();
        let title = match self.nodes {
            Some(nodes) if shows_size => format!("{title}, {} nodes", grouped(nodes)),
            _ => title.to_owned(),
        };
        match self.scale().1.trim_start() {
            "" => title,
            "/s" => format!("{title} (1/s)"),
            unit => format!("{title} ({unit})"),
        }
    }

    fn cell(&self, column: Column) -> String {
        let Some(&Spread { least, median, most }) = self.cells.get(&column) else {
            return "–".into();
        };
        let (divisor, _) = self.scale();
        let shown = |value: f64| number(self.figure.unit(), value / divisor);
        let mut text = shown(median);
        let is_beaten = |own: &Column| own.is_ours() && self.is_ahead(column, *own);
        if column.is_peer() && self.cells.keys().any(is_beaten) {
            text = format!("**{text}**");
        }

        let deviation = f64::max(median - least, most - median);
        if deviation > median * NOTABLE_DEVIATION {
            text = format!("{text} ({}–{})", shown(least), shown(most));
        }
        text
    }

    /// Returns whether the first column has the better median, in the digits that the page shows.
    fn is_ahead(&self, first: Column, second: Column) -> bool {
        let [first, second] = [first, second].map(|column| self.cells[&column].median);
        let unit = self.figure.unit();
        if quantity(unit, first) == quantity(unit, second) {
            return false;
        }
        match self.figure.better() {
            Better::Less => first < second,
            Better::More => first > second,
            Better::Neither => false,
        }
    }
}

/// Returns whether most mass joins of this size declared running nodes dead. Their figures then
/// describe the host.
pub(super) fn is_overloaded(joins: &Results, column: Column, nodes: Option<usize>) -> bool {
    let key = (Figure::FalseDeaths, column, nodes);
    let is_wanted = |series: &&Series| (series.figure, series.column, series.nodes) == key;
    joins.series.iter().find(is_wanted).is_some_and(|series| series.spread().median > 0.0)
}

/// Returns the rows of these figures, without those that were zero in every run.
fn shown_rows(slice: Slice, results: &Results, figures: &[Figure]) -> Vec<Row> {
    let mut rows: Vec<_> = figures.iter().flat_map(|figure| Row::all(results, *figure)).collect();
    rows.retain(|row| !row.is_zero());
    if slice == Slice::Join {
        // The table of the life cycle has this size.
        rows.retain(|row| row.nodes != Some(results.settings.nodes));
    }
    rows
}

/// Returns the table of these figures.
pub(super) fn table(slice: Slice, results: &Results, figures: &[Figure]) -> Table {
    let rows = shown_rows(slice, results, figures);
    let has_sizes = rows.iter().any(|row| row.nodes != rows[0].nodes);
    let columns: BTreeSet<_> = rows.iter().flat_map(|row| row.cells.keys().copied()).collect();

    let mut table = Table::new(columns.iter().map(|column| column.name()));
    for mut row in rows {
        let nodes = row.nodes;
        let overloaded = |column| slice == Slice::Join && is_overloaded(results, column, nodes);
        // These figures must not determine the row's unit.
        row.cells.retain(|column, _| !overloaded(*column));
        let cell = |&column: &Column| {
            if overloaded(column) { "overloaded the host".into() } else { row.cell(column) }
        };
        table.add_row(&row.title(has_sizes), columns.iter().map(cell));
    }
    table
}
