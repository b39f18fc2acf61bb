//! The certificates that a transport uses at one time.

use memberlist_transport_tls::TlsConfig;
use rustls::pki_types::CertificateDer;

/// The certificates of this node. There are none without TLS.
pub(crate) struct Certificates {
    pub(crate) tls: Option<TlsConfig>,
    /// Increases with each reload.
    pub(crate) generation: u64,
}

impl Certificates {
    /// Returns whether a handshake would certainly reject a peer with this chain now.
    pub(crate) fn reject(&self, chain: &[CertificateDer<'_>], dialled: bool) -> bool {
        self.tls.as_ref().and_then(|tls| tls.accepts(chain, dialled)) == Some(false)
    }
}
