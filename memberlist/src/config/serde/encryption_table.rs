//! A configuration file's `encryption` table, before its key files are loaded.
//!
//! Loading can create a keyring file, so the whole config is validated first. The agent applies its
//! flags before both steps. These types are not a stable API.

use std::path::{Path, PathBuf};
use std::time::Duration;

use memberlist_protocol::{ConfigFault, WireFormat};
use memberlist_security::{Keyring, KeyringError, KeyringFile, KeyringFileError, SecretKey};

use crate::config::Encryption;

/// The table's raw entries. See [`Encryption`] for their meaning.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table with `keys` or a `keyring_file`")]
#[non_exhaustive]
#[allow(missing_docs, reason = "`Encryption` describes the fields")]
pub struct EncryptionTable {
    #[serde(deserialize_with = "super::encryption::keys")]
    pub keys: Vec<SecretKey>,
    #[serde(deserialize_with = "super::encryption::path")]
    pub keyring_file: Option<PathBuf>,
    #[serde(deserialize_with = "super::encryption::keys")]
    pub join_keys: Vec<SecretKey>,
    #[serde(deserialize_with = "super::encryption::path")]
    pub join_key_file: Option<PathBuf>,
    #[serde(deserialize_with = "super::given")]
    pub encrypt_outgoing: Option<bool>,
    #[serde(deserialize_with = "super::given")]
    pub verify_incoming: Option<bool>,
    #[serde(deserialize_with = "super::given")]
    pub accept_v0: Option<bool>,
    #[serde(deserialize_with = "super::encryption::time")]
    pub rotate_every: Option<Duration>,
    #[serde(deserialize_with = "super::encryption::time")]
    pub grace_period: Option<Duration>,
}

/// An error loading the table's keys.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncryptionTableError {
    /// No keys or key files are configured.
    #[error("`encryption` needs `keys` or a `keyring_file`, or a `join_key_file`")]
    NoKeys,
    /// Both `join_keys` and `join_key_file` are set.
    #[error("`encryption` has both `join_keys` and a `join_key_file`")]
    TwoJoinKeySources,
    /// `keys` doesn't fit into a keyring.
    #[error(transparent)]
    Keys(KeyringError),
    /// The `keyring_file` cannot be used.
    #[error(transparent)]
    KeyringFile(KeyringFileError),
    /// The `join_key_file` cannot be used.
    #[error(transparent)]
    JoinKeyFile(KeyringFileError),
}

impl EncryptionTable {
    /// Guesses whether the user pasted a key instead of a path. An ordinary path can be valid
    /// base64 too.
    pub fn is_pasted_key(path: &Path) -> bool {
        // The content of a key file can have several keys, with quotes and brackets.
        let is_separator = |it: char| it.is_whitespace() || "[]\"',".contains(it);
        let mut words = path.to_str().unwrap_or_default().split(is_separator);
        let text = words.find(|word| !word.is_empty()).unwrap_or_default();
        if SecretKey::from_base64(text).is_err() || path.exists() {
            return false;
        }
        if text.ends_with('=') {
            return true;
        }

        // Without padding, short names and those with separators are often valid base64 by chance.
        let is_long_word = text.len() >= 32 && !text.contains(['-', '_']);
        // A random key almost always has upper-case letters.
        let is_lower_case_path = text.contains('/') && !text.contains(char::is_uppercase);
        // Skip `/` and the working directory, which would be ancestors of most keys read as a path.
        let has_directory = path.ancestors().any(|dir| dir.file_name().is_some() && dir.exists());
        is_long_word && !is_lower_case_path && !has_directory
    }

    /// Validates the table without opening any key files.
    pub fn errors(&self, format: WireFormat) -> Vec<ConfigFault> {
        let placeholder = SecretKey::from_bytes(&[0; 32]).expect("a key can have 32 bytes");
        let mut encryption = self.with_keyring(Keyring::new(placeholder.clone()));
        if self.join_key_file.is_some() {
            encryption.join_keys = vec![placeholder];
        }
        encryption.errors(format)
    }

    /// Reads the key files, and creates a missing keyring file from `keys`.
    ///
    /// # Errors
    /// Fails if a file cannot be used, or if there are no keys.
    pub fn load(&self) -> Result<Encryption, EncryptionTableError> {
        let join_keys = self.load_join_keys()?;
        let keyring = match (self.load_keyring(!join_keys.is_empty())?, join_keys.first()) {
            (Some(keyring), _) => keyring,
            (None, Some(join_key)) => Keyring::new(join_key.clone()),
            (None, None) => return Err(EncryptionTableError::NoKeys),
        };
        Ok(Encryption { join_keys, ..self.with_keyring(keyring) })
    }

