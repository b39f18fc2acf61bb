//! The flags for certificates.
//!
//! If `--tls-cert`, `--tls-key` and `--tls-ca` override a directory from the configuration file,
//! its `ca.crl` still applies unless `--tls-crl` is given. An empty or unreadable list there
//! prevents startup. If the directory itself can't be opened, the agent warns and starts without
//! the list.

use std::path::PathBuf;

use memberlist::any_transport::TlsPaths;
use memberlist::{TransportConfig, TransportKind};

#[derive(clap::Args, Debug, Default)]
#[command(
    next_help_heading = "Certificates for QUIC and TCP; \"memberlist-agent certs\" generates them"
)]
pub(crate) struct TlsFlags {
    /// A directory with tls.crt, tls.key, ca.crt and optionally ca.crl, instead of the next three
    /// flags. The agent reads all these files again when they change
    #[arg(long, value_name = "DIR")]
    pub(super) tls_dir: Option<PathBuf>,

    /// This node's certificate chain, as PEM or DER
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,

    /// The private key of the certificate, as PEM or DER
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,

    /// The trusted CA certificates, as PEM or DER. Include both CAs during a CA rotation
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,

    /// Certificate revocation lists, as PEM or DER. They can also go in the --tls-ca file
    #[arg(long, value_name = "FILE")]
    tls_crl: Option<PathBuf>,

    /// Require each node's name to match the first DNS name in its certificate, including this
    /// node's --name. Set it on every node
    #[arg(long, alias = "bind-names")]
    bind_name: bool,

    /// With QUIC, also listen on the TCP port of the same number, so that other nodes with this
    /// flag detect a crash of this node in about a second. Firewalls must let TCP pass
    #[arg(long, alias = "shows-crashes")]
    show_crashes: bool,
}

impl TlsFlags {
    /// Applies the flags to the settings of the transport. A directory replaces single files, and
    /// the reverse.
    pub(super) fn apply(&self, config: &mut TransportConfig) -> Result<(), String> {
        config.shows_crashes |= self.show_crashes;
        let Some(first) = self.first_flag() else { return Ok(()) };
        if config.kind == TransportKind::Net {
            return Err(format!("{first} has no effect without the transport quic or tcp"));
        }

        let paths = config.tls.get_or_insert_with(|| TlsPaths::new("", "", ""));
        paths.bind_names |= self.bind_name;
        paths.crl = self.tls_crl.clone().or(paths.crl.take());
        paths.dir = self.tls_dir.clone().or(paths.dir.take());
        for (given, path) in [
            (&self.tls_cert, &mut paths.cert),
            (&self.tls_key, &mut paths.key),
            (&self.tls_ca, &mut paths.ca),
        ] {
            match (given, &self.tls_dir) {
                (Some(_), Some(_)) => {
                    return Err(format!("--tls-dir replaces {first}; give only one of them"));
                }
                (Some(given), None) => {
                    path.clone_from(given);
                    paths.dir = None;
                }
                (None, Some(_)) => *path = PathBuf::new(),
                (None, None) => {}
            }
        }
        Ok(())
    }

    /// Returns one of the given flags for certificates. Those for single files come first.
    fn first_flag(&self) -> Option<&'static str> {
        let flags = [
            ("--tls-cert", self.tls_cert.is_some()),
            ("--tls-key", self.tls_key.is_some()),
            ("--tls-ca", self.tls_ca.is_some()),
            ("--tls-dir", self.tls_dir.is_some()),
            ("--tls-crl", self.tls_crl.is_some()),
            ("--bind-name", self.bind_name),
        ];
        flags.into_iter().find(|(_, is_given)| *is_given).map(|(flag, _)| flag)
    }

    /// Rejects a typed flag without an effect. A settings file may have it for any transport.
    pub(super) fn check_show_crashes(&self, kind: TransportKind) -> Result<(), String> {
        if self.show_crashes && kind != TransportKind::Quic {
            return Err(format!(
                "--show-crashes is for QUIC; the transport {kind} always shows crashes"
            ));
        }
        Ok(())
    }
}

/// Checks that the resulting paths are complete, and fit the transport. Opens no file.
pub(super) fn check(config: &TransportConfig) -> Result<(), String> {
    let Some(paths) = &config.tls else { return Ok(()) };
    if config.kind == TransportKind::Net {
        return Err("`transport.tls` has no effect without the transport quic or tcp".to_owned());
    }

    for (name, path) in [("cert", &paths.cert), ("key", &paths.key), ("ca", &paths.ca)] {
        let is_missing = path.as_os_str().is_empty();
        if paths.dir.is_some() && !is_missing {
            return Err(format!("`transport.tls.dir` replaces `{name}`; give only one of them"));
        }
        if paths.dir.is_none() && is_missing {
            return Err(format!(
                "TLS also needs --tls-{name} or `transport.tls.{name}`, or a directory instead of the files"
            ));
        }
    }
    Ok(())
}
