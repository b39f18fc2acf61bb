//! Errors of certificates.

use std::path::PathBuf;

use memberlist_transport::EcoString;
use rustls::{CertificateError, InconsistentKeys};

/// The reason why certificates are unusable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file could not be read.
    #[error("could not read {path}: {source}", path = path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The text is not valid PEM.
    #[error("{what} is not PEM: {why}")]
    NotPem {
        /// The source of the text: `"the certificate"`, `"the key"` or `"the CA"`, or the path of
        /// the file.
        what: String,
        /// The problem. It never contains parts of the text, which may be a private key.
        why: &'static str,
    },
    /// The PEM text has no certificate or private key.
    #[error("{what} contains no {kind}")]
    Missing {
        /// `"certificate"` or `"private key"`.
        kind: &'static str,
        /// The source of the text, as in [`NotPem`](Self::NotPem).
        what: String,
    },
    /// Some certificates in a PEM text cannot be read.
    ///
    /// Each one must start at the beginning of a line. Files without a final line break cause this
    /// when they are joined.
    #[error(
        "only {read} of {begun} certificates in {what} can be read; each must start at the beginning \
                 of a line"
    )]
    Unread {
        /// The source of the text, as in [`NotPem`](Self::NotPem).
        what: String,
        /// The number of certificates in the text.
        begun: usize,
        /// The number of certificates that can be read.
        read: usize,
    },
    /// The private key is encrypted, which is not supported. Store it without a passphrase, in a
    /// file that only this service can read.
    #[error(
        "the private key in {what} is encrypted; provide it without a passphrase, as `openssl pkey -in FILE` prints it"
    )]
    EncryptedKey {
        /// The source of the text, as in [`NotPem`](Self::NotPem).
        what: String,
    },
    /// A CA certificate is malformed, so it cannot be trusted.
    #[error("a CA certificate in {what} is unusable: {why}", why = describe(source))]
    Ca {
        /// The source of the text, as in [`NotPem`](Self::NotPem).
        what: String,
        /// The error of rustls.
        source: rustls::Error,
    },
    /// The certificate and the key do not belong together, or are malformed.
    #[error("{what} are unusable: {why}", why = describe(source))]
    Certificate {
        /// `"the certificate and the key"`, or the paths of the files.
        what: String,
        /// The error of rustls.
        source: rustls::Error,
    },
    /// The CAs cannot be used to verify peers.
    #[error("the CAs cannot verify peers: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// Names are bound to certificates, and this node's certificate has no name.
    #[error(
        "names are bound to certificates, but this node's certificate has no DNS name; its first \
                 subject alternative name must be the node's name"
    )]
    NoName,
    /// Names are bound to certificates, and the new certificate has another name than the current
    /// one. A running node keeps its name.
    #[error(
        "the new certificate is for {found:?}, but this node is named {bound:?}; only a certificate's first DNS name counts"
    )]
    OtherName {
        /// The name in the new certificate.
        found: EcoString,
        /// The name in the current certificate.
        bound: EcoString,
    },
    /// The cryptography provider lacks the cipher suite for the start of QUIC connections: TLS 1.3
    /// with AES-128-GCM.
    #[cfg(feature = "quic")]
    #[error("QUIC needs TLS 1.3 with AES-128-GCM: {0}")]
    NotForQuic(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The new certificate, or one that issued it, has expired, so no peer would accept it. Or all
    /// CAs have expired, so this node would accept no peer.
    #[error("{what} has expired")]
    Expired {
        /// `"the certificate"`, `"the issuer of the certificate"` or `"the CA"`, or the same with
        /// the path of the file.
        what: String,
    },
    /// The rustls configurations lack TLS 1.3, which QUIC requires.
    #[error("QUIC needs TLS 1.3: {0}")]
    OldTls(#[source] rustls::Error),
    /// A certificate could not be created.
    #[cfg(feature = "dev-certs")]
    #[error("could not create a certificate: {0}")]
    Make(#[from] rcgen::Error),
    /// A certificate, key or revocation list has a form that no node supports.
    #[error("{what} cannot be used: {why}")]
    Unsupported {
        /// The source of the input, as in [`NotPem`](Self::NotPem).
        what: String,
        /// The cause and the fix.
        why: &'static str,
    },
    /// None of the CAs has issued this node's certificate.
    #[error(
        "peers reject {what}: its issuer is not in {ca}; add the CA there, or the intermediate CA to the certificate"
    )]
    UnknownIssuer {
        /// The source of the certificate.
        what: String,
        /// The source of the CAs.
        ca: String,
    },
    /// This node's certificate or one of its issuers is not valid yet.
    #[error("{what} is not valid before {}", humantime::format_rfc3339_seconds(*from))]
    NotValidYet {
        /// The source of the certificate.
        what: String,
        /// The start of its validity.
        from: std::time::SystemTime,
    },
    /// Peers reject this node's certificate for another reason.
    #[error("peers reject {what}: {why}")]
    Rejected {
        /// The source of the certificate.
        what: String,
        /// The reason.
        why: &'static str,
    },
    /// Watched files replace the certificate and the CA in one step. An explicit reload forces the
    /// change.
    #[error(
        "the files replace the CA without an overlap, which would cut off {}; trust both CAs first, or force the \
         change with an explicit reload (`tls reload`)",
        peers.join(", ")
    )]
    WouldCutOff {
        /// The names or addresses of the connected peers.
        peers: Vec<String>,
    },
}

/// Describes what is wrong with this node's own certificate or key.
pub(crate) fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            "the private key does not belong to the certificate".to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::BadEncoding) => {
            "the certificate is malformed".to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => {
            format!("the certificate is not supported ({})", other.0)
        }
        // The text of `rustls::Error` would call it the peer's certificate.
        rustls::Error::InvalidCertificate(error) => error.to_string(),
        error => error.to_string(),
    }
}
