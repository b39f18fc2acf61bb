//! Validates the encryption config before a node starts.

use memberlist_protocol::keys::KeyId;
use memberlist_security::{Fingerprint, SecretKey, durable};
use memberlist_transport::RateLimit;

use super::state::summary::Summary;
use super::store::side_file;
use crate::config::{Config, Encryption};
use crate::error::StartError;
use crate::log::macros::warn;

/// Checks that the keyring file is writable. This is only an error if rotations are scheduled,
/// and the cause isn't a full disk.
pub(crate) fn check_keyring_file(config: &Config) -> Result<(), StartError> {
    let Some(encryption) = &config.encryption else { return Ok(()) };
    let Some(path) = encryption.keyring_file.clone() else { return Ok(()) };
    if encryption.rotate_every.is_some() {
        return match side_file::HISTORY.check_writable(&path) {
            Err(error) if durable::is_disk_full(&error) => {
                warn!(path = %path.display(), %error, "can't save new keys until the disk has space");
                Ok(())
            }
            checked => checked.map_err(|error| StartError::ReadOnlyKeyring { path, error }),
        };
    }

    if side_file::is_mounted(&path) {
        warn!(path = %path.display(), "a rotation cannot write the keyring file: {}", side_file::MOUNTED);
    }
    Ok(())
}

impl Encryption {
    /// Records the fingerprints of the `configured` keys next to the keyring file. Only for the
    /// agent, and not a stable API.
    ///
    /// # Errors
    /// Returns a key that is new since the last record, and that this node has never had, because
    /// the file would silently override it.
    #[doc(hidden)]
    pub fn record_configured_keys(&self, configured: &[SecretKey]) -> Result<(), Fingerprint> {
        let file = side_file::CONFIGURED;
        let Some(path) = &self.keyring_file else { return Ok(()) };
        if configured.is_empty() || file.check_directory(path).is_err() {
            return Ok(());
        }

        let recorded = file.read(path);
        let history = Summary::parse(&side_file::HISTORY.read(path));
        let mut known = Vec::from_iter(recorded.split_whitespace().flat_map(str::parse));
        let has_record = !known.is_empty();
        known.extend(self.keyring.list().iter().map(|key| key.fingerprint));
        known.extend(history.records.iter().map(|(key, _)| *key));

        let configured = configured.iter().map(SecretKey::fingerprint);
        if has_record && let Some(unknown) = configured.clone().find(|key| !known.contains(key)) {
            return Err(unknown);
        }
        let lines: String = configured.map(|key| format!("{key}\n")).collect();
        if lines != recorded {
            file.write(path, &lines, &RateLimit::default());
        }
        Ok(())
    }
}

pub(crate) fn join_key_ids(config: &Config) -> Vec<KeyId> {
    let keys = config.encryption.iter().flat_map(|encryption| &encryption.join_keys);
    keys.map(|key| key.fingerprint().to_bytes()).collect()
}
