//! Verifies peers against the cluster's CAs, and extracts a certificate's name.

use std::sync::Arc;

use memberlist_transport::EcoString;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::revocation::Revocations;
use crate::roots::Roots;
use crate::x509::Algorithms;

/// Verifies a peer's chain, dates and signature. Names are checked after the handshake instead,
/// since an address doesn't tell us which name to expect.
#[derive(Clone, Debug)]
pub(crate) struct ClusterVerifier {
    pub(crate) roots: Arc<Roots>,
    pub(crate) provider: Arc<CryptoProvider>,
    /// Trusts every CA regardless of its dates. Only used for the trait methods that don't verify
    /// chains.
    undated: Arc<dyn ClientCertVerifier>,
    pub(crate) revocations: Arc<Revocations>,
}

impl ClusterVerifier {
    /// Fails if there are no CAs.
    pub(crate) fn new(
        roots: Roots,
        revocations: Revocations,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let undated = for_clients(Arc::clone(roots.all()), provider)?;
        Ok(Self {
            roots: Arc::new(roots),
            provider: Arc::clone(provider),
            undated,
            revocations: Arc::new(revocations),
        })
    }

    pub(crate) fn algorithms(&self) -> Algorithms {
        self.provider.signature_verification_algorithms.all
    }

    /// Verifies the peer as a server if we `dialled` it, and as a client otherwise.
    pub(crate) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        dialled: bool,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Err(Error::NoCertificatesPresented);
        };
        if dialled {
            self.verify_server(leaf, intermediates, now)
        } else {
            self.verify_client(leaf, intermediates, now)
        }
    }

    fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        let algorithms = self.algorithms();
        self.roots.verify(now, |roots| {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots,
                intermediates,
                now,
                algorithms,
            )
        })?;
        self.check_revocations(leaf, intermediates, KeyUsage::server_auth(), now)
    }

    fn verify_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.roots.verify(now, |roots| {
            // Building the verifier fails if no CA is currently valid.
            let clients = for_clients(roots, &self.provider);
            let clients = clients.map_err(|_| CertificateError::UnknownIssuer)?;
            clients.verify_client_cert(leaf, intermediates, now).map(drop)
        })?;
        self.check_revocations(leaf, intermediates, KeyUsage::client_auth(), now)
    }

    /// Fails if every path from an otherwise valid leaf to a CA contains a revoked certificate.
    fn check_revocations(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        // This verifies the whole chain a second time, so skip it when there are no lists.
        if self.revocations.is_empty() {
            return Ok(());
        }

        let leaf = EndEntityCert::try_from(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let cas = self.roots.unrevoked(now);
        let check = |path: &VerifiedPath<'_>| self.revocations.check_path(path);
        leaf.verify_for_usage(
            self.algorithms(),
            &cas,
            intermediates,
            now,
            usage,
            None,
            Some(&check),
        )
        // The caller has already verified the chain, so any error must be a revocation.
        .map(drop)
        .map_err(|_| CertificateError::Revoked.into())
    }
}

fn for_clients(
    roots: Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider)).build()
}

/// Defines the methods that the traits for clients and servers have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.undated.verify_tls12_signature(message, cert, dss)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.undated.verify_tls13_signature(message, cert, dss)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.undated.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for ClusterVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_server(end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for ClusterVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.undated.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_client(end_entity, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

/// Returns the first DNS name among the subject alternative names.
pub fn name_of(certificate: &CertificateDer<'_>) -> Option<EcoString> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    certificate.valid_dns_names().next().map(EcoString::from)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::TlsConfig;
    use crate::formats::certificates;

    /// The peer's certificate is valid for longer than its CA.
    #[test]
    fn a_ca_is_trusted_until_it_expires() {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
        let read = |pem: &str| certificates(("a certificate", pem.as_bytes())).unwrap();
        let ca = TlsConfig::cluster_ca().unwrap();
        let chain = read(&ca.issue_for("node", 20 * YEAR).unwrap().cert_pem);
        let roots = Roots::from_certificates(&read(ca.cert_pem())).unwrap();
        let provider = crate::crypto::provider();
        let revocations = Revocations::new(provider.signature_verification_algorithms.all);
        let verifier = ClusterVerifier::new(roots, revocations, &provider).unwrap();
        let now = UnixTime::now();
        let later = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + 10 * YEAR);
        for dialled in [true, false] {
            verifier.verify(&chain, dialled, now).unwrap();
            let refused = verifier.verify(&chain, dialled, later).unwrap_err();
            assert_eq!(refused, CertificateError::Expired.into());
        }
    }
}
