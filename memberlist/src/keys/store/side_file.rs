//! Side files: text files stored next to the keyring file, such as `KEYRING.members`.
//!
//! If the keyring file is a symlink, they go next to its target, because the link may disappear
//! with its container. Earlier releases wrote them next to the link, so we look there too.

use std::io::ErrorKind::{NotFound, PermissionDenied, ReadOnlyFilesystem};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::{fs, io};

use memberlist_security::KeyringFile;
use memberlist_security::durable::{self, Access};
use memberlist_transport::RateLimit;

use crate::log::macros::{debug, warn};

/// The error message for a file that [`is_mounted`].
pub(crate) const MOUNTED: &str =
    "it is mounted as a single file, and so cannot be replaced; mount its directory instead";

/// Returns whether the file is itself a mount point, as with `docker -v FILE:FILE`. Only detected
/// on Linux.
pub(crate) fn is_mounted(file: &Path) -> bool {
    let Ok(file) = file.canonicalize() else { return false };
    let Ok(mounts) = fs::read("/proc/self/mountinfo") else { return false };
    // `mountinfo` escapes these characters in octal.
    let escapes = [("\\", "\\134"), (" ", "\\040"), ("\t", "\\011"), ("\n", "\\012")];
    let mut wanted = file.to_string_lossy().into_owned();
    for (character, escaped) in escapes {
        wanted = wanted.replace(character, escaped);
    }
    String::from_utf8_lossy(&mounts).lines().any(|line| line.split(' ').nth(4) == Some(&wanted))
}

pub(crate) struct SideFile {
    suffix: &'static str,
    /// The consequence of losing this file, for log messages.
    loss: &'static str,
}

pub(crate) const MEMBERS: SideFile =
    SideFile { suffix: ".members", loss: "a rotation may lock out absent members" };
pub(super) const ROTATION: SideFile = SideFile {
    suffix: ".rotation",
    loss: "this node cannot send the new key to returning members",
};
pub(crate) const HISTORY: SideFile =
    SideFile { suffix: ".history", loss: "only other members can report removed keys" };
pub(crate) const CONFIGURED: SideFile =
    SideFile { suffix: ".configured", loss: "a changed key in the config goes unnoticed" };

impl SideFile {
    fn beside(&self, file: &Path) -> PathBuf {
        let mut path = file.as_os_str().to_owned();
        path.push(self.suffix);
        path.into()
    }

    /// Returns the text without any byte-order mark, or an empty string if the file is missing or
    /// unreadable.
    pub(crate) fn read(&self, keyring_file: &Path) -> String {
        for file in [&KeyringFile::target(keyring_file), keyring_file] {
            let path = self.beside(file);
            match fs::read(&path) {
                Ok(bytes) => {
                    return String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').into();
                }
                Err(error) if error.kind() == NotFound => {}
                Err(error) => {
                    warn!(path = %path.display(), %error, "could not read a file, so {}", self.loss);
                }
            }
        }
        String::new()
    }

    /// Replaces the file, or removes it if `text` is empty. Returns `false` on error, which is only
    /// logged because the keys work without this file.
    pub(crate) fn write(&self, keyring_file: &Path, text: &str, log_limit: &RateLimit) -> bool {
        let Err(error) = self.replace(keyring_file, text) else { return true };
        let path = self.beside(&KeyringFile::target(keyring_file));
        // Read-only keys come from a secret store, so no rotation depends on this file.
        if matches!(error.kind(), ReadOnlyFilesystem | PermissionDenied) {
            debug!(path = %path.display(), %error, "could not write a file");
        } else if let Some(more) = log_limit.allow() {
            warn!(path = %path.display(), %error, more, "could not write a file; after a restart, {}", self.loss);
        }
        false
    }

    pub(super) fn append(&self, keyring_file: &Path, text: &str) -> io::Result<()> {
        let path = self.beside(&KeyringFile::target(keyring_file));
        let mut file = fs::OpenOptions::new().append(true).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_data()
    }

    fn replace(&self, keyring_file: &Path, text: &str) -> io::Result<()> {
        let target = KeyringFile::target(keyring_file);
        if text.is_empty() {
            remove(&self.beside(&target))?;
        } else {
            durable::replace(&self.beside(&target), text.as_bytes(), Access::Default)?;
        }
        if target == keyring_file { Ok(()) } else { remove(&self.beside(keyring_file)) }
    }

    /// Checks that this process may change the keyring file, and create files in its directory.
    pub(crate) fn check_writable(&self, keyring_file: &Path) -> io::Result<()> {
        if keyring_file.exists() {
            // Root could write it anyway, but respect the operator's intent.
            if fs::metadata(keyring_file)?.permissions().readonly() {
                return Err(PermissionDenied.into());
            }
            fs::OpenOptions::new().write(true).open(keyring_file)?;
        }
        if is_mounted(keyring_file) {
            return Err(io::Error::other(MOUNTED));
        }
        self.check_directory(keyring_file)
    }

    pub(crate) fn check_directory(&self, keyring_file: &Path) -> io::Result<()> {
        durable::check_directory(&self.beside(&KeyringFile::target(keyring_file)))
    }
}

/// Removes stale temporary files left by a killed process.
pub(super) fn remove_leftovers(keyring_file: &Path) {
    let target = KeyringFile::target(keyring_file);
    for file in [MEMBERS, ROTATION, HISTORY, CONFIGURED] {
        durable::try_remove_leftovers(&file.beside(&target));
    }
}

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
        .or_else(|error| if error.kind() == NotFound { Ok(()) } else { Err(error) })
}
