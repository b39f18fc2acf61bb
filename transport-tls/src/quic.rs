//! Adapts the TLS config for QUIC.

use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};

use crate::{TlsConfig, TlsError};

impl TlsConfig {
    /// Returns the config for inbound QUIC connections.
    ///
    /// # Errors
    /// Returns [`TlsError::NotForQuic`] if QUIC's initial cipher suite is missing.
    pub fn quic_server(&self) -> Result<QuicServerConfig, TlsError> {
        QuicServerConfig::try_from(Arc::clone(self.server())).map_err(TlsError::NotForQuic)
    }

    /// Returns the config for outbound QUIC connections.
    ///
    /// # Errors
    /// Fails like [`quic_server`](Self::quic_server).
    pub fn quic_client(&self) -> Result<QuicClientConfig, TlsError> {
        QuicClientConfig::try_from(Arc::clone(self.client())).map_err(TlsError::NotForQuic)
    }

    pub(crate) fn check_quic(&self) -> Result<(), TlsError> {
        self.quic_server()?;
        self.quic_client()?;
        Ok(())
    }
}
