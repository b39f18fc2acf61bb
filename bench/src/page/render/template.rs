//! Fills the placeholders of the page's text from the results.
//!
//! | placeholder | becomes |
//! |---|---|
//! | `{table SLICE FIGURE…}` | a table with these rows |
//! | `{median SLICE FIGURE COLUMN}` | one median |
//! | `{less SLICE FIGURE A B}` | the medians of two columns; the sentence around it claims that A is less than B |
//! | `{check SLICE FIGURE A B}` | no text; the claim is checked as for `less` |
//! | `{setting SLICE FIELD}` | a field of the slice's settings |
//! | `{wan}`, `{congestion_control}`, `{versions}`, `{machine SLICE}` | the conditions of the measurements |

use std::collections::BTreeMap;

use clap::ValueEnum;
use memberlist_bench_fleet::table::quantity;
use serde::de::DeserializeOwned;

use super::table::table;
use super::words::list;
use crate::cluster::network::{LOSS_PERCENT, MEGABITS_PER_S, ROUND_TRIP_MS};
use crate::cluster::report::Machine;
use crate::page::figure::Figure;
use crate::page::results::{AllResults, Slice};

/// A text with its figures.
#[derive(Debug, Default)]
pub(in crate::page) struct Filled {
    pub(in crate::page) text: String,
    /// The placeholders that the results do not support, each with the reason. They stay in the
    /// text.
    pub(in crate::page) errors: Vec<String>,
}

pub(super) fn fill(template: &str, all: &AllResults) -> Filled {
    let mut filled = Filled::default();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('{') {
        let (placeholder, after) = after.split_once('}').unwrap_or((after, ""));
        filled.text.push_str(before);
        match expand(placeholder, all) {
            Ok(text) => filled.text.push_str(&text),
            Err(error) => {
                filled.text.push_str(&format!("{{{placeholder}}}"));
                filled.errors.push(format!("{{{placeholder}}}: {error}"));
            }
        }
        rest = after;
    }
    filled.text.push_str(rest);
    filled
}

fn expand(placeholder: &str, all: &AllResults) -> Result<String, String> {
    let words: Vec<_> = placeholder.split_whitespace().collect();
    match words[..] {
        ["table", slice, ref figures @ ..] => {
            let slice = Slice::from_str(slice, false)?;
            let figures = figures.iter().copied().map(variant).collect::<Result<Vec<_>, _>>()?;
            Ok(table(slice, &all[&slice], &figures).to_string())
        }
        ["median", slice, figure, column] => Ok(median(all, slice, figure, column)?.1),
        ["less", slice, figure, lower, higher] => {
            let (lower, lower_text) = median(all, slice, figure, lower)?;
            let (higher, higher_text) = median(all, slice, figure, higher)?;
            if lower >= higher {
                return Err(format!("{lower_text} is not less than {higher_text}"));
            }
            Ok(format!("{lower_text} against {higher_text}"))
        }
        ["check", slice, figure, lower, higher] => {
            expand(&format!("less {slice} {figure} {lower} {higher}"), all)?;
            Ok(String::new())
        }
        ["setting", slice, field] => {
            let settings = serde_json::json!(all[&Slice::from_str(slice, false)?].settings);
            Ok(settings.get(field).ok_or("the settings have no such field")?.to_string())
        }
        ["wan"] => Ok(format!(
            "round trips of {ROUND_TRIP_MS} ms, {LOSS_PERCENT} % loss and {MEGABITS_PER_S} Mbit/s"
        )),
        ["congestion_control"] => Ok(all[&Slice::Distance].machine.congestion_control.clone()),
        ["versions"] => Ok(versions(all)),
        ["machine", slice] => {
            let Machine { processor, cores, .. } = &all[&Slice::from_str(slice, false)?].machine;
            Ok(format!("`{slice}`: {cores} cores, {processor}"))
        }
        _ => Err("unknown placeholder".into()),
    }
}

/// Parses the name of a figure or a column.
fn variant<T: DeserializeOwned>(name: &str) -> Result<T, String> {
    serde_json::from_value(name.into()).map_err(|_| format!("unknown name {name}"))
}

/// Returns a median, as a number and as text with its unit.
fn median(
    all: &AllResults,
    slice: &str,
    figure: &str,
    column: &str,
) -> Result<(f64, String), String> {
    let figure: Figure = variant(figure)?;
    let spread = all[&Slice::from_str(slice, false)?].spread(figure, variant(column)?);
    let median = spread.and_then(|spread| spread.finite_median());
    let median = median.ok_or_else(|| format!("{column} has no result"))?;
    Ok((median, quantity(figure.unit(), median)))
}

fn versions(all: &AllResults) -> String {
    let versions: BTreeMap<_, _> = all.values().flat_map(|results| &results.versions).collect();
    let versions = versions.iter().map(|(column, version)| format!("{} {version}", column.name()));
    // `bench/peers/state/Cargo.toml` pins this version.
    list(&versions.chain(["chitchat 0.13".into()]).collect::<Vec<_>>())
}
