//! Reads settings from a file, and writes the resulting settings as such a file.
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
//! Flags on the command line override the file, and `agent` overrides `transport`.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use memberlist::any_transport::TransportTuning;
use memberlist::protocol::config_serde::{PRESET, SettingErrors};
use memberlist::{Config, TransportConfig, TransportKind};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::text_file;

/// Two flags, with the names of their fields in the library. `agent` accepts both.
const FIELD_NAMES: [(&str, &str); 2] =
    [("bind_name", "bind_names"), ("show_crashes", "shows_crashes")];

/// The contents of a settings file.
#[derive(Debug, Default)]
pub(crate) struct ConfigFile {
    /// The settings of the node.
    settings: Map<String, Value>,
    /// The entries of `agent`, as flags of the command line.
    pub(crate) flags: Vec<OsString>,
    /// The entries of `transport` that have no flag.
    pub(crate) tuning: TransportTuning,
    /// Whether the file has no text. Such a TOML file is valid, but usually a mistake.
    pub(crate) is_empty: bool,
}

impl ConfigFile {
    pub(crate) fn new(settings: Map<String, Value>, flags: Vec<String>) -> Self {
        Self { settings, flags: flags.into_iter().map(OsString::from).collect(), ..Self::default() }
    }

    /// Reads a file. `known` has the names that are allowed in `agent`.
    pub(crate) fn read(path: &Path, known: &[&str]) -> Result<Self, String> {
        let named = |error: String| format!("--config {}: {error}", path.display());
        let bytes = std::fs::read(path).map_err(|error| named(error.to_string()))?;
        let text = text_file::decode(&bytes).map_err(|error| named(error.to_owned()))?;
        let mut settings = parse(path, text).map_err(named)?;
        let agent = settings.remove("agent").unwrap_or_default();
        let transport = settings.remove("transport");
        let is_empty = text.trim().is_empty();
        let mut file = Self { settings, is_empty, ..Self::default() };
        let transport = transport.map(TransportConfig::deserialize).transpose();
        let transport = transport.map_err(|error| format!("`transport`: {error}"));
        match (transport, flags(&agent, known)) {
            (Ok(None), Ok(flags)) => file.flags = flags,
            (Ok(Some(transport)), Ok(flags)) => {
                file.tuning = transport.tuning.clone();
                file.flags = transport_flags(transport);
                file.flags.retain(|flag| !is_switched_off(flag, &agent));
                file.flags.extend(flags);
            }
            // The message also has the errors of the other settings, so that users can correct all of them at once.
            (transport, flags) => {
                let errors = transport.err().into_iter().chain(flags.err());
                let rest = file.config(file.name().unwrap_or("a"), None, &[]).err();
                return Err(named(errors.chain(rest).collect::<Vec<_>>().join("; ")));
            }
        }
        Ok(file)
    }

    /// Returns the name of the node, if the file has it.
    pub(crate) fn name(&self) -> Option<&str> {
        self.settings.get("name")?.as_str()
    }

    /// Returns the settings of the node. `name`, `preset` and `keys` override those of the file.
    pub(crate) fn config(
        &self,
        name: &str,
        preset: Option<&str>,
        keys: &[&str],
    ) -> Result<Config, String> {
        let mut settings = self.settings.clone();
        settings.insert("name".to_owned(), name.into());
        if let Some(preset) = preset {
            let protocol = settings.entry("protocol").or_insert_with(|| Map::new().into());
            if let Value::Object(protocol) = protocol {
                protocol.insert(PRESET.to_owned(), preset.into());
            }
        }
        if let Some(Value::Object(encryption)) =
            settings.get_mut("encryption").filter(|_| !keys.is_empty())
        {
            encryption.insert("keys".to_owned(), keys.into());
        }
        Config::deserialize(Value::Object(settings)).map_err(|error| error.to_string())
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
        false => toml::from_str(text).map_err(|error| with_hint(toml_error(text, &error))),
    }
}

/// Returns an error text with the line number. The line itself is not repeated, because it may contain a key.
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

