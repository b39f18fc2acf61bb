//! A whole settings file, as the agent reads it.

use std::collections::BTreeMap;
use std::fmt;

use memberlist_protocol::config_serde::SettingErrors;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};

use super::read_config;
use crate::log::macros::warn;
use crate::{Config, TransportConfig};

/// The flags of the agent that override common settings of the library.
const NODE_FLAGS: [&str; 7] = ["advertise", "bind", "join", "preset", "transport", "wire", "zone"];

/// The settings of a node and of its transport, from one file (cargo feature `serde`).
///
/// The file has the fields of [`Config`] at its top, and those of [`TransportConfig`] in the table
/// `transport`. An unknown field is an error. The table `agent` has flags of the agent, and is
/// skipped. Flags for keys, certificates or a label are an error too, since a program would start
/// without them. Flags for addresses, seeds or the protocol cause a warning.
///
/// A file that several nodes share can omit `name`. The program then sets `config.name` before the start.
///
/// [The manual](crate::guide::operating#loading-the-file-in-a-program) has an example.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SettingsFile {
    /// The settings of the node.
    pub config: Config,
    /// The settings of the transport, for [`AnyTransport::bind`](crate::AnyTransport::bind).
    pub transport: TransportConfig,
}

impl<'de> Deserialize<'de> for SettingsFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ReadFile)
    }
}

struct ReadFile;

impl<'de> Visitor<'de> for ReadFile {
    type Value = SettingsFile;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table with the settings of a node")
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<SettingsFile, M::Error> {
        let mut transport = TransportConfig::default();
        let config = read_config(map, &["transport", "agent"], false, |name, map, errors| {
            match name {
                "transport" => transport = map.next_value()?,
                "agent" => check_flags(&map.next_value()?, errors),
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(SettingsFile { config, transport })
    }
}

fn check_flags(flags: &BTreeMap<String, IgnoredAny>, errors: &mut SettingErrors) {
    for name in flags.keys() {
        if name.starts_with("tls_") {
            errors.rule("agent.", name, "works only in the agent; use the table `transport.tls`");
        } else if name.starts_with("key") || name.starts_with("join_key") {
            errors.rule("agent.", name, "works only in the agent; use the table `encryption`");
        } else if name == "label" {
            errors.rule("agent.", name, "works only in the agent; write it at the top of the file");
        } else if NODE_FLAGS.contains(&name.as_str()) {
            warn!(
                flag = name,
                "only the agent uses this setting in `[agent]`; this program skips it"
            );
        }
    }
}
