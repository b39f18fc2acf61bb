//! Locates and loads a node's certificate files.

use std::fs;
use std::io::ErrorKind::{FileTooLarge, NotFound};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::revocation::ListFile;
use crate::{TlsConfig, TlsError};

/// Leaves room for large revocation lists.
const MAX_FILE_MIB: u64 = 64;

/// Each file's canonical path, modification time and length, or `None` if it's missing. Used to
/// detect changes.
pub(crate) type Versions = Vec<Option<(PathBuf, SystemTime, u64)>>;

/// The paths to a node's certificate files, which [`Reloader::watch`](crate::Reloader::watch) can
/// watch for changes.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The certificate, the key, the CAs, and optionally the revocation lists.
    paths: Vec<PathBuf>,
    is_crl_optional: bool,
    binds_names: bool,
    /// Recorded before the first [`load`](Self::load), so that a watcher can't miss a change made
    /// in between.
    pub(crate) at_start: Versions,
}

impl TlsFiles {
    /// Uses the given paths. See [`TlsConfig::from_pem_files`] for what each file holds.
    pub fn new(cert: impl Into<PathBuf>, key: impl Into<PathBuf>, ca: impl Into<PathBuf>) -> Self {
        let files = Self {
            paths: vec![cert.into(), key.into(), ca.into()],
            is_crl_optional: false,
            binds_names: false,
            at_start: Vec::new(),
        };
        Self { at_start: files.versions(), ..files }
    }

    /// Uses `tls.crt`, `tls.key` and `ca.crt` in `dir`, the layout of a Kubernetes secret.
    ///
    /// Revocation lists are read from `ca.crl` whenever it exists, unless
    /// [`with_crl`](Self::with_crl) sets another path. If that file disappears, a running transport
    /// reports it, and keeps each list until its CA is removed.
    pub fn in_dir(dir: impl AsRef<Path>) -> Self {
        let file = |name| dir.as_ref().join(name);
        Self::new(file("tls.crt"), file("tls.key"), file("ca.crt")).with_crl_of_dir(dir)
    }

    /// Reads revocation lists from `dir`, like [`in_dir`](Self::in_dir).
    #[doc(hidden)]
    #[must_use]
    pub fn with_crl_of_dir(self, dir: impl AsRef<Path>) -> Self {
        Self { is_crl_optional: true, ..self.with_crl(dir.as_ref().join("ca.crl")) }
    }

    /// Sets the file that holds the CAs' revocation lists: one in DER, or any number in PEM.
    ///
    /// A CA without a list is assumed to have revoked nothing. Lists stay in force past their
    /// `nextUpdate`.
    ///
    /// A list applies to the key that signed it, so two CAs can share a subject. A list signed by
    /// an unknown CA causes a warning on each load, and affects only peers that present that CA as
    /// an intermediate.
    #[must_use]
    pub fn with_crl(mut self, crl: impl Into<PathBuf>) -> Self {
        self.paths.truncate(3);
        self.paths.push(crl.into());
        Self { at_start: self.versions(), is_crl_optional: false, ..self }
    }

    /// Applies [`TlsConfig::bind_names`] on every load. Off by default.
    #[must_use]
    pub fn bind_names(self, on: bool) -> Self {
        Self { binds_names: on, ..self }
    }

    /// Returns the paths of the certificate, the key, the CAs and the revocation lists, in this
    /// order.
    pub fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    /// Reads the files.
    ///
    /// # Errors
    /// Fails like [`TlsConfig::from_pem_files`] and [`TlsConfig::bind_names`].
    pub fn load(&self) -> Result<TlsConfig, TlsError> {
        self.load_after(None)
    }

    /// Reads the files to replace `current`, whose revocation lists stay if their file is gone.
    pub(crate) fn load_after(&self, current: Option<&TlsConfig>) -> Result<TlsConfig, TlsError> {
        let names: Vec<_> = self.paths.iter().map(|path| path.display().to_string()).collect();
        let mut files: Vec<_> = self.paths.iter().map(|path| read(path)).collect();
        let has_no_crl = match files.get(3) {
            Some(Err(TlsError::Read { source, .. })) => source.kind() == NotFound,
            _ => false,
        };
        if has_no_crl && self.is_crl_optional {
            files.pop();
        }

        let files: Vec<_> = files.into_iter().collect::<Result<_, _>>()?;
        let input = |at: usize| (names[at].as_str(), files[at].as_slice());
        let last = current.and_then(|tls| tls.own.as_deref()).map(|own| &*own.verifier.revocations);
        let crl = match last {
            _ if files.len() > 3 => ListFile::Read(input(3), last),
            Some(last) if has_no_crl => ListFile::Missing { name: &names[3], last },
            _ => ListFile::None,
        };
        let tls = TlsConfig::from_inputs(input(0), input(1), input(2), crl)?;
        tls.check_form()?.bind_names(self.binds_names)
    }

    pub(crate) fn versions(&self) -> Versions {
        let version = |path: &PathBuf| {
            let metadata = fs::metadata(path).ok()?;
            Some((fs::canonicalize(path).ok()?, metadata.modified().ok()?, metadata.len()))
        };
        self.paths.iter().map(version).collect()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let failed = |source| TlsError::Read { path: path.to_owned(), source };
    let limit = MAX_FILE_MIB << 20;
    let mut bytes = Vec::new();
    fs::File::open(path)
        .and_then(|file| file.take(limit + 1).read_to_end(&mut bytes))
        .map_err(failed)?;

    if bytes.len() as u64 > limit {
        let text = format!("the file exceeds the limit of {MAX_FILE_MIB} MiB; check its path");
        return Err(failed(io::Error::new(FileTooLarge, text)));
    }
    Ok(bytes)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_rejected() {
        let error = read(Path::new("/dev/zero")).unwrap_err().to_string();
        assert!(error.contains("/dev/zero") && error.contains("limit of 64 MiB"), "{error}");
    }
}
