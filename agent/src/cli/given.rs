//! The flags that a command line has, as the table `agent` of a settings file.

use std::net::SocketAddr;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use toml::Value;

use crate::serf::handlers::Handler;

/// The flags that a settings file cannot have in `agent`.
const NOT_IN_FILE: [&str; 7] =
    ["config", "config_dir", "config_file", "help", "name", "print_config", "version"];
/// The flags whose values are never printed.
const SECRET: [&str; 1] = ["key"];
/// The flags that are listed with their default too.
const ALWAYS: [&str; 2] = ["join", "json"];

/// Returns the name of a flag in a settings file, unless a file cannot have it.
pub(super) fn name_in_file(flag: &Arg) -> Option<String> {
    Some(flag.get_long()?.replace('-', "_")).filter(|name| !NOT_IN_FILE.contains(&name.as_str()))
}

/// Returns the given flags of a command with their values, except for secrets.
pub(super) fn table(command: &Command, matches: &ArgMatches) -> toml::Table {
    let entry = |flag: &Arg| {
        let name = name_in_file(flag).filter(|name| !SECRET.contains(&name.as_str()))?;
        let id = flag.get_id().as_str();
        let is_given = matches.value_source(id) == Some(ValueSource::CommandLine);
        let mut values =
            (is_given || ALWAYS.contains(&name.as_str())).then(|| values(matches, id))?;
        let value = match flag.get_action() {
            ArgAction::Append => Value::Array(values),
            _ => values.pop()?,
        };
        Some((name, value))
    };
    command.get_arguments().filter_map(entry).collect()
}

/// Returns the values of a flag: in their normal form for some types, and otherwise as they were
/// written.
fn values(matches: &ArgMatches, id: &str) -> Vec<Value> {
    let as_written = || {
        let texts = matches.get_raw(id).into_iter().flatten();
        texts.map(|text| text.to_string_lossy().into_owned().into()).collect()
    };
    typed(matches, id, |on: &bool| *on)
        .or_else(|| typed(matches, id, |number: &u32| i64::from(*number)))
        .or_else(|| typed(matches, id, SocketAddr::to_string))
        .or_else(|| typed(matches, id, humantime::Duration::to_string))
        .or_else(|| typed(matches, id, Handler::to_string))
        .unwrap_or_else(as_written)
}

/// Returns the values of a flag if they have the type `T`.
fn typed<T: Clone + Send + Sync + 'static, V: Into<Value>>(
    matches: &ArgMatches,
    id: &str,
    convert: impl Fn(&T) -> V,
) -> Option<Vec<Value>> {
    Some(matches.try_get_many::<T>(id).ok()??.map(|value| convert(value).into()).collect())
}
