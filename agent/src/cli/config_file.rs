//! Reads settings from a file.
//!
//! A file is TOML or JSON. Its extension decides, or else its first character.
//!
//! | part of the file | contents |
//! |---|---|
//! | top level | the fields of the library's `Config` |
//! | `protocol` | the fields of the protocol's `Config`, and `preset` |
//! | `transport` | the fields of the library's `TransportConfig` |
//! | `agent` | flags of the command line, without dashes at the start and with `_` for other dashes |
//!
//! Flags on the command line override the file, and `agent` overrides the other tables.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction};
use memberlist::protocol::config_serde::{Table, read_table, without_keys};
use memberlist::{Config, EncryptionTable, SettingsFile, TransportConfig};
use serde::de::{
    Deserialize, DeserializeOwned, Deserializer, Error, MapAccess, SeqAccess, Visitor,
};
use serde_json::{Map, Value, json};
use toml_parser::lexer::TokenKind;

use super::file_flags::FileFlags;
use super::{conflicts, given};
use crate::text_file;

const MAX_TOML_DEPTH: usize = 32;
/// Two flags, with the names of their fields in the library. `agent` accepts both.
const FIELD_NAMES: [(&str, &str); 2] = [BIND_NAME, SHOW_CRASHES];
const BIND_NAME: (&str, &str) = ("bind_name", "bind_names");
const SHOW_CRASHES: (&str, &str) = ("show_crashes", "shows_crashes");

/// The contents of a settings file.
#[derive(Debug, Default)]
pub(crate) struct ConfigFile {
    /// The path of the file, for errors.
    pub(crate) path: PathBuf,
    /// The settings of the node, without the tables below.
    pub(crate) settings: Map<String, Value>,
    pub(crate) encryption: Option<EncryptionTable>,
    pub(crate) transport: Option<TransportConfig>,
    /// The entries of `agent`.
    pub(crate) flags: FileFlags,
    /// Whether the file has no text. Such a TOML file is valid, but usually a mistake.
    pub(crate) is_empty: bool,
    /// The warnings about tables that disagree.
    pub(crate) conflicts: Vec<String>,
}

impl ConfigFile {
    /// Reads a file, but none of the files that it names. `known` has the agent's flags.
    pub(crate) fn read(path: &Path, known: &[&Arg]) -> Result<Self, String> {
        let mut file = Self { path: path.to_owned(), ..Self::default() };
        let bytes = text_file::read_settings(path).map_err(|error| file.error(error))?;
        let text = text_file::decode(&bytes).map_err(|error| file.error(error))?;
        file.is_empty = text.trim().is_empty();
        file.settings = parse(path, text).map_err(|error| file.error(error))?;
        file.conflicts = conflicts::find(&Value::Object(file.settings.clone()));

        file.take_tables(known).map_err(|error| file.error(error))?;
        Ok(file)
    }

    /// Moves the tables that flags can change out of `settings`.
    fn take_tables(&mut self, known: &[&Arg]) -> Result<(), String> {
        let agent = self.settings.remove("agent").unwrap_or_else(|| json!({}));
        self.flags = flags(&agent, known)?;
        if let Some(table) = self.settings.remove("transport") {
            self.transport = Some(transport(table, &agent)?);
        }
        if let Some(table) = self.settings.remove("encryption") {
            self.encryption = read_entry("encryption", table)?;
        }
        Ok(())
    }

    /// Returns the text of an error in this file.
    pub(crate) fn error(&self, error: impl fmt::Display) -> String {
        format!("settings file {}: {error}", self.path.display())
    }

    /// Returns the name of the node, if the file has it.
    pub(crate) fn name(&self) -> Option<&str> {
        self.settings.get("name")?.as_str()
    }

    /// Returns the settings of the node, without name and keys. `preset` overrides that of the
    /// file.
    pub(crate) fn config(&self, preset: Option<&str>) -> Result<Config, String> {
        let mut settings = self.settings.clone();
        // Flags can replace the name, so it's validated later. A wrong type must fail here.
        if self.name().is_some() {
            settings.remove("name");
        }
        if let Some(preset) = preset {
            let protocol = settings.entry("protocol").or_insert_with(|| Map::new().into());
            if let Value::Object(protocol) = protocol {
                protocol.insert("preset".to_owned(), preset.into());
            }
        }
        let read = SettingsFile::deserialize(Value::Object(settings));
        read.map(|file| file.config).map_err(|error| error.to_string())
    }
}

/// Parses the text of a file as TOML or JSON.
fn parse(path: &Path, text: &str) -> Result<Map<String, Value>, String> {
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    // TOML never begins with a brace.
    let looks_like_json = text.trim_start().starts_with('{');
    let is_json = extension == "json" || (extension != "toml" && looks_like_json);
    let with_hint = |error: String| match (is_json, looks_like_json) {
        (true, false) => format!("{error}; the file is read as JSON because of its name"),
        (false, true) => format!("{error}; the file is read as TOML because of its name"),
        _ => error,
    };
    match is_json {
        true if text.trim().is_empty() => Err("the file is empty".to_owned()),
        true => serde_json::from_str(text)
            .map_err(|error| with_hint(error.to_string()))
            .and_then(Unique::table),
        false if toml_depth(text) > MAX_TOML_DEPTH => {
            Err(with_hint(format!("a setting is nested more than {MAX_TOML_DEPTH} levels deep")))
        }
        false => toml::from_str(text).map_err(|error| with_hint(toml_error(text, &error))),
    }
}

