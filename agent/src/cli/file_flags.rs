//! The flags that a settings file has, and their names in errors.

use std::collections::BTreeMap;
use std::ffi::OsString;

/// The flags from the table `agent`, or from the options of a Serf agent.
#[derive(Debug, Default)]
pub(crate) struct FileFlags {
    words: Vec<OsString>,
    /// The entry of the file for each flag.
    entries: BTreeMap<String, String>,
}

impl FileFlags {
    /// Adds a word such as `--bind=10.0.0.1`. `entry` names its place in the file.
    pub(crate) fn push(&mut self, entry: &str, word: String) {
        self.entries.insert(leading_flag(&word).to_owned(), entry.to_owned());
        self.words.push(word.into());
    }

    pub(crate) fn words(&self) -> &[OsString] {
        &self.words
    }

    /// Records that the command line has these words. Their flags then keep their names in errors.
    pub(crate) fn note_typed(&mut self, words: &[OsString]) {
        for word in words {
            self.entries.remove(leading_flag(&word.to_string_lossy()));
        }
    }

    /// Replaces the flags in an error by the entries of the file, since the user has not typed
    /// them.
    pub(crate) fn rename_in(&self, error: &str) -> String {
        let mut renamed = String::new();
        let mut rest = error;
        while let Some(start) = rest.find("--") {
            let flag = leading_flag(&rest[start..]);
            renamed.push_str(&rest[..start]);
            rest = &rest[start + flag.len()..];

            let entry = self.entries.get(flag);
            // clap quotes a flag together with the placeholder of its value.
            if entry.is_some() && renamed.ends_with('\'') {
                renamed.pop();
                rest = rest.split_once('\'').map_or(rest, |(_, after)| after);
            }
            renamed.push_str(entry.map_or(flag, String::as_str));
        }
        renamed + rest
    }
}

fn leading_flag(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next().unwrap_or(text)
}