/// Converts the table `transport` to flags.
fn transport_flags(config: TransportConfig) -> Vec<OsString> {
    let bind = config.tuning.bind_addrs.iter().flatten().next().unwrap_or(&config.bind_addr);
    let mut flags = vec![format!("--transport={}", config.kind), format!("--bind={bind}")];
    flags.extend(config.advertise_addr.map(|addr| format!("--advertise={addr}")));
    // The other transports always show crashes, and reject the flag.
    if config.shows_crashes && config.kind == TransportKind::Quic {
        flags.push("--show-crashes".to_owned());
    }
    if let Some(tls) = config.tls {
        let file = |path| tls.dir.is_none().then_some(path);
        let files = [
            ("dir", tls.dir.clone()),
            ("cert", file(tls.cert)),
            ("key", file(tls.key)),
            ("ca", file(tls.ca)),
            ("crl", tls.crl),
        ];
        let flag = |(name, path): (&str, Option<PathBuf>)| {
            Some(format!("--tls-{name}={}", path?.display()))
        };
        flags.extend(files.into_iter().filter_map(flag));
        flags.extend(tls.bind_names.then(|| "--bind-name".to_owned()));
    }
    flags.into_iter().map(OsString::from).collect()
}

/// Returns whether `agent` sets a flag to `false`.
fn is_switched_off(flag: &OsString, agent: &Value) -> bool {
    let name = flag.to_string_lossy().trim_start_matches('-').replace('-', "_");
    let field = FIELD_NAMES.iter().find(|(flag, _)| *flag == name).map(|(_, field)| *field);
    [name.as_str()].into_iter().chain(field).any(|name| agent[name] == false)
}

/// Converts the entries of `agent` to flags.
fn flags(agent: &Value, known: &[&str]) -> Result<Vec<OsString>, String> {
    let Value::Object(entries) = agent else {
        return if agent.is_null() {
            Ok(Vec::new())
        } else {
            Err("`agent` is not a table".to_owned())
        };
    };
    let (mut flags, mut errors) = (Vec::new(), SettingErrors::default());
    for (name, value) in entries {
        if name == "name" {
            errors.rule("agent.", name, "stands at the top of the file, not in `agent`");
            continue;
        }
        if !known.contains(&name.as_str()) && FIELD_NAMES.iter().all(|(_, field)| field != name) {
            errors.unknown("agent.", name, known);
            continue;
        }
        let flag = format!("--{}", name.replace('_', "-"));
        let values = match value {
            Value::Array(values) => values.as_slice(),
            value => std::slice::from_ref(value),
        };
        for value in values {
            match value {
                Value::Bool(true) => flags.push(flag.clone()),
                Value::Bool(false) => {}
                Value::String(text) => flags.push(format!("{flag}={text}")),
                Value::Number(number) => flags.push(format!("{flag}={number}")),
                _ => errors.rule("agent.", name, "is not a string, a number or a boolean"),
            }
        }
    }
    errors.into_result::<serde_json::Error>().map_err(|error| error.to_string())?;
    Ok(flags.into_iter().map(OsString::from).collect())
}

/// Returns a settings file that results in the given settings and flags.
pub(crate) fn as_toml(
    config: &Config,
    tuning: &TransportTuning,
    flags: toml::Table,
) -> Result<String, String> {
    let mut settings = serde_json::to_value(config).map_err(|error| error.to_string())?;
    if *tuning != TransportTuning::default() {
        settings["transport"] = serde_json::to_value(tuning).map_err(|error| error.to_string())?;
    }
    let Some(toml::Value::Table(mut table)) = toml_value("", settings)? else {
        return Err("the settings are no table".to_owned());
    };
    // TOML requires values before tables. `toml` reorders them.
    table.insert("agent".to_owned(), toml::Value::Table(flags));
    toml::to_string(&table).map_err(|error| error.to_string())
}

/// Converts a JSON value to TOML. Returns `None` for null, which TOML does not have. Errors name the value by `path`.
fn toml_value(path: &str, value: Value) -> Result<Option<toml::Value>, String> {
    Ok(Some(match value {
        Value::Null => return Ok(None),
        Value::Bool(on) => on.into(),
        Value::String(text) => text.into(),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(whole), _) => whole.into(),
            (None, Some(float)) if number.is_f64() => float.into(),
            _ => return Err(format!("`{path}`: {number} is too large for a TOML file")),
        },
        Value::Array(values) => {
            let values = values.into_iter().filter_map(|value| toml_value(path, value).transpose());
            toml::Value::Array(values.collect::<Result<_, _>>()?)
        }
        Value::Object(entries) => {
            let mut table = toml::Table::new();
            for (name, value) in entries {
                let dot = if path.is_empty() { "" } else { "." };
                if let Some(value) = toml_value(&format!("{path}{dot}{name}"), value)? {
                    table.insert(name, value);
                }
            }
            toml::Value::Table(table)
        }
    }))
}
