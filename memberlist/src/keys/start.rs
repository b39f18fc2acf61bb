//! Validates the encryption config before a node starts.

use memberlist_protocol::keys::KeyId;

use super::store::side_file;
use crate::config::Config;
use crate::error::StartError;
use crate::log::macros::warn;

/// Checks that the keyring file is writable. This is only an error if rotations are scheduled.
pub(crate) fn check_keyring_file(config: &Config) -> Result<(), StartError> {
    let Some(encryption) = &config.encryption else { return Ok(()) };
    let Some(path) = encryption.keyring_file.clone() else { return Ok(()) };
    if encryption.rotate_every.is_some() {
        return side_file::HISTORY
            .check_writable(&path)
            .map_err(|error| StartError::ReadOnlyKeyring { path, error });
    }

    if side_file::is_mounted(&path) {
        warn!(path = %path.display(), "a rotation cannot write the keyring file: {}", side_file::MOUNTED);
    }
    Ok(())
}

pub(crate) fn join_key_ids(config: &Config) -> Vec<KeyId> {
    let keys = config.encryption.iter().flat_map(|encryption| &encryption.join_keys);
    keys.map(|key| key.fingerprint().to_bytes()).collect()
}
