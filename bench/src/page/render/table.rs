//! The table of a slice.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_bench_fleet::table::{Spread, Table, grouped, number, scale};

use crate::page::figure::{Column, Figure};
use crate::page::results::{Results, Series, Slice};

/// A cell shows its range if a run differs from the median by more than this share.
const NOTABLE_DEVIATION: f64 = 0.25;

/// One figure at one size of the cluster.
pub(super) struct Row {
    pub(super) figure: Figure,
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

    /// Returns the title without its unit.
    pub(super) fn name(&self, shows_size: bool) -> String {
        let title = self.figure.title();
        match self.nodes {
            Some(nodes) if shows_size => format!("{title}, {} nodes", grouped(nodes)),
            _ => title.to_owned(),
        }
    }

    fn title(&self, shows_size: bool) -> String {
        let title = self.name(shows_size);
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
        let deviation = f64::max(median - least, most - median);
        if deviation > median * NOTABLE_DEVIATION {
            format!("{} ({}–{})", shown(median), shown(least), shown(most))
        } else {
            shown(median)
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
pub(super) fn shown_rows(slice: Slice, results: &Results, figures: &[Figure]) -> Vec<Row> {
    let mut rows: Vec<_> = figures.iter().flat_map(|figure| Row::all(results, *figure)).collect();
    rows.retain(|row| !row.is_zero());
    if slice == Slice::Join {
        // The table of the life cycle has this size.
        rows.retain(|row| row.nodes != Some(results.settings.nodes));
    }
    rows
}

/// Returns whether the rows differ in the size of their cluster.
pub(super) fn has_sizes(rows: &[Row]) -> bool {
    rows.iter().any(|row| row.nodes != rows[0].nodes)
}

/// Returns the table of these figures.
pub(super) fn table(slice: Slice, results: &Results, figures: &[Figure]) -> Table {
    let rows = shown_rows(slice, results, figures);
    let has_sizes = has_sizes(&rows);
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
