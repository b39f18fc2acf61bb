//! Tables for the terminal, Markdown and CSV.

use std::fmt::Write as _;

/// The value of one cell.
#[derive(Clone, PartialEq, Debug)]
pub enum Cell {
    /// Text.
    Text(String),
    /// A count.
    Integer(u64),
    /// A number, with the number of decimals for the terminal.
    Number(f64, usize),
    /// No value.
    Missing,
}

impl Cell {
    /// Creates a cell for a number that may be missing.
    pub fn number(value: Option<f64>, decimals: usize) -> Self {
        value.map_or(Self::Missing, |value| Self::Number(value, decimals))
    }

    fn for_people(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Integer(count) => count.to_string(),
            Self::Number(value, decimals) => format!("{value:.decimals$}"),
            Self::Missing => "-".to_owned(),
        }
    }

    fn for_programs(&self) -> String {
        match self {
            Self::Text(text) => quoted(text),
            Self::Integer(count) => count.to_string(),
            Self::Number(value, _) => value.to_string(),
            Self::Missing => String::new(),
        }
    }
}

/// Quotes a field of a CSV file if necessary.
fn quoted(text: &str) -> String {
    if text.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<usize> for Cell {
    fn from(count: usize) -> Self {
        Self::Integer(count as u64)
    }
}

impl From<u64> for Cell {
    fn from(count: u64) -> Self {
        Self::Integer(count)
    }
}

/// A table with a title and notes.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Table {
    /// The title.
    pub title: String,
    /// The unique names of the columns, with units. Programs find cells by these names.
    pub columns: Vec<String>,
    /// The rows, each as long as `columns`.
    pub rows: Vec<Vec<Cell>>,
    /// Notes below the table.
    pub notes: Vec<String>,
}

impl Table {
    /// Creates an empty table.
    pub fn new(title: impl Into<String>, columns: &[&str]) -> Self {
        let columns: Vec<String> = columns.iter().map(|&column| column.to_owned()).collect();
        let repeated = |(at, column): (usize, &String)| columns[..at].contains(column);
        debug_assert!(!columns.iter().enumerate().any(repeated), "{columns:?}");
        Self { title: title.into(), columns, rows: Vec::new(), notes: Vec::new() }
    }

    /// Adds a row.
    pub fn row(&mut self, cells: impl IntoIterator<Item = Cell>) {
        let row: Vec<Cell> = cells.into_iter().collect();
        debug_assert_eq!(row.len(), self.columns.len(), "{}", self.title);
        self.rows.push(row);
    }

    /// Adds a note.
    pub fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    fn grid(&self) -> (Vec<usize>, Vec<Vec<String>>) {
        let rows: Vec<Vec<String>> =
            self.rows.iter().map(|row| row.iter().map(Cell::for_people).collect()).collect();
        let mut widths: Vec<usize> = self.columns.iter().map(|c| c.chars().count()).collect();
        for row in &rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count());
            }
        }
        (widths, rows)
    }

    fn is_text(&self, column: usize) -> bool {
        self.rows.iter().any(|row| matches!(row.get(column), Some(Cell::Text(_))))
    }

    fn line(&self, widths: &[usize], cells: &[String], separator: &str) -> String {
        let aligned = cells.iter().zip(widths).enumerate().map(|(at, (cell, &width))| {
            if self.is_text(at) { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
        });
        aligned.collect::<Vec<_>>().join(separator)
    }

    /// Formats the table for the terminal.
    pub fn terminal(&self) -> String {
        let (widths, rows) = self.grid();
        let mut out = format!("{}\n\n", self.title);
        let rule: Vec<String> = widths.iter().map(|&width| "-".repeat(width)).collect();
        for row in [&self.columns, &rule].into_iter().chain(&rows) {
            let line = self.line(&widths, row, "  ");
            out.push_str(line.trim_end());
            out.push('\n');
        }
        self.append_notes(&mut out);
        out
    }

    /// Formats the table as Markdown.
    pub fn markdown(&self) -> String {
        let (widths, rows) = self.grid();
        let mut out = format!("### {}\n\n", self.title);
        let rule = (0..widths.len()).map(|at| if self.is_text(at) { ":---" } else { "---:" });
        let _ = writeln!(out, "| {} |", self.line(&widths, &self.columns, " | "));
        let _ = writeln!(out, "| {} |", rule.collect::<Vec<_>>().join(" | "));
        for row in &rows {
            let _ = writeln!(out, "| {} |", self.line(&widths, row, " | "));
        }
        self.append_notes(&mut out);
        out
    }

    fn append_notes(&self, out: &mut String) {
        for note in &self.notes {
            let _ = write!(out, "\n{note}\n");
        }
    }

    /// Appends the table to a CSV file, with one line for each cell: table, row, column, value.
    /// Rows count from 1. Notes have row 0.
    fn append_csv(&self, out: &mut String) {
        let title = quoted(&self.title);
        for (at, row) in self.rows.iter().enumerate() {
            for (column, cell) in self.columns.iter().zip(row) {
                let (row, column, value) = (at + 1, quoted(column), cell.for_programs());
                let _ = writeln!(out, "{title},{row},{column},{value}");
            }
        }
        for note in &self.notes {
            let _ = writeln!(out, "{title},0,note,{}", quoted(note));
        }
    }
}

/// Formats tables as CSV: one header, and a line for each cell, with all digits. The tables have
/// different columns, so this layout gives the whole file one header.
///
/// The header is `table,row,column,value`. Rows count from 1. A table's notes have the row 0 and
/// the column `note`. Unknown values are empty. `explore` adds the table `seeds`, in which the
/// column `broken` is empty for each seed that kept all invariants.
pub(super) fn csv<'a>(tables: impl IntoIterator<Item = &'a Table>) -> String {
    let mut out = "table,row,column,value\n".to_owned();
    tables.into_iter().for_each(|table| table.append_csv(&mut out));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new("Deaths", &["who", "s"]);
        table.row(["a, b".into(), Cell::Number(1.25, 1)]);
        table.row(["c".into(), Cell::Missing]);
        table.note("Seed 1.");
        table
    }

    #[test]
    fn terminal_output_has_aligned_columns() {
        let expected = "Deaths\n\nwho     s\n----  ---\na, b  1.2\nc       -\n\nSeed 1.\n";
        assert_eq!(table().terminal(), expected);
    }

    #[test]
    fn markdown_output_has_a_heading_and_alignment() {
        let markdown = table().markdown();
        assert!(markdown.contains("| :--- | ---: |"), "{markdown}");
        assert!(markdown.starts_with("### Deaths\n"), "{markdown}");
    }

    #[test]
    fn csv_output_has_a_line_for_each_cell_with_all_digits() {
        let mut counts = Table::new("Counts", &["n"]);
        counts.row([u64::MAX.into()]);
        let expected = "table,row,column,value\n\
            Deaths,1,who,\"a, b\"\n\
            Deaths,1,s,1.25\n\
            Deaths,2,who,c\n\
            Deaths,2,s,\n\
            Deaths,0,note,Seed 1.\n\
            Counts,1,n,18446744073709551615\n";
        assert_eq!(csv([&table(), &counts]), expected);
    }
}