    /// Like [`load`](Self::load), but changes no file.
    ///
    /// # Errors
    /// Fails if a file cannot be used, or if there are no keys.
    pub fn preview(&self) -> Result<Encryption, EncryptionTableError> {
        let mut table = self.clone();
        let has_other_keys =
            !(self.keys.is_empty() && self.join_keys.is_empty() && self.join_key_file.is_none());
        match table.keyring_file.take().map(KeyringFile::load) {
            None => {}
            Some(Ok(file)) => table.keys = file.keys,
            Some(Err(KeyringFileError::Missing { .. } | KeyringFileError::Empty { .. }))
                if has_other_keys => {}
            Some(Err(error)) => return Err(EncryptionTableError::KeyringFile(error)),
        }
        let Encryption { keyring, join_keys, .. } = table.load()?;
        Ok(Encryption { join_keys, ..self.with_keyring(keyring) })
    }

    fn load_join_keys(&self) -> Result<Vec<SecretKey>, EncryptionTableError> {
        match &self.join_key_file {
            None => Ok(self.join_keys.clone()),
            Some(_) if !self.join_keys.is_empty() => Err(EncryptionTableError::TwoJoinKeySources),
            Some(path) => {
                let loaded = Encryption::from_join_key_file(path);
                Ok(loaded.map_err(EncryptionTableError::JoinKeyFile)?.join_keys)
            }
        }
    }

    fn load_keyring(&self, has_join_key: bool) -> Result<Option<Keyring>, EncryptionTableError> {
        let Some(path) = &self.keyring_file else {
            let Some((primary, others)) = self.keys.split_first() else { return Ok(None) };
            let keyring = Keyring::with_keys(primary.clone(), others.to_vec());
            return keyring.map(Some).map_err(EncryptionTableError::Keys);
        };

        match Encryption::from_file(path, self.keys.clone()) {
            Ok(loaded) => Ok(Some(loaded.keyring)),
            // The node creates the file once it gets its first key from the cluster.
            Err(KeyringFileError::Missing { .. } | KeyringFileError::Empty { .. })
                if has_join_key =>
            {
                Ok(None)
            }
            Err(error) => Err(EncryptionTableError::KeyringFile(error)),
        }
    }

    fn with_keyring(&self, keyring: Keyring) -> Encryption {
        // If this fails, loading the file reports the error.
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Encryption {
            keyring,
            keyring_file: self.keyring_file.as_deref().map(absolute),
            join_keys: self.join_keys.clone(),
            join_key_file: self.join_key_file.as_deref().map(absolute),
            encrypt_outgoing: self.encrypt_outgoing.unwrap_or(true),
            verify_incoming: self.verify_incoming.unwrap_or(true),
            accept_v0: self.accept_v0.unwrap_or(false),
            rotate_every: self.rotate_every,
            grace_period: self.grace_period,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_paths_are_no_keys() {
        for path in [
            format!("{:K<32}", "src/config/"),
            format!("{:K<32}", "src/missing/"),
            format!("{:k<32}", "/missing/"),
            format!("{:K<32}", "cluster-"),
            "ProductionNodesKeyring".to_owned(),
        ] {
            assert!(SecretKey::from_base64(&path).is_ok(), "{path}");
            assert!(!EncryptionTable::is_pasted_key(path.as_ref()), "{path}");
        }
    }

    #[test]
    fn pasted_keys_are_no_paths() {
        for key in [
            "K".repeat(32),
            "A".repeat(43),
            "0f".repeat(16),
            format!("{:K<32}", "/"),
            format!("{:K<32}", "//"),
            format!("{:K<32}", "missing/"),
            format!("{:A<43}=", "src/"),
            format!("{:A<43}=\r\n", "src/"),
            format!("{:A<43}=", "url-safe_"),
        ] {
            assert!(EncryptionTable::is_pasted_key(key.as_ref()), "{key}");
        }
    }

    #[test]
    fn join_keys_cannot_have_two_sources() {
        let join_keys = vec![SecretKey::from_bytes(&[1; 32]).unwrap()];
        let mut table = EncryptionTable { join_keys, ..EncryptionTable::default() };
        table.load().unwrap();

        table.join_key_file = Some("join.key".into());
        assert!(matches!(table.load(), Err(EncryptionTableError::TwoJoinKeySources)));
    }
}
