//! Numbers with their units, lists, and line breaks.

use crate::page::figure::Unit;
use crate::page::results::Spread;

const LINE_WIDTH: usize = 130;
/// Stands for a figure that a run did not reach.
const UNFINISHED: &str = "not finished";

/// Returns the divisor and the suffix that suit a value.
fn scale(unit: Unit, value: f64) -> (f64, &'static str) {
    let scales: &[(f64, &str)] = match unit {
        Unit::Seconds => &[(1e-6, " µs"), (1e-3, " ms"), (1.0, " s")],
        Unit::Bytes => &[(1.0, " B"), (1e3, " kB"), (1e6, " MB"), (1e9, " GB")],
        Unit::BytesPerSecond => &[(1.0, " B/s"), (1e3, " kB/s"), (1e6, " MB/s"), (1e9, " GB/s")],
        Unit::PerSecond => &[(1.0, "/s")],
        Unit::PercentOfCore => &[(1.0, " % of a core")],
        Unit::Factor => &[(1.0, " ×")],
        Unit::Count => &[(1.0, "")],
    };
    *scales.iter().rfind(|(divisor, _)| value >= *divisor).unwrap_or(&scales[0])
}

/// Returns a whole number with commas between the thousands.
pub(super) fn grouped(number: usize) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// Returns a count in full, and any other number with three significant digits.
fn number(unit: Unit, value: f64) -> String {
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
pub(super) fn quantity(unit: Unit, value: f64) -> String {
    let (divisor, suffix) = scale(unit, value);
    match value.is_finite() {
        true => format!("{}{suffix}", number(unit, value / divisor)),
        false => UNFINISHED.into(),
    }
}

/// Returns the median with its unit, and the range in the same unit if the runs differ.
pub(super) fn with_range(unit: Unit, spread: Spread) -> String {
    let median = quantity(unit, spread.median);
    let (divisor, _) = scale(unit, spread.median);
    let [least, most] = [spread.least, spread.most].map(|value| number(unit, value / divisor));
    match least == most {
        true => median,
        false if spread.median.is_finite() => format!("{median} ({least} to {most})"),
        false => format!("{median} (at best {})", quantity(unit, spread.least)),
    }
}

/// Returns "a, b and c". If an item contains a comma or an "and", semicolons separate the items.
pub(super) fn list(items: &[String]) -> String {
    let is_ambiguous = items.iter().any(|item| item.contains(", ") || item.contains(" and "));
    match items {
        [] => String::new(),
        [only] => only.clone(),
        _ if is_ambiguous => items.join("; "),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}

pub(super) fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}

/// Breaks the lines of paragraphs and list items. Tables stay as they are.
pub(super) fn wrapped(markdown: &str) -> String {
    let mut text = String::new();
    for line in markdown.lines() {
        let indent = if line.starts_with("- ") { "  " } else { "" };
        let mut width = 0;
        for word in line.split(' ') {
            let length = word.chars().count();
            if width + 1 + length > LINE_WIDTH && !line.starts_with('|') {
                text.push('\n');
                text.push_str(indent);
                width = indent.len();
            } else if width > 0 {
                text.push(' ');
                width += 1;
            }
            text.push_str(word);
            width += length;
        }
        text.push('\n');
    }
    text
}
