//! The flags for certificates.

use std::path::PathBuf;

use memberlist::quic;

use crate::node::tls::TlsFiles;
use crate::node::transport::TransportKind;

/// The error for QUIC without a way to authenticate peers.
const NO_PROOF: &str = "--transport quic needs a key or certificates; give --key or --keyring, or give \
                                   --tls-dir, or --tls-cert, --tls-key and --tls-ca";

#[derive(clap::Args, Debug)]
#[command(
    next_help_heading = "Certificates for QUIC and TCP; \"memberlist-agent certs\" makes such files"
)]
pub(crate) struct TlsFlags {
    /// A directory with tls.crt, tls.key, ca.crt and optionally ca.crl, instead of the next three flags. The agent reads
    /// all these files again when they change
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<PathBuf>,

    /// The certificate of this node, and its chain, as PEM or DER
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,

    /// The private key of the certificate, as PEM or DER
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,

    /// The certificates of the CAs whose nodes are accepted, as PEM or DER. Several while one CA replaces another
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,

    /// Revocation lists of the CAs, as PEM or DER. They may also be in the file of --tls-ca
    #[arg(long, value_name = "FILE")]
    tls_crl: Option<PathBuf>,

    /// Accept a certificate only for the node that its first DNS name states. --name must match the certificate.
    /// Set it on every node
    #[arg(long, alias = "bind-names")]
    bind_name: bool,

    /// With QUIC, also listen on the TCP port of the same number, so that other nodes with this flag detect a crash of
    /// this node within half a second. Firewalls must let TCP pass
    #[arg(long, alias = "shows-crashes")]
    pub(crate) show_crashes: bool,
}

impl TlsFlags {
    /// Checks that the flags fit each other and the transport. Opens no file.
    pub(crate) fn check(
        &self,
        transport: TransportKind,
        may_have_keys: bool,
    ) -> Result<(), String> {
        let files = [
            ("--tls-cert", self.tls_cert.is_some()),
            ("--tls-key", self.tls_key.is_some()),
            ("--tls-ca", self.tls_ca.is_some()),
        ];
        if let Some((flag, _)) = files.iter().find(|(_, given)| *given && self.tls_dir.is_some()) {
            return Err(format!("--tls-dir replaces {flag}; give only one of them"));
        }
        let missing = files.iter().find(|(_, given)| !given && self.tls_dir.is_none());
        let has_tls =
            self.bind_name || self.tls_crl.is_some() || files.iter().any(|(_, given)| *given);
        match (transport, missing) {
            (TransportKind::Quic, Some(_)) if !has_tls && !may_have_keys => {
                Err(NO_PROOF.to_owned())
            }
            (TransportKind::Quic, Some((missing, _))) if has_tls => {
                Err(format!("--transport quic needs {missing}, or --tls-dir instead of the files"))
            }
            (TransportKind::Tcp, Some((missing, _))) if has_tls => {
                Err(format!("TLS over --transport tcp also needs {missing}"))
            }
            (TransportKind::Tcp, _) if self.show_crashes => {
                Err("--show-crashes is for QUIC; --transport tcp always shows crashes".to_owned())
            }
            (TransportKind::Net, _) => self.check_unused(&files),
            _ => Ok(()),
        }
    }

    fn check_unused(&self, files: &[(&str, bool)]) -> Result<(), String> {
        let rest = [
            ("--tls-dir", self.tls_dir.is_some()),
            ("--tls-crl", self.tls_crl.is_some()),
            ("--bind-name", self.bind_name),
            ("--show-crashes", self.show_crashes),
        ];
        match files.iter().chain(&rest).find(|(_, given)| *given) {
            Some(("--show-crashes", _)) => {
                Err("--show-crashes means nothing without --transport quic".to_owned())
            }
            Some((flag, _)) => Err(format!("{flag} means nothing without --transport quic or tcp")),
            None => Ok(()),
        }
    }

    /// Returns the files for the node of this name, if the flags name all of them.
    pub(crate) fn files(&self, name: &str) -> Option<TlsFiles> {
        let mut files = match &self.tls_dir {
            Some(dir) => quic::TlsFiles::in_dir(dir),
            None => quic::TlsFiles::new(
                self.tls_cert.as_ref()?,
                self.tls_key.as_ref()?,
                self.tls_ca.as_ref()?,
            ),
        };
        if let Some(crl) = &self.tls_crl {
            files = files.with_crl(crl);
        }
        Some(TlsFiles { files: files.bind_names(self.bind_name), name: name.to_owned() })
    }
}
