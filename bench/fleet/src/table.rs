//! The Markdown tables of all benchmarks, and the numbers in their cells.

use std::fmt;

/// A table whose first column has the titles of the rows.
///
/// `{}` prints it in Markdown. `{:#}` also pads the cells, for a terminal.
#[derive(Clone, Debug)]
pub struct Table {
    /// The header, and then the rows.
    lines: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with these columns after the titles.
    pub fn new(columns: impl IntoIterator<Item = impl ToString>) -> Self {
        let mut table = Self { lines: Vec::new() };
        table.add_row("", columns);
        table
    }

    /// Adds a row. Missing cells at its end stay empty.
    pub fn add_row(&mut self, title: &str, cells: impl IntoIterator<Item = impl ToString>) {
        let mut line = vec![title.to_owned()];
        line.extend(cells.into_iter().map(|cell| cell.to_string()));
        if let Some(header) = self.lines.first() {
            line.resize(header.len(), String::new());
        }
        self.lines.push(line);
    }

    fn width(&self, column: usize) -> usize {
        self.lines.iter().map(|line| line[column].chars().count()).max().unwrap_or_default()
    }
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, line) in self.lines.iter().enumerate() {
            if position > 0 {
                writeln!(out)?;
            }
            write!(out, "|")?;
            for (column, cell) in line.iter().enumerate() {
                let width = if out.alternate() { self.width(column) } else { 0 };
                if cell.is_empty() && width == 0 {
                    write!(out, " |")?;
                } else if column == 0 {
                    write!(out, " {cell:<width$} |")?;
                } else {
                    write!(out, " {cell:>width$} |")?;
                }
            }
            if position == 0 {
                write!(out, "\n|---|{}", "--:|".repeat(line.len() - 1))?;
            }
        }
        Ok(())
    }
}

/// The median and the range of several runs. A run without a value counts as infinite.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// The lowest value.
    pub least: f64,
    /// The median.
    pub median: f64,
    /// The highest value.
    pub most: f64,
}

impl Spread {
    /// Summarises the values of the runs. Without runs, all fields are infinite.
    pub fn of(values: &[Option<f64>]) -> Self {
        let mut sorted: Vec<_> = values.iter().map(|it| it.unwrap_or(f64::INFINITY)).collect();
        sorted.sort_by(f64::total_cmp);
        if sorted.is_empty() {
            sorted.push(f64::INFINITY);
        }
        let last = sorted.len() - 1;
        let median = (sorted[last / 2] + sorted[last.div_ceil(2)]) / 2.0;
        Self { least: sorted[0], median, most: sorted[last] }
    }

    /// Returns the median, unless it is infinite.
    pub fn finite_median(self) -> Option<f64> {
        Some(self.median).filter(|median| median.is_finite())
    }
}

/// The unit in which a figure is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are the units")]
pub enum Unit {
    Seconds,
    Bytes,
    BytesPerSecond,
    PerSecond,
    Percent,
    PercentOfCore,
    Factor,
    Count,
}

/// Stands for a figure that a run did not reach.
const UNFINISHED: &str = "not finished";

/// Returns the divisor and the suffix that suit a value.
pub fn scale(unit: Unit, value: f64) -> (f64, &'static str) {
    let scales: &[(f64, &str)] = match unit {
        Unit::Seconds => &[(1e-6, " µs"), (1e-3, " ms"), (1.0, " s")],
        Unit::Bytes => &[(1.0, " B"), (1e3, " kB"), (1e6, " MB"), (1e9, " GB")],
        Unit::BytesPerSecond => &[(1.0, " B/s"), (1e3, " kB/s"), (1e6, " MB/s"), (1e9, " GB/s")],
        Unit::PerSecond => &[(1.0, "/s")],
        Unit::Percent => &[(1.0, " %")],
        Unit::PercentOfCore => &[(1.0, " % of a core")],
        Unit::Factor => &[(1.0, " ×")],
        Unit::Count => &[(1.0, "")],
    };
    *scales.iter().rfind(|(divisor, _)| value >= *divisor).unwrap_or(&scales[0])
}

/// Returns a whole number with commas between the thousands.
pub fn grouped(number: usize) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// Returns a count in full, and any other number with three significant digits.
pub fn number(unit: Unit, value: f64) -> String {
    if !value.is_finite() {
        return UNFINISHED.into();
    }
    if value < 0.0 {
        return format!("-{}", number(unit, -value));
    }
    if unit == Unit::Count || value == 0.0 {
        return grouped(value.round() as usize);
    }
    // The exponent is that of the rounded value, so 9.999 becomes 10.0.
    let rounded: f64 = format!("{value:.2e}").parse().unwrap_or(value);
    match rounded {
        100.0.. => grouped(rounded as usize),
        _ => format!("{rounded:.*}", (2.0 - rounded.log10().floor()) as usize),
    }
}

/// Returns a value with its unit.
pub fn quantity(unit: Unit, value: f64) -> String {
    let (divisor, suffix) = scale(unit, value);
    if value.is_finite() {
        format!("{}{suffix}", number(unit, value / divisor))
    } else {
        UNFINISHED.into()
    }
}

/// Returns the median with its unit, and the range in the same unit if the runs differ.
pub fn with_range(unit: Unit, spread: Spread) -> String {
    let median = quantity(unit, spread.median);
    let (divisor, _) = scale(unit, spread.median);
    let [least, most] = [spread.least, spread.most].map(|value| number(unit, value / divisor));
    match least == most {
        true => median,
        false if spread.median.is_finite() => format!("{median} ({least} to {most})"),
        false => format!("{median} (at best {})", quantity(unit, spread.least)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_form_for_terminals_is_padded() {
        let mut table = Table::new(["a", "b"]);
        table.add_row("join", [100]);
        assert_eq!(format!("{table}"), "| | a | b |\n|---|--:|--:|\n| join | 100 | |");
        assert_eq!(format!("{table:#}"), "|      |   a | b |\n|---|--:|--:|\n| join | 100 |   |");
    }

    #[test]
    fn numbers_have_three_digits_and_a_unit() {
        assert_eq!(quantity(Unit::Seconds, 1.923e-6), "1.92 µs");
        assert_eq!(quantity(Unit::Seconds, 9.999), "10.0 s");
        assert_eq!(quantity(Unit::Bytes, 9.126e9), "9.13 GB");
        assert_eq!(quantity(Unit::PerSecond, 112_804.0), "113,000/s");
        assert_eq!(quantity(Unit::PercentOfCore, 0.028), "0.0280 % of a core");
        assert_eq!(quantity(Unit::Count, 9872.0), "9,872");
        let cell = |runs: [Option<f64>; 3]| with_range(Unit::Seconds, Spread::of(&runs));
        assert_eq!(cell([Some(1.2), Some(0.9), Some(0.5)]), "900 ms (500 to 1,200)");
        assert_eq!(cell([Some(4.0), None, Some(3.0)]), "4.00 s (3.00 to not finished)");
        assert_eq!(cell([None, None, Some(3.0)]), "not finished (at best 3.00 s)");
    }
}
