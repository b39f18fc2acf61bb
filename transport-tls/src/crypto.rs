//! Selects the crypto provider: the process-wide one if installed, or else by cargo feature.

use std::sync::Arc;

#[cfg(feature = "aws-lc-rs")]
use aws_lc_rs::hmac;
#[cfg(not(feature = "aws-lc-rs"))]
use ring::hmac;
use rustls::crypto::CryptoProvider;
#[cfg(feature = "aws-lc-rs")]
use rustls::crypto::aws_lc_rs as built_in;
#[cfg(not(feature = "aws-lc-rs"))]
use rustls::crypto::ring as built_in;
use rustls::{CipherSuite, NamedGroup};

/// Returns the cryptography for new configurations. It installs no provider, since that is the
/// application's choice.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    if let Some(installed) = CryptoProvider::get_default() {
        return Arc::clone(installed);
    }
    #[allow(deprecated, reason = "existing programs select ring")]
    let mut provider = built_in::default_provider();
    // This suite has the hash that CPUs compute fastest.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    // The other groups keep the order of rustls. Otherwise, a server of rustls 0.23.49 demands
    // another key share.
    provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519MLKEM768);
    Arc::new(provider)
}

/// Installs our provider for the whole process, without post-quantum key exchange.
///
/// # Panics
/// Panics if a provider is already installed.
pub fn install_classical_provider() {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.kx_groups.retain(|group| {
        use NamedGroup::{X25519, secp256r1, secp384r1};
        matches!(group.name(), X25519 | secp256r1 | secp384r1)
    });
    assert!(provider.install_default().is_ok(), "a TLS provider is already installed");
}

/// Computes HMAC-SHA-256.
pub fn hmac_sha256(key: &[u8], data: &[u8]) -> [u8; 32] {
    let mut tag = [0; 32];
    tag.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data).as_ref());
    tag
}
