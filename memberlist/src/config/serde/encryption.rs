//! Reads and writes the `encryption` table.

use std::path::PathBuf;
use std::time::Duration;

use memberlist_security::{KeyError, SecretKey};

use super::encryption_table::EncryptionTable;
use super::*;
use crate::config::Encryption;

/// Reads a list of keys, or a single one.
pub(super) fn keys<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SecretKey>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of keys in base64")]
    enum Keys {
        One(String),
        Many(Vec<String>),
    }

    let texts = match Keys::deserialize(deserializer)? {
        Keys::One(text) => vec![text],
        Keys::Many(texts) => texts,
    };
    texts.iter().map(|text| text.parse()).collect::<Result<_, _>>().map_err(|error| match error {
        KeyError::LooksLikeHex => Error::custom("expected keys in base64, not in hexadecimal"),
        _ => Error::custom("expected keys in base64"),
    })
}

pub(super) fn path<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    let path = Option::<PathBuf>::deserialize(deserializer)?;
    if path.as_deref().is_some_and(EncryptionTable::is_pasted_key) {
        return Err(Error::custom("expected the path of a file, not a key; put keys into `keys`"));
    }
    Ok(path)
}

pub(super) fn time<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Duration>, D::Error> {
    Ok(Option::<DurationString>::deserialize(deserializer)?.map(Into::into))
}

impl<'de> Deserialize<'de> for Encryption {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_table::<EncryptionTable, D>(deserializer, |_| None)?.load().map_err(Error::custom)
    }
}

impl Serialize for Encryption {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        if let Some(path) = &self.keyring_file {
            map.serialize_entry("keyring_file", path)?;
        }
        if let Some(path) = &self.join_key_file {
            map.serialize_entry("join_key_file", path)?;
        }
        map.serialize_entry("encrypt_outgoing", &self.encrypt_outgoing)?;
        map.serialize_entry("verify_incoming", &self.verify_incoming)?;
        map.serialize_entry("accept_v0", &self.accept_v0)?;
        for (name, time) in
            [("rotate_every", self.rotate_every), ("grace_period", self.grace_period)]
        {
            time.map_or(Ok(()), |time| map.serialize_entry(name, &DurationString(time)))?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

    fn read(encryption: &str) -> Result<Config, String> {
        let text = format!(r#"{{"name": "a", "encryption": {encryption}}}"#).replace("KEY", KEY);
        // Reads the settings from a JSON value and from text, because serde reports wrong types
        // differently for the two.
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        let read = Config::deserialize(value).map_err(|error| error.to_string());
        assert_eq!(read.is_ok(), serde_json::from_str::<Config>(&text).is_ok());
        read
    }

    #[test]
    fn errors_never_contain_a_key() {
        for (encryption, says) in [
            (r#""KEY""#, "`encryption`: invalid type"),
            (r#"{"keys": {"a": "KEY"}}"#, "`encryption.keys`: expected a list"),
            (r#"{"keys": ["KEY", ["KEY"]]}"#, "`encryption.keys`: expected a list"),
            (r#"{"keys": ["KEY", 7]}"#, "`encryption.keys`: expected a list"),
            (r#"{"keys": ["KEY", "xKEY"]}"#, "`encryption.keys`: expected keys"),
            (r#"{"keys": "KEYx"}"#, "`encryption.keys`: expected keys"),
            (r#"{"keyring_file": "KEY"}"#, "`encryption.keyring_file`: expected the path"),
            (r#"{"accept_v0": "xKEY"}"#, "`encryption.accept_v0`: invalid type"),
            (r#"{"rotate_every": "KEY"}"#, "`encryption.rotate_every`: expected a duration"),
            (r#"{"keys": "KEY"}, "default_port": "KEY""#, "`default_port`: invalid type"),
            (
                r#"{"keys": ["KEY"], "rotate_every": "1d"}"#,
                "`encryption.rotate_every` needs a `keyring_file`",
            ),
            (
                r#"{"keys": ["KEY"], "grace_period": "1d"}"#,
                "`encryption.grace_period` needs `rotate_every`",
            ),
            (r#"{"keys": ["KEY"], "KEY": true}"#, "(a key)"),
            (r#"{"keyring_file": "'KEY','KEY'"}"#, "`encryption.keyring_file`: expected the path"),
            (r#"{"join_key_file": "KEY\nKEY"}"#, "`encryption.join_key_file`: expected the path"),
            (r#"{"keys": "KEY"}, "seeds": ["KEY:x"]"#, "`seeds` has an invalid entry"),
            (r#"{"keyring_file": "[\"KEY\"]"}"#, "`encryption.keyring_file`: expected the path"),
        ] {
            let error = read(encryption).unwrap_err();
            assert!(error.contains(says), "{encryption}: {error}");
            assert!(!error.contains(&KEY[4..20]), "{encryption}: {error}");
        }
    }

    #[test]
    fn invalid_settings_create_no_keyring_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keyring.json");
        let table = serde_json::json!({"keys": KEY, "keyring_file": path, "rotate_every": "9s"});
        assert!(read(&table.to_string()).unwrap_err().contains("at least 10 s"));
        assert!(!path.exists());
    }

    #[test]
    fn a_single_key_may_be_a_string() {
        for encryption in [r#"{"keys": "KEY"}"#, r#"{"keys": ["KEY"], "keyring_file": null}"#] {
            assert!(read(encryption).unwrap().encryption.is_some());
        }
    }
}
