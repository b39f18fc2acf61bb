//! Validates the encryption config before a node starts.

use memberlist_protocol::keys::KeyId;
use memberlist_security::durable;

use super::store::side_file;
use crate::config::Config;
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

pub(crate) fn join_key_ids(config: &Config) -> Vec<KeyId> {
    let keys = config.encryption.iter().flat_map(|encryption| &encryption.join_keys);
    keys.map(|key| key.fingerprint().to_bytes()).collect()
}
