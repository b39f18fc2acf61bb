//! The state of a transport's certificates.

use std::net::IpAddr;
use std::time::SystemTime;

/// The state of a transport's certificates, for metrics and health reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct CertificateStatus {
    /// When this node's certificate expires, if known.
    pub expires_at: Option<SystemTime>,
    /// The earliest expiry among its issuers. If trusted CAs share a subject, only the one whose
    /// key signed the certificate counts.
    pub ca_expires_at: Option<SystemTime>,
    /// Why peers with the same CAs reject this node's certificate.
    pub problem: Option<String>,
    /// Why the last reload failed. A successful reload clears the error.
    pub reload_error: Option<String>,
    /// Peers whose handshakes recently failed with a certificate error, and why, oldest first.
    pub rejections: Vec<(IpAddr, String)>,
    /// The task that checks or reloads the transport's credentials, if it has panicked.
    pub panicked_task: Option<&'static str>,
}
