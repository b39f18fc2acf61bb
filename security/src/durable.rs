//! Replaces files so that a crash leaves either the old or the new content.
//!
//! The content is written to a temporary file in the same directory, which is synced and then
//! renamed. This module is internal to the workspace, and not a stable API.

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tracing::warn;

/// How often we write a temporary file again that [`remove_leftovers`] has deleted.
const REWRITES: u32 = 3;
/// The longest symlink chain that we follow, matching Linux's limit.
const MAX_LINKS: usize = 40;
/// On Windows, a rename fails while another program has the old file open, so we retry it.
const RENAME_RETRIES: u32 = 20;
const RENAME_DELAY: Duration = Duration::from_millis(50);

/// Who can read a new file. Only enforced on Unix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Access {
    /// Only the owner.
    Owner,
    /// All users that the umask allows.
    Default,
    /// Exactly these permissions.
    Exactly(fs::Permissions),
}

impl Access {
    /// Returns the permissions of the file at `path`, or `self` if there is no such file.
    #[must_use]
    pub fn or_as_existing(self, path: &Path) -> Self {
        fs::metadata(path).map_or(self, |existing| Self::Exactly(existing.permissions()))
    }
}

/// Atomically creates or replaces a file, and syncs it and its directory.
///
/// A symlink at `path` is replaced rather than followed; see [`target`].
///
/// Where permitted, a replaced file keeps its owner, and also its group if that grants extra
/// access.
///
/// On Windows, this function blocks for up to a second while another program holds the old file.
///
/// Failing to sync the directory, for example because it isn't readable, only logs a warning.
///
/// # Errors
/// Fails if the file can't be written, leaving the old one unchanged.
pub fn replace(path: &Path, content: &[u8], access: Access) -> io::Result<()> {
    replace_with(path, content, access, sync_dir)
}

fn replace_with(
    path: &Path,
    content: &[u8],
    access: Access,
    sync_dir: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    for rewrites in 0.. {
        let mut temporary = Temporary::beside(path, access.clone())?;
        temporary.file.write_all(content)?;
        #[cfg(unix)]
        keep_owner(&temporary.file, path)?;
        temporary.file.sync_all()?;
        match temporary.rename_to(path) {
            Ok(()) => break,
            // Another process is starting, and took our file for a leftover.
            Err(error) if error.kind() == io::ErrorKind::NotFound && rewrites < REWRITES => {}
            Err(error) => return Err(error),
        }
    }

    if let Err(error) = sync_dir(dir_of(path)) {
        warn!(target: "memberlist", path = %path.display(), %error,
            "saved the file, but could not sync its directory; a system crash may restore the old \
             file");
    }
    Ok(())
}

/// Copies the owner of `path` to a new file, so that a service can still read a key renewed by
/// root.
///
/// Skips `fchown` where possible, because a service's syscall filter may kill the process for it.
#[cfg(unix)]
fn keep_owner(file: &File, path: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, fchown};

    let Ok(old) = fs::metadata(path) else { return Ok(()) };
    let new = file.metadata()?;
    let is_root = new.uid() == 0;
    let needs_owner = old.uid() != new.uid() && (is_root || has_cap_chown());

    let group_rights = (new.mode() >> 3) & 0o7;
    let public_rights = new.mode() & 0o7;
    let needs_group = old.gid() != new.gid() && group_rights & !public_rights != 0;
    if !needs_owner && !needs_group {
        return Ok(());
    }

    // An unprivileged user can't change the owner, but can still pick one of its own groups.
    let changed = fchown(file, Some(old.uid()), Some(old.gid()))
        .or_else(|_| fchown(file, None, Some(old.gid())));
    if let Err(error) = changed {
        tracing::debug!(target: "memberlist", path = %path.display(), %error, "could not keep the owner of the file");
    }
    Ok(())
}

#[cfg(unix)]
fn has_cap_chown() -> bool {
    const CAP_CHOWN: u64 = 1;
    // Other systems have neither this file nor the capability.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let Some(hex) = status.lines().find_map(|line| line.strip_prefix("CapEff:")) else {
        return false;
    };
    u64::from_str_radix(hex.trim(), 16).is_ok_and(|effective| effective & CAP_CHOWN != 0)
}

/// Checks that this process can create the temporary file for [`replace`].
///
/// # Errors
/// Returns the underlying I/O error.
pub fn check_directory(path: &Path) -> io::Result<()> {
    Temporary::beside(path, Access::Owner).map(drop)
}

/// Returns whether a write failed only because the disk lacks space or inodes.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Follows any symlinks at `path`, and returns the final path.
///
/// The file need not exist.
pub fn target(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let Ok(next) = fs::read_link(&path) else { break };
        path = dir_of(&path).join(next);
    }
    path
}

