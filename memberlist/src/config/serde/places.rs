//! Finds the table in which a setting belongs. A line that is appended to a TOML file lands in its
//! last table, whichever that is.

use memberlist_protocol::Lifeguard;
use memberlist_protocol::config_serde::ProtocolTable;
use serde::de::{DeserializeOwned, Deserializer, Error, Visitor, value};

use super::NodeTable;

/// Returns each table's path and the names of its settings.
fn tables() -> Vec<(&'static str, &'static [&'static str])> {
    vec![
        ("", fields_of::<NodeTable>()),
        ("protocol", fields_of::<ProtocolTable>()),
        ("protocol.lifeguard", fields_of::<Lifeguard>()),
        #[cfg(feature = "encryption")]
        ("encryption", fields_of::<super::encryption_table::EncryptionTable>()),
        #[cfg(feature = "metrics")]
        ("metrics", fields_of::<crate::metrics::Metrics>()),
        #[cfg(feature = "metrics")]
        ("metrics.labels", &[]),
        #[cfg(feature = "dns")]
        ("dns", fields_of::<crate::Dns>()),
        #[cfg(any(feature = "net", feature = "_tcp", feature = "_quic"))]
        ("transport", fields_of::<crate::any_transport::TransportTable>()),
        #[cfg(any(feature = "net", feature = "_tcp", feature = "_quic"))]
        ("transport.tls", fields_of::<crate::any_transport::TlsPaths>()),
        ("agent", &[]),
    ]
}

/// Returns the error for a setting such as `transport.seeds`, if only other tables have that name.
pub(super) fn misplaced(path: &str) -> Option<String> {
    let (table, name) = path.rsplit_once('.').unwrap_or(("", path));
    let tables = tables();
    let (_, own_names) = tables.iter().find(|(path, _)| *path == table)?;
    // `transport.tls.keys` is a misspelt `key`, which the list of expected names shows.
    if own_names.iter().any(|own| own.trim_end_matches('s') == name.trim_end_matches('s')) {
        return None;
    }

    let describe = |(path, _): &(&str, _)| match *path {
        "" => "at the top of the file, before the first table".to_owned(),
        path => format!("in `[{path}]`"),
    };
    let homes = tables.iter().filter(|(_, names)| names.contains(&name));
    let places: Vec<String> = homes.map(describe).collect();
    (!places.is_empty()).then(|| format!("unknown field; it belongs {}", places.join(", or ")))
}

/// Returns the names that a derived struct accepts.
fn fields_of<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut fields: &[&str] = &[];
    // This always fails, because there is no input.
    let _ = T::deserialize(RecordFields(&mut fields));
    fields
}

struct RecordFields<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for RecordFields<'_> {
    type Error = value::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Error::custom("no input"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
