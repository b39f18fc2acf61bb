//! The certificate files, which each node watches in its own directory.

use std::fs;
use std::path::PathBuf;

use memberlist::quic::{ClusterCa, TlsConfig};
use tempfile::TempDir;

use crate::Failure;

pub(crate) struct Certificates {
    root: TempDir,
    pub(crate) issuer: ClusterCa,
    /// The content of the CA files.
    pub(crate) trusted: String,
}

impl Certificates {
    pub(crate) fn new() -> Result<Self, Failure> {
        let issuer = TlsConfig::cluster_ca()?;
        Ok(Self { root: tempfile::tempdir()?, trusted: issuer.cert_pem().to_owned(), issuer })
    }

    /// Writes all files of a node, and returns their directory.
    pub(crate) fn create(&self, name: &str) -> Result<PathBuf, Failure> {
        let directory = self.root.path().join(name);
        fs::create_dir_all(&directory)?;
        self.write_ca_file(name)?;
        self.renew(name)?;
        Ok(directory)
    }

    pub(crate) fn write_ca_file(&self, name: &str) -> Result<(), Failure> {
        self.write(name, "ca.crt", &self.trusted)
    }

    pub(crate) fn renew(&self, name: &str) -> Result<(), Failure> {
        let issued = self.issuer.issue(name)?;
        self.write(name, "tls.crt", &issued.cert_pem)?;
        self.write(name, "tls.key", &issued.key_pem)
    }

    fn write(&self, name: &str, file: &str, content: &str) -> Result<(), Failure> {
        Ok(fs::write(self.root.path().join(name).join(file), content)?)
    }
}
