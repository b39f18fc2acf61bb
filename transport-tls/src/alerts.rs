//! Describes rejected certificates, in the same words for all transports.

use std::io;

use rustls::{AlertDescription, Error};

const SENT: &str = "this node rejected the peer's certificate: ";
const RECEIVED: &str = "the peer rejected this node's certificate: ";

/// Returns the cause of a TLS alert about a certificate (RFC 8446 section 6).
pub(crate) fn reason(alert: u8) -> Option<&'static str> {
    Some(match alert {
        42 => "it is malformed",
        43 => "its extended key usage must list both serverAuth and clientAuth",
        44 => "it has been revoked",
        45 => "it or its CA has expired, or is not valid yet",
        46 => "its version, a constraint or an extension is not supported",
        48 => "it is from an untrusted CA",
        51 => "its signature does not match its CA",
        _ => return None,
    })
}

/// Describes an alert that this node has sent, if it is about a certificate.
pub fn describe_sent(alert: u8) -> Option<String> {
    reason(alert).map(|why| format!("{SENT}{why}"))
}

/// Describes an alert of the peer, if it is about a certificate.
pub fn describe_received(alert: u8) -> Option<String> {
    reason(alert).map(|why| format!("{RECEIVED}{why}"))
}

/// Replaces the text of a rustls error about a certificate. Other errors stay as they are.
pub fn explain(error: io::Error) -> io::Error {
    let text = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::AlertReceived(alert)) => describe_received((*alert).into()),
        Some(Error::InvalidCertificate(cause)) => {
            describe_sent(AlertDescription::from(cause.clone()).into())
        }
        _ => None,
    };
    match text {
        Some(text) => io::Error::new(error.kind(), text),
        None => error,
    }
}

/// Returns whether a string is one of these descriptions.
pub(crate) fn is_rejection(text: &str) -> bool {
    text.starts_with(SENT) || text.starts_with(RECEIVED)
}
