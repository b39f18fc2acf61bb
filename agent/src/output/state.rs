//! The reports of the `state` commands.

use std::fmt::{self, Display, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use memberlist::StateChange;
use serde::Serialize;

use super::sanitize::{clean, line, lossy};

/// The largest width of a column in characters. A longer name or key shifts only its own row.
const MAX_COLUMN_WIDTH: usize = 40;

/// An answer or an event about member state. Entries are sorted by member and key.
#[derive(Serialize)]
#[serde(tag = "event")]
pub(crate) enum StateReport {
    /// This node has stored the keys. Other members receive them a moment later.
    #[serde(rename = "state_set")]
    Set { name: String, keys: Vec<String> },
    /// This node no longer has the keys. They may have been missing before.
    #[serde(rename = "state_delete")]
    Delete { name: String, keys: Vec<String> },
    #[serde(rename = "state_get")]
    Get { entries: Vec<StateEntry> },
    /// The first report of a watch.
    #[serde(rename = "state_snapshot")]
    Snapshot { prefix: String, entries: Vec<StateEntry> },
    /// The changes since the previous report of a watch. A batch is never split.
    #[serde(rename = "state_change")]
    Change { entries: Vec<StateEntry> },
}

/// One key of the member `name`.
#[derive(Serialize)]
pub(crate) struct StateEntry {
    name: String,
    key: String,
    #[serde(flatten)]
    value: Value,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Value {
    Present {
        bytes: usize,
        text: String,
        /// The exact value if it is not UTF-8, in which case `text` has U+FFFD for the invalid
        /// bytes.
        #[serde(skip_serializing_if = "Option::is_none")]
        base64: Option<String>,
    },
    /// The key was deleted, or has gone with its member. The field is always true.
    Deleted { deleted: bool },
}

impl StateEntry {
    /// Creates an entry. A value of `None` reports a deletion.
    pub(crate) fn new(name: &str, key: &str, value: Option<&[u8]>) -> Self {
        let value = value.map_or(Value::Deleted { deleted: true }, |value| Value::Present {
            bytes: value.len(),
            text: lossy(value),
            base64: str::from_utf8(value).is_err().then(|| BASE64_STANDARD.encode(value)),
        });
        Self { name: name.to_owned(), key: key.to_owned(), value }
    }
}

impl From<&StateChange> for StateEntry {
    fn from(change: &StateChange) -> Self {
        Self::new(change.member.as_str(), &change.key, change.value.as_deref())
    }
}

/// Quotes and escapes a string, so that no value looks like a deletion or controls the terminal.
impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Present { base64: Some(base64), .. } => write!(f, "base64 {base64}"),
            Self::Present { text, .. } => write!(f, "{text:?}"),
            Self::Deleted { .. } => f.write_str("deleted"),
        }
    }
}

impl StateReport {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Set { keys, .. } => line("state", "set", &keys.join(", ")),
            Self::Delete { keys, .. } => line("state", "delete", &keys.join(", ")),
            Self::Get { entries } => table("get", entries),
            Self::Snapshot { entries, .. } => table("snapshot", entries),
            Self::Change { entries } => table("change", entries),
        }
    }
}

/// Formats a title, and a row with the member, the key and the value of each entry.
fn table(step: &str, entries: &[StateEntry]) -> String {
    let width = |of: fn(&StateEntry) -> &str| {
        let widths = entries.iter().map(|entry| clean(of(entry)).chars().count());
        widths.max().unwrap_or(0).min(MAX_COLUMN_WIDTH)
    };
    let names = width(|entry| &entry.name);
    let keys = width(|entry| &entry.key);
    let unit = if entries.len() == 1 { "key" } else { "keys" };
    let mut text = line("state", step, &format!("{} {unit}", entries.len()));
    for StateEntry { name, key, value } in entries {
        let _ = write!(text, "\n  {:<names$}  {:<keys$}  {value}", clean(name), clean(key));
    }
    text
}
