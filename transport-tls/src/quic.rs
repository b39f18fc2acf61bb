//! The form of the certificates that QUIC needs.

use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};

use crate::{TlsConfig, TlsError};

impl TlsConfig {
    /// Returns the configuration for QUIC connections that peers open.
    ///
    /// # Errors
    /// Returns [`TlsError::NotForQuic`] if the cipher suite for the start of connections is
    /// missing.
    pub fn quic_server(&self) -> Result<QuicServerConfig, TlsError> {
        Ok(QuicServerConfig::try_from(Arc::clone(self.server()))?)
    }

    /// Returns the configuration for QUIC connections that this node opens.
    ///
    /// # Errors
    /// The same as for [`quic_server`](Self::quic_server).
    pub fn quic_client(&self) -> Result<QuicClientConfig, TlsError> {
        Ok(QuicClientConfig::try_from(Arc::clone(self.client()))?)
    }

    /// Checks that QUIC can use these configurations.
    pub(crate) fn check_quic(&self) -> Result<(), TlsError> {
        self.quic_server()?;
        self.quic_client()?;
        Ok(())
    }
}