/// Returns how deeply a table header or entry nests. The parser limits dotted keys and inline
/// tables separately, so their combination can overflow the stack.
fn toml_depth(text: &str) -> usize {
    let mut depth = 0;
    let mut deepest = 0;
    let mut open_brackets = Vec::new();
    for token in toml_parser::Source::new(text).lex() {
        match token.kind() {
            TokenKind::Dot => depth += 1,
            TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => {
                depth += 1;
                open_brackets.push(depth);
            }
            TokenKind::RightCurlyBracket | TokenKind::RightSquareBracket => {
                open_brackets.pop();
            }
            TokenKind::Comma => depth = open_brackets.last().copied().unwrap_or(0),
            TokenKind::Newline if open_brackets.is_empty() => depth = 0,
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Returns an error text with the line number. The line itself is not repeated, because it may
/// contain a key.
fn toml_error(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    match before {
        Some(before) => {
            format!("line {}: {}", before.matches('\n').count() + 1, error.message().trim_end())
        }
        None => error.message().trim_end().to_owned(),
    }
}

/// A JSON value without duplicate names. `serde_json` alone would silently use the last of them.
struct Unique(Value);

impl Unique {
    fn table(self) -> Result<Map<String, Value>, String> {
        match self.0 {
            Value::Object(entries) => Ok(entries),
            _ => Err("the settings are not a table".to_owned()),
        }
    }
}

impl<'de> Deserialize<'de> for Unique {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ReadUnique).map(Self)
    }
}

struct ReadUnique;

impl<'de> Visitor<'de> for ReadUnique {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E: Error>(self, on: bool) -> Result<Value, E> {
        Ok(on.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut list: S) -> Result<Value, S::Error> {
        let mut values = Vec::new();
        while let Some(Unique(value)) = list.next_element()? {
            values.push(value);
        }
        Ok(Value::Array(values))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Value, M::Error> {
        let mut entries = Map::new();
        while let Some((name, Unique(value))) = map.next_entry::<String, Unique>()? {
            if entries.contains_key(&name) {
                return Err(M::Error::custom(format!("`{name}` is given twice")));
            }
            entries.insert(name, value);
        }
        Ok(Value::Object(entries))
    }
}

/// Reads an optional table, so that errors start with its name.
fn read_entry<T: DeserializeOwned>(name: &str, value: Value) -> Result<Option<T>, String> {
    let read: Result<BTreeMap<String, Option<Table<T>>>, _> =
        read_table(json!({ name: value }), SettingsFile::misplaced);
    let table = read.map_err(|error| error.to_string())?.into_values().flatten().next();
    Ok(table.map(|table| table.0))
}

/// Reads the table `transport`. Its `tls` may lack files, which flags then add.
fn transport(mut table: Value, agent: &Value) -> Result<TransportConfig, String> {
    let tls = table.as_object_mut().and_then(|table| table.remove("tls")).unwrap_or_default();
    let file = SettingsFile::deserialize(json!({ "transport": table }));
    let mut config = file.map_err(|error| error.to_string())?.transport;
    config.tls = read_entry("transport.tls", tls)?;

    // No flag switches these two off, but `agent` can.
    let is_off = |(flag, field): (&str, &str)| agent[flag] == false || agent[field] == false;
    config.shows_crashes &= !is_off(SHOW_CRASHES);
    if let Some(tls) = &mut config.tls {
        tls.bind_names &= !is_off(BIND_NAME);
    }
    Ok(config)
}

/// Converts the entries of `agent` to flags.
fn flags(agent: &Value, known: &[&Arg]) -> Result<FileFlags, String> {
    let entries = agent.as_object().ok_or("`agent` is not a table")?;
    let mut flags = FileFlags::default();
    for (name, value) in entries {
        if name == "name" {
            return Err("`agent.name` belongs at the top of the file, not in `agent`".to_owned());
        }
        let renamed = FIELD_NAMES.iter().find(|(_, field)| field == name);
        let flag = renamed.map_or(name.as_str(), |(flag, _)| flag);
        let entry = without_keys(&format!("`agent.{name}`"));
        let is_named = |arg: &&&Arg| given::name_in_file(arg).is_some_and(|it| it == flag);
        let Some(arg) = known.iter().find(is_named) else {
            let misplaced = SettingsFile::misplaced(&format!("agent.{name}"));
            let reason = misplaced.as_deref().unwrap_or("unknown field; --help lists the flags");
            return Err(format!("{entry}: {reason}"));
        };

        let flag = format!("--{}", flag.replace('_', "-"));
        let values = match value {
            Value::Array(values) if matches!(arg.get_action(), ArgAction::Append) => values,

            value => std::slice::from_ref(value),
        };
        for value in values {
            match value {
                Value::Bool(_) if arg.get_action().takes_values() => {
                    return Err(format!("{entry} needs a value, not a boolean"));
                }
                Value::Bool(true) => flags.push(&entry, flag.clone()),
                Value::Bool(false) => {}
                Value::String(text) => flags.push(&entry, format!("{flag}={text}")),
                Value::Number(number) => flags.push(&entry, format!("{flag}={number}")),
                _ => return Err(format!("{entry} is not a string, a number or a boolean")),
            }
        }
    }
    Ok(flags)
}
