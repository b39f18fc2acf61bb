//! The series that have the fingerprint of a key as their label.

use std::collections::{HashMap, HashSet};

use metrics::Gauge;

use super::catalogue::{KEY_OPENED, KEY_PRIMARY, KEY_SEALED};
use super::registry::{CounterSeries, Name, Registry};
use super::sample::KeyCounts;

/// The number of keys with their own label.
const MAX_KEY_LABELS: usize = 64;
/// The label of all further keys.
const OTHER_KEYS: &str = "other";

#[derive(Default)]
pub(super) struct KeySeries {
    /// The counters of sealed and of opened messages, for the keys in the keyring.
    held: HashMap<String, [CounterSeries; 2]>,
    /// The label of the primary key.
    primary: Option<String>,
    /// All labels in use. Most recorders never remove a label.
    labels: HashSet<String>,
}

impl KeySeries {
    /// Writes the series of these keys, of which the first is primary. In the recorder, removed
    /// keys keep their last value.
    pub(super) fn write(&mut self, registry: &Registry<'_>, keys: &[KeyCounts]) {
        let primary = keys.first().map(|key| self.label(&key.fingerprint));
        let set_primary = |label: &str, value: f64| {
            Name(&KEY_PRIMARY, &[label]).register::<Gauge>(registry).set(value);
        };
        if let Some(former) = self.primary.take_if(|former| Some(former.as_str()) != primary) {
            set_primary(&former, 0.0);
        }
        if let Some(label) = primary {
            set_primary(label, 1.0);
            self.primary = Some(label.to_owned());
        }

        self.held.retain(|held, _| keys.iter().any(|key| key.fingerprint == *held));
        for key in keys {
            let label = [self.label(&key.fingerprint)];
            let names = [Name(&KEY_SEALED, &label), Name(&KEY_OPENED, &label)];
            let new_counters = || names.map(|name| CounterSeries::new(registry, name));
            let [sealed, opened] =
                self.held.entry(key.fingerprint.clone()).or_insert_with(new_counters);
            sealed.write(registry, names[0], key.sealed);
            opened.write(registry, names[1], key.opened);
        }
    }

    /// Returns the label for a key. Members can install keys, so the number of labels is limited.
    fn label<'a>(&mut self, fingerprint: &'a str) -> &'a str {
        if self.labels.len() < MAX_KEY_LABELS {
            self.labels.insert(fingerprint.to_owned());
        }
        if self.labels.contains(fingerprint) { fingerprint } else { OTHER_KEYS }
    }
}
