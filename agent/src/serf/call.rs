//! The input and the environment of a script, as Serf provides them.

use std::fmt::Write;

use memberlist_serf::{Member, Query, Tags};

/// The input of a script: an event, or several changes of members.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Call {
    pub(super) kind: &'static str,
    /// The name of the event or query.
    pub(super) name: Option<String>,
    pub(super) time: u64,
    pub(super) input: Vec<u8>,
    pub(super) query: Option<Query>,
}

impl Call {
    pub(super) fn members(kind: &'static str, members: &[Member]) -> Self {
        let mut input = String::new();
        for member in members {
            let tags: Vec<String> =
                member.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
            let role = member.tags.get("role").map_or("", String::as_str);
            let columns =
                [&member.name, &member.addr.ip().to_string(), role, &tags.join(",")].map(column);
            // Writing to a string cannot fail.
            let _ = writeln!(input, "{}", columns.join("\t"));
        }
        Self { kind, name: None, time: 0, input: input.into(), query: None }
    }

    pub(super) fn named(kind: &'static str, name: &str, time: u64, payload: &[u8]) -> Self {
        let mut input = payload.to_vec();
        // `read` in a shell needs the end of the line.
        if input.last().is_some_and(|last| *last != b'\n') {
            input.push(b'\n');
        }
        Self { kind, name: Some(name.to_owned()), time, input, query: None }
    }

    pub(super) fn environment(&self, own: &str, tags: &Tags) -> Vec<(String, String)> {
        let mut all = vec![
            ("SERF_EVENT".to_owned(), self.kind.to_owned()),
            ("SERF_SELF_NAME".to_owned(), own.to_owned()),
            ("SERF_SELF_ROLE".to_owned(), tags.get("role").cloned().unwrap_or_default()),
        ];
        for (key, value) in tags {
            let key = key.to_uppercase();
            let key = key.replace(|c: char| !(c.is_ascii_alphanumeric() || c == '_'), "_");
            all.push((format!("SERF_TAG_{key}"), value.clone()));
        }
        if let Some(name) = &self.name {
            let (event, time) = match self.kind {
                "query" => ("SERF_QUERY_NAME", "SERF_QUERY_LTIME"),
                _ => ("SERF_USER_EVENT", "SERF_USER_LTIME"),
            };
            all.push((event.to_owned(), name.clone()));
            all.push((time.to_owned(), self.time.to_string()));
        }
        // The system accepts no zero bytes there.
        all.into_iter().map(|(key, value)| (key, value.replace('\0', ""))).collect()
    }
}

/// Returns a string as a column. Tabs and line breaks separate columns and lines.
fn column(text: &str) -> String {
    text.replace('\t', "\\t").replace('\n', "\\n")
}
