//! The events of a run, and their digest.

use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use memberlist::security::Fingerprint;

/// How much of a run goes to the standard output. The digest always covers everything but the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Detail {
    #[default]
    Nothing,
    Events,
    /// The events, and the start and the end of each message and request.
    Calls,
    /// The calls, and the log of the nodes.
    Log,
}

#[derive(Default)]
pub(crate) struct Journal {
    hasher: DefaultHasher,
    printed: Detail,
    /// The fingerprints of keys in the order of their appearance.
    keys: Vec<String>,
}

impl Journal {
    pub(crate) fn new(printed: Detail) -> Self {
        Self { printed, ..Self::default() }
    }

    pub(crate) fn add(&mut self, detail: Detail, at: Duration, text: impl Display) {
        let line = format!("{:9.3} {}", at.as_secs_f64(), self.name_keys(&text.to_string()));
        line.hash(&mut self.hasher);
        if detail <= self.printed {
            crate::print(line);
        }
    }

    /// Prints a line of a node's log. Its keys get no new numbers, which would change the digest.
    pub(crate) fn print_log_line(&self, at: Duration, line: &str) {
        if self.printed < Detail::Log {
            return;
        }
        let mut line = line.to_owned();
        for (number, key) in self.keys.iter().enumerate() {
            line = line.replace(key, &format!("k{number}"));
        }
        crate::print(format_args!("{:9.3} {line}", at.as_secs_f64()));
    }

    /// Replaces each fingerprint by `k0`, `k1` and so on, since generated keys differ in each run.
    fn name_keys(&mut self, text: &str) -> String {
        let mut named = text.to_owned();
        let words = text.split(|it: char| !it.is_ascii_alphanumeric());
        for word in words.filter(|word| word.parse::<Fingerprint>().is_ok()) {
            let number = self.keys.iter().position(|key| key == word).unwrap_or(self.keys.len());
            if number == self.keys.len() {
                self.keys.push(word.to_owned());
            }
            named = named.replace(word, &format!("k{number}"));
        }
        named
    }

    /// Returns a hash of all lines, and of the digest of the traffic.
    pub(crate) fn digest(&self, traffic: u64) -> u64 {
        let mut hasher = self.hasher.clone();
        traffic.hash(&mut hasher);
        hasher.finish()
    }
}