/// Removes temporary files left next to `path` by killed processes, and returns the count.
///
/// If a running [`replace`] loses its file this way, it writes another one.
///
/// # Errors
/// Fails if the directory cannot be read, or a file cannot be removed.
pub fn remove_leftovers(path: &Path) -> io::Result<usize> {
    let Some(name) = path.file_name() else { return Ok(0) };
    let name = name.to_string_lossy();

    let mut removed = 0;
    for entry in fs::read_dir(dir_of(path))? {
        let entry = entry?;
        if is_temporary(&entry.file_name().to_string_lossy(), &name) && entry.path().is_file() {
            match fs::remove_file(entry.path()) {
                Ok(()) => removed += 1,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(removed)
}

/// Like [`remove_leftovers`], but only logs errors, since leftovers are harmless.
pub fn try_remove_leftovers(path: &Path) {
    if let Err(error) = remove_leftovers(path) {
        tracing::debug!(target: "memberlist", path = %path.display(), %error, "could not remove temporary files");
    }
}

fn dir_of(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

fn temporary_name(name: &str, random: u64) -> String {
    format!(".{name}.{random:016x}")
}

fn is_temporary(candidate: &str, name: &str) -> bool {
    let random = candidate.rsplit_once('.').map(|(_, end)| u64::from_str_radix(end, 16));
    matches!(random, Some(Ok(random)) if candidate == temporary_name(name, random))
}

/// A file that is deleted on drop, unless it has been renamed.
struct Temporary {
    path: PathBuf,
    file: File,
    is_renamed: bool,
}

impl Temporary {
    fn beside(target: &Path, access: Access) -> io::Result<Self> {
        let name = target.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_string_lossy();
        // Each `RandomState` has a different key, so this gives us a random number.
        let path = dir_of(target).join(temporary_name(&name, RandomState::new().hash_one(())));

        // `create_new` stops another user from planting a file or symlink at this path.
        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        #[cfg(unix)]
        // Create the file as private, so that nobody else can open it before we set its
        // permissions.
        if access != Access::Default {
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        }

        let temporary = Self { file: options.open(&path)?, path, is_renamed: false };
        if let Access::Exactly(permissions) = access {
            temporary.file.set_permissions(permissions)?;
        }
        Ok(temporary)
    }

    fn rename_to(mut self, path: &Path) -> io::Result<()> {
        let mut retries = 0;
        while let Err(error) = fs::rename(&self.path, path) {
            if retries == RENAME_RETRIES || !may_be_held(path, &error) {
                return Err(error);
            }
            retries += 1;
            std::thread::sleep(RENAME_DELAY);
        }

        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_renamed {
            // Best effort, since a later startup removes any leftovers.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns whether a rename may have failed only because another program, such as a virus scanner,
/// has the file open.
fn may_be_held(path: &Path, error: &io::Error) -> bool {
    const ERROR_ACCESS_DENIED: i32 = 5;
    const ERROR_SHARING_VIOLATION: i32 = 32;
    if !cfg!(windows) {
        return false;
    }

    // A read-only file gives the same error, but retrying would never help.
    let is_read_only = fs::metadata(path).is_ok_and(|old| old.permissions().readonly());
    !is_read_only
        && matches!(error.raw_os_error(), Some(ERROR_ACCESS_DENIED | ERROR_SHARING_VIOLATION))
}

/// Makes a rename survive a system crash. Only Unix can sync directories.
fn sync_dir(dir: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(dir)?.sync_all() } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory without read permission cannot be opened to sync it.
    #[test]
    fn a_file_is_saved_even_if_its_dir_cannot_be_synced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let unreadable = |_: &Path| Err(io::ErrorKind::PermissionDenied.into());
        replace_with(&path, b"new", Access::Owner, unreadable).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_replacement_survives_the_removal_of_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::thread::scope(|scope| {
            let remover = scope.spawn(|| while remove_leftovers(&path).unwrap() == 0 {});
            while !remover.is_finished() {
                replace(&path, b"new", Access::Owner).unwrap();
            }
        });
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }

    #[cfg(windows)]
    #[test]
    fn a_replacement_waits_briefly_for_a_reader() {
        use std::os::windows::fs::OpenOptionsExt;
        const FILE_SHARE_READ: u32 = 1;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, b"old").unwrap();

        let reader = OpenOptions::new().read(true).share_mode(FILE_SHARE_READ).open(&path).unwrap();
        replace(&path, b"new", Access::Owner).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");

        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            drop(reader);
        });
        replace(&path, b"new", Access::Owner).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }

    #[cfg(unix)]
    #[test]
    fn a_file_can_keep_its_permissions() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let replaced_mode = || {
            replace(&path, b"new", Access::Owner.or_as_existing(&path)).unwrap();
            fs::metadata(&path).unwrap().permissions().mode() & 0o777
        };
        assert_eq!(replaced_mode(), 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert_eq!(replaced_mode(), 0o640);
    }
}
