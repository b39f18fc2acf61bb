//! The choice of the agent's transport.

use clap::ValueEnum;
use memberlist::quic::TlsConfig;
use memberlist::{AnyTransport, TransportConfig};

use super::tls::TlsFiles;

/// The value of `--transport`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(crate) enum TransportKind {
    /// UDP and TCP on one port
    Net,
    /// QUIC on one UDP port, encrypted; every node needs the cluster's key or a certificate
    Quic,
    /// TCP alone, on one port; encrypted if the node has a certificate
    Tcp,
}

impl From<TransportKind> for memberlist::TransportKind {
    fn from(kind: TransportKind) -> Self {
        match kind {
            TransportKind::Net => Self::Net,
            TransportKind::Quic => Self::Quic,
            TransportKind::Tcp => Self::Tcp,
        }
    }
}

/// The settings of a transport that is not bound yet.
pub(crate) struct TransportSettings {
    pub(crate) config: TransportConfig,
    /// The agent reads and watches the files itself, since it reports each result.
    pub(crate) tls: Option<(TlsConfig, TlsFiles)>,
}

impl TransportSettings {
    pub(crate) fn bind(self) -> Result<(AnyTransport, Option<TlsFiles>), String> {
        let (tls, files) = self.tls.unzip();
        let bound = match tls {
            Some(tls) => AnyTransport::bind_with_tls(&self.config, tls),
            None => AnyTransport::bind(&self.config),
        };
        Ok((bound.map_err(|error| error.to_string())?, files))
    }
}
