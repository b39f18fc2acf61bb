//! Certificate errors.

use std::path::PathBuf;

use memberlist_transport::EcoString;
use rustls::{CertificateError, InconsistentKeys};

/// An error loading, checking or creating certificates.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file could not be read.
    #[error("could not read {path}: {source}", path = path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        r#source: std::io::Error,
    },
    /// The text is not valid PEM.
    #[error("{what} is not PEM: {why}")]
    NotPem {
        /// Which input failed: `"the certificate"`, `"the key"`, `"the CA"`, or a file path.
        what: String,
        /// What is wrong. This never quotes the input, which may be a private key.
        why: &'static str,
    },
    /// The PEM text has no certificate or private key.
    #[error("{what} contains no {kind}")]
    Missing {
        /// `"certificate"` or `"private key"`.
        kind: &'static str,
        /// Which input failed, as in [`NotPem`](Self::NotPem).
        what: String,
    },
    /// Some certificates in the PEM input can't be read.
    ///
    /// Each must start at the beginning of a line, so concatenating files that lack a trailing
    /// newline causes this.
    #[error(
        "only {read} of {begun} certificates in {what} can be read; each must start at the beginning \
                 of a line"
    )]
    Unread {
        /// Which input failed, as in [`NotPem`](Self::NotPem).
        what: String,
        /// The number of certificates in the text.
        begun: usize,
        /// The number of certificates that can be read.
        read: usize,
    },
    /// The private key is encrypted, which is not supported. Store it without a passphrase, in a
    /// file that only this service can read.
    #[error(
        "the private key in {what} is encrypted; remove the passphrase with `openssl pkey -in FILE -out NEW_FILE`"
    )]
    EncryptedKey {
        /// Which input failed, as in [`NotPem`](Self::NotPem).
        what: String,
    },
    /// A CA certificate is malformed, so it cannot be trusted.
    #[error("a CA certificate in {what} is unusable: {why}", why = describe(source))]
    Ca {
        /// Which input failed, as in [`NotPem`](Self::NotPem).
        what: String,
        /// The underlying rustls error.
        r#source: rustls::Error,
    },
    /// The certificate and key don't match, or are malformed.
    #[error("{what} are unusable: {why}", why = describe(source))]
    Certificate {
        /// `"the certificate and the key"`, or the paths of the files.
        what: String,
        /// The underlying rustls error.
        r#source: rustls::Error,
    },
    /// The CAs cannot be used to verify peers.
    #[error("the CAs cannot verify peers: {0}")]
    Verifier(rustls::server::VerifierBuilderError),
    /// Name binding is on, but this node's certificate lacks a DNS name.
    #[error(
        "names are bound to certificates, but this node's certificate has no DNS name; its first \
                 subject alternative name must be the node's name"
    )]
    NoName,
    /// Name binding is on, and the new certificate has a different name. A running node can't be
    /// renamed.
    #[error(
        "the new certificate is for {found:?}, but this node is named {bound:?}; only a certificate's first DNS name counts"
    )]
    OtherName {
        /// The name in the new certificate.
        found: EcoString,
        /// The name in the current certificate.
        bound: EcoString,
    },
    /// The crypto provider lacks QUIC's initial cipher suite, TLS 1.3 with AES-128-GCM.
    #[cfg(feature = "quic")]
    #[error("QUIC needs TLS 1.3 with AES-128-GCM: {0}")]
    NotForQuic(quinn::crypto::rustls::NoInitialCipherSuite),
    /// Either the new certificate or one of its issuers has expired, so every peer would reject it,
    /// or all CAs have expired, so this node would reject every peer.
    #[error("{what} has expired")]
    Expired {
        /// `"the certificate"`, `"the issuer of the certificate"` or `"the CA"`, or the same with
        /// the path of the file.
        what: String,
    },
    /// The rustls configurations lack TLS 1.3, which QUIC requires.
    #[error("QUIC needs TLS 1.3: {0}")]
    OldTls(rustls::Error),
    /// A certificate could not be created.
    #[cfg(feature = "dev-certs")]
    #[error("could not create a certificate: {0}")]
    Make(rcgen::Error),
    /// A certificate, key or revocation list is in an unsupported form.
    #[error("{what} cannot be used: {why}")]
    Unsupported {
        /// Which input failed, as in [`NotPem`](Self::NotPem).
        what: String,
        /// The cause and the fix.
        why: &'static str,
    },
    /// This node's certificate wasn't issued by any trusted CA.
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
        /// When it becomes valid.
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
    /// The watched files replace both the certificate and the CA at once, which would cut this
    /// node off from peers that still use the old CA. Reload explicitly to force the change.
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

memberlist_transport::from_cause!(TlsError::Verifier(rustls::server::VerifierBuilderError));
#[cfg(feature = "dev-certs")]
memberlist_transport::from_cause!(TlsError::Make(rcgen::Error));

/// Describes an error in this node's own certificate or key.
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
        // Unwrap the error, because rustls's message would blame the peer's certificate.
        rustls::Error::InvalidCertificate(error) => error.to_string(),
        error => error.to_string(),
    }
}
