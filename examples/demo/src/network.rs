//! The transports of the demo's nodes.

#[cfg(any(feature = "quic", feature = "tcp"))]
use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;

use memberlist::any_transport::BindError;
#[cfg(any(feature = "quic", feature = "tcp"))]
use memberlist::quic::TlsConfig;
use memberlist::{AnyTransport, TransportConfig, TransportKind};

/// Creates the transport of each node.
pub(crate) struct Network {
    kind: TransportKind,
    /// A certificate for the name of each node. A node keeps it after a restart.
    #[cfg(any(feature = "quic", feature = "tcp"))]
    certificates: HashMap<String, TlsConfig>,
}

impl Network {
    /// Prepares the transports for nodes with these names. QUIC needs no certificates if the nodes
    /// have keys.
    #[cfg(any(feature = "quic", feature = "tcp"))]
    pub(crate) fn new(
        kind: TransportKind,
        names: &[String],
        has_keys: bool,
    ) -> Result<Self, Box<dyn Error>> {
        let mut certificates = HashMap::new();
        if kind == TransportKind::Tcp || kind == TransportKind::Quic && !has_keys {
            let ca = TlsConfig::cluster_ca()?;
            for name in names {
                certificates.insert(name.clone(), ca.tls(name)?.bind_names(true)?);
            }
        }
        Ok(Self { kind, certificates })
    }

    #[cfg(not(any(feature = "quic", feature = "tcp")))]
    pub(crate) fn new(kind: TransportKind, _: &[String], _: bool) -> Result<Self, Box<dyn Error>> {
        Ok(Self { kind })
    }

    /// Returns the end of the first line of the demo.
    pub(crate) fn about(&self) -> &'static str {
        match self.kind {
            #[cfg(any(feature = "quic", feature = "tcp"))]
            TransportKind::Quic if self.certificates.is_empty() => {
                " over QUIC, with a key instead of certificates"
            }
            TransportKind::Quic => " over QUIC, each with a certificate for its name",
            TransportKind::Tcp => " over TCP with TLS, each with a certificate for its name",
            _ => "",
        }
    }

    /// Binds the transport of a node. Port 0 selects a free port.
    #[cfg_attr(not(any(feature = "quic", feature = "tcp")), allow(unused_variables))]
    pub(crate) fn bind(&self, name: &str, addr: SocketAddr) -> Result<AnyTransport, String> {
        let config = TransportConfig::new(self.kind, addr);
        #[cfg(any(feature = "quic", feature = "tcp"))]
        if let Some(tls) = self.certificates.get(name) {
            return AnyTransport::bind_with_tls(&config, tls.clone()).map_err(describe);
        }
        AnyTransport::bind(&config).map_err(describe)
    }
}

fn describe(error: BindError) -> String {
    match error {
        BindError::NotCompiled(kind) => {
            format!("this program was built without {kind}; add `--features {kind}` before `--`")
        }
        error => error.to_string(),
    }
}
