//! Checks this node's own certificate as its peers will.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, Error};

use crate::roots::Validity;
use crate::verify::ClusterVerifier;
use crate::x509::{Certificate, has_ec_public_key};
use crate::{TlsError, alerts};

/// This node's certificate chain, with a verifier that checks it the way peers would.
pub(crate) struct Own {
    /// Where the chain came from, for error messages.
    pub(crate) what: String,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// Where the CAs came from, for error messages.
    pub(crate) ca: String,
    pub(crate) verifier: ClusterVerifier,
    /// The leaf certificate's validity, followed by the period in which all its issuers are valid.
    pub(crate) dates: [Validity; 2],
}

impl Own {
    pub(crate) fn new(
        what: &str,
        chain: Vec<CertificateDer<'static>>,
        ca: &str,
        verifier: ClusterVerifier,
    ) -> Self {
        let mut dates = chain.iter().filter_map(Validity::of);
        let own = dates.next().unwrap_or(Validity::ALWAYS);
        // With no path to a CA that we trust, assume that peers need every certificate in the
        // chain.
        let verified = verifier.roots.issuer_dates(&chain, verifier.algorithms());
        let issuers = verified.unwrap_or_else(|| dates.fold(Validity::ALWAYS, Validity::overlap));
        let dates = [own, issuers];
        Self { what: what.to_owned(), chain, ca: ca.to_owned(), verifier, dates }
    }

    pub(crate) fn check(&self, now: UnixTime) -> Result<(), TlsError> {
        if self.verifier.roots.all_expired(now) {
            return Err(TlsError::Expired { what: self.ca.clone() });
        }

        // A node is both server and client, so its certificate must pass in both roles.
        let verify = |dialled| self.verifier.verify(&self.chain, dialled, now);
        verify(true).and_then(|()| verify(false)).map_err(|error| self.explain(error, now))
    }

    pub(crate) fn has_issuer_of(&self, other: &Self) -> bool {
        use CertificateError::{BadSignature, UnknownIssuer};
        let verified = self.verifier.verify(&other.chain, true, UnixTime::now());
        !matches!(verified, Err(Error::InvalidCertificate(UnknownIssuer | BadSignature)))
    }

    fn explain(&self, error: Error, now: UnixTime) -> TlsError {
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        let what = self.what.clone();
        let [own, issuers] = self.dates;
        if let Some(why) = unsupported_form(&error) {
            return TlsError::Unsupported { what, why };
        }

        match error {
            // rustls doesn't say which certificate in the chain has expired, so check the leaf
            // ourselves.
            Error::InvalidCertificate(_) if own.has_expired(now) => TlsError::Expired { what },
            Error::InvalidCertificate(Expired | ExpiredContext { .. }) => {
                TlsError::Expired { what: format!("the issuer of {what}") }
            }
            Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
                TlsError::NotValidYet { what, from: own.overlap(issuers).start() }
            }
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                TlsError::UnknownIssuer { what, ca: self.ca.clone() }
            }
            Error::InvalidCertificate(error) => {
                let why = alerts::reason(AlertDescription::from(error).into());
                TlsError::Rejected { what, why: why.unwrap_or("it is invalid") }
            }
            source => TlsError::Certificate { what: format!("{what} and {}", self.ca), source },
        }
    }
}

/// If no peer could ever accept this kind of certificate, explains why and how to fix it.
pub(crate) fn unsupported_form(error: &Error) -> Option<&'static str> {
    let Error::InvalidCertificate(error) = error else { return None };
    Some(match error {
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its signature algorithm or the curve of its CA is not supported; sign it with SHA-256 or SHA-384 by a CA \
             with P-256, P-384 or RSA, or with Ed25519"
        }
        CertificateError::Other(other) => match other.0.downcast_ref()? {
            webpki::Error::UnsupportedCertVersion => {
                "it is an X.509 v1 certificate; issue one of v3, for example by adding a subjectAltName"
            }
            webpki::Error::CaUsedAsEndEntity => {
                "it is a CA certificate; issue a certificate with CA:FALSE for the node"
            }
            _ => return None,
        },
        _ => return None,
    })
}

/// Moves the certificate that matches `key` to the front of the chain, as TLS requires.
pub(crate) fn put_own_certificate_first(
    chain: &mut [CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    [cert_name, key_name]: [&str; 2],
    provider: &CryptoProvider,
) -> Result<(), TlsError> {
    let loaded = provider.key_provider.load_private_key(key.clone_key());
    let key = loaded
        .map_err(|_| TlsError::Unsupported { what: key_name.to_owned(), why: why_unusable(key) })?;

    let matches = |cert: &CertificateDer<'static>| {
        CertifiedKey::new(vec![cert.clone()], Arc::clone(&key)).keys_match().is_ok()
    };
    if let Some(at) = chain.iter().position(matches) {
        chain[..=at].rotate_right(1);
        return Ok(());
    }

    // aws-lc loads such a key, but encodes it differently, which would look like a mismatch.
    let mut certs = chain.iter().filter_map(|it| Certificate::parse(it));
    if key.public_key().is_some_and(|public| certs.any(|it| it.has_in_unusual_form(&public))) {
        let why = "its key has explicit curve parameters or a compressed point; create a key with \
                   P-256 or P-384 in the default form";
        return Err(TlsError::Unsupported { what: cert_name.to_owned(), why });
    }
    Ok(())
}

fn why_unusable(key: &PrivateKeyDer<'_>) -> &'static str {
    if has_ec_public_key(key) == Some(false) {
        "it is an EC key without its public key, as keytool writes it; convert it with \
         `openssl ec -in FILE -out NEW_FILE` (OpenSSL 3)"
    } else {
        "its curve or size is not supported, or it is damaged; create a key with P-256, P-384, \
         Ed25519, or RSA of 2048, 3072 or 4096 bits"
    }
}
