//! Per-key metrics, labelled by fingerprint.

use std::collections::{HashMap, HashSet};

use super::catalogue::{KEY_OPENED, KEY_PRIMARY, KEY_SEALED};
use super::registry::{CounterSeries, Name, Registry};
use super::sample::KeyCounts;

const MAX_KEY_LABELS: usize = 64;
/// The label shared by all keys beyond `MAX_KEY_LABELS`.
const OTHER_KEYS: &str = "other";

#[derive(Default)]
pub(super) struct KeySeries {
    /// The encryption and decryption counters for each key in the keyring.
    held: HashMap<String, [CounterSeries; 2]>,
    /// The primary key's label.
    primary: Option<String>,
    /// Every label used so far. Most recorders never forget one.
    labels: HashSet<String>,
}

impl KeySeries {
    /// `keys` must start with the primary key. Removed keys keep their last value in the recorder.
    pub(super) fn write(&mut self, registry: &Registry<'_>, keys: &[KeyCounts]) {
        let primary = keys.first().map(|key| self.label(&key.fingerprint));
        let set_primary = |label: &str, value: f64| {
            Name(&KEY_PRIMARY, &[label]).gauge(registry).set(value);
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

    /// Bounds the label cardinality, because peers can install any number of keys.
    fn label<'a>(&mut self, fingerprint: &'a str) -> &'a str {
        if self.labels.len() < MAX_KEY_LABELS {
            self.labels.insert(fingerprint.to_owned());
        }
        if self.labels.contains(fingerprint) { fingerprint } else { OTHER_KEYS }
    }
}
