//! Field formats in the `dns` and `metrics` tables, for `#[serde(with)]`.

pub(crate) mod duration {
    use std::time::Duration;

    use memberlist_protocol::config_serde::DurationString;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        DurationString(*time).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        DurationString::deserialize(from).map(Into::into)
    }
}

/// A map of strings, sorted by name.
#[cfg(feature = "metrics")]
pub(crate) mod pairs {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    type Pairs = Vec<(String, String)>;

    pub(crate) fn serialize<S: Serializer>(pairs: &Pairs, to: S) -> Result<S::Ok, S::Error> {
        pairs.iter().cloned().collect::<BTreeMap<_, _>>().serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Pairs, D::Error> {
        BTreeMap::deserialize(from).map(Vec::from_iter)
    }
}
