//! The certificate files of an agent over QUIC or TCP. The transport reads them again when they
//! change.

use memberlist::quic::{self, Reload, TlsConfig, TlsError};

use crate::output::Output;
use crate::output::report::Report;
use crate::text_file::read_settings;

/// The certificate files of a node.
#[derive(Clone, Debug)]
pub(crate) struct TlsFiles {
    pub(crate) files: quic::TlsFiles,
    /// The name of this node. With `--bind-name`, its certificate must have this name.
    pub(crate) name: String,
}

impl TlsFiles {
    /// Reads and checks the files.
    pub(crate) fn load(&self) -> Result<TlsConfig, String> {
        let tls = self.files.load().map_err(|error| self.describe(&error))?;
        match tls.bound_name() {
            Some(found) if *found != self.name => Err(self.other_name(found)),
            _ => Ok(tls),
        }
    }

    fn cert(&self) -> String {
        self.files.paths()[0].display().to_string()
    }

    fn other_name(&self, found: &str) -> String {
        format!(
            "names are bound to certificates, but the certificate in {} is for {found:?}, and this node is {:?}; only a certificate's first DNS name counts",
            self.cert(),
            self.name
        )
    }

    fn describe(&self, error: &TlsError) -> String {
        match error {
            TlsError::NoName => format!("{}: {error}", self.cert()),
            TlsError::OtherName { found, .. } => self.other_name(found),
            _ => self.empty_file().unwrap_or_else(|| error.to_string()),
        }
    }

    /// Finds an empty file, since the errors about certificates don't name that cause.
    fn empty_file(&self) -> Option<String> {
        let is_empty = |path| read_settings(path).is_ok_and(|bytes| bytes.trim_ascii().is_empty());
        let path = self.files.paths().iter().find(|path| is_empty(path.as_path()))?;
        Some(format!("{}: the file is empty", path.display()))
    }

    fn report(&self, result: Result<Reload, TlsError>) -> Report {
        let starts_at = match result {
            Ok(Reload::At(time)) => Some(humantime::format_rfc3339_seconds(time).to_string()),
            _ => None,
        };
        let error = result.err().map(|error| self.describe(&error));
        Report::Tls {
            reloaded: error.is_none() && starts_at.is_none(),
            cert: self.cert(),
            starts_at,
            error,
        }
    }
}

/// Replaces the certificates of a running node by those in the files.
pub(crate) struct Reloader {
    pub(crate) transport: quic::Reloader,
    pub(crate) files: TlsFiles,
}

impl Reloader {
    /// Reads the files and uses them for new connections. If they are invalid, the previous
    /// certificates stay in use.
    pub(crate) async fn reload(&self) -> Report {
        self.files.report(self.transport.reload_files(&self.files.files).await)
    }

    /// Reloads the files each time they have changed, and reports the result. A blocked output
    /// delays no reload.
    pub(crate) fn watch(&self, output: Output) {
        let files = self.files.clone();
        self.transport
            .watch_with(files.files.clone(), move |result| output.try_send(files.report(result)));
    }
}
