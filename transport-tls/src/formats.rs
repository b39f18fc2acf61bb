//! Reads certificates, private keys and revocation lists in PEM or DER.

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::TlsError;
use crate::x509::take;

/// A name for error messages, and the input's contents.
pub(crate) type Input<'a> = (&'a str, &'a [u8]);

const SEQUENCE: u8 = 0x30;
/// A PKCS #12 archive starts with this field, the INTEGER 3 for its version.
const PKCS_12: &[u8] = &[2, 1, 3];
pub(crate) const BYTE_ORDER_MARK: &str = "\u{feff}";

enum Format<'a> {
    Pem(&'a [u8]),
    /// Holds the contents of the outer SEQUENCE.
    Der(&'a [u8]),
}

fn format<'a>((what, bytes): Input<'a>) -> Result<Format<'a>, TlsError> {
    let mut rest = bytes;
    let why = match take(&mut rest) {
        // With BER's indefinite-length encoding, the sequence parses as empty and its fields end up
        // in `rest`.
        Some((SEQUENCE, fields))
            if fields.starts_with(PKCS_12) || fields.is_empty() && rest.starts_with(PKCS_12) =>
        {
            "it is a PKCS#12 archive; convert it with `openssl pkcs12 -nodes -in FILE`"
        }
        Some((SEQUENCE, fields)) if rest.is_empty() => return Ok(Format::Der(fields)),
        // The text around PEM sections may have any encoding.
        _ if count(bytes, b"-----BEGIN") == 0 && str::from_utf8(bytes).is_err() => {
            "it is neither DER nor UTF-8 text; save it as UTF-8"
        }
        _ => {
            let text = bytes.strip_prefix(BYTE_ORDER_MARK.as_bytes());
            return Ok(Format::Pem(text.unwrap_or(bytes)));
        }
    };
    Err(TlsError::NotPem { what: what.to_owned(), why })
}

fn count(text: &[u8], part: &[u8]) -> usize {
    text.windows(part.len()).filter(|window| *window == part).count()
}

fn missing(kind: &'static str, what: &str) -> TlsError {
    TlsError::Missing { kind, what: what.to_owned() }
}

pub(crate) fn certificates(
    input @ (what, bytes): Input<'_>,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let Format::Pem(text) = format(input)? else { return Ok(vec![bytes.to_vec().into()]) };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let found = found.map_err(|error| not_pem(what, &error))?;
    // The parser silently skips a certificate that does not start at the beginning of a line.
    let begun = count(text, b"-----BEGIN CERTIFICATE-----");
    match found.len() {
        read if read < begun => Err(TlsError::Unread { what: what.to_owned(), begun, read }),
        0 => Err(missing("certificate", what)),
        _ => Ok(found),
    }
}

pub(crate) fn private_key(
    input @ (what, bytes): Input<'_>,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let encrypted = || TlsError::EncryptedKey { what: what.to_owned() };
    let key = match format(input)? {
        // An encrypted key starts with an algorithm identifier, whereas a plain one starts with a
        // version.
        Format::Der([SEQUENCE, _, 6, ..]) => Err(encrypted()),
        Format::Der(_) => bytes.to_vec().try_into().map_err(|_| missing("private key", what)),
        Format::Pem(text) => PrivateKeyDer::from_pem_slice(text).map_err(|error| match error {
            _ if count(text, b"BEGIN ENCRYPTED") + count(text, b"4,ENCRYPTED") > 0 => encrypted(),
            pem::Error::NoItemsFound => missing("private key", what),
            error => not_pem(what, &error),
        }),
    }?;
    Ok(modernize(key))
}

/// Returns the key in a form that both providers load.
pub(crate) fn modernize(key: PrivateKeyDer<'static>) -> PrivateKeyDer<'static> {
    convert_legacy_ed25519(&key).unwrap_or(key)
}

/// Converts an Ed25519 key from ring 0.16, which tagged its public key wrongly, to PKCS #8 v1.
/// Later versions of ring accept such keys, but aws-lc and OpenSSL don't.
fn convert_legacy_ed25519(key: &PrivateKeyDer<'_>) -> Option<PrivateKeyDer<'static>> {
    const V1_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00";
    const V2_HEADER: &[u8] = b"\x30\x53\x02\x01\x01";
    const ALGORITHM: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
    const WRONG_TAG: &[u8] = b"\xa1\x23\x03\x21\x00";

    let fields = key.secret_der().strip_prefix(V2_HEADER)?.strip_prefix(ALGORITHM)?;
    let (private_key, public_key) = fields.split_at_checked(36)?;
    let converted = || PrivateKeyDer::Pkcs8([V1_HEADER, ALGORITHM, private_key].concat().into());
    public_key.starts_with(WRONG_TAG).then(converted)
}

pub(crate) fn bundled_revocation_lists(
    input @ (what, _): Input<'_>,
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let Format::Pem(text) = format(input)? else { return Ok(Vec::new()) };
    let found: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(text).collect();
    let found = found.map_err(|error| not_pem(what, &error))?;
    if found.len() < count(text, b"-----BEGIN X509 CRL-----") {
        let why = "a revocation list does not start at the beginning of a line";
        return Err(TlsError::NotPem { what: what.to_owned(), why });
    }
    Ok(found)
}

/// Parses a CRL file. An empty one is an error, since accepting it would silently lift all
/// revocations.
pub(crate) fn revocation_lists(
    input @ (what, bytes): Input<'_>,
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let Format::Pem(_) = format(input)? else { return Ok(vec![bytes.to_vec().into()]) };
    let found = bundled_revocation_lists(input)?;
    if found.is_empty() { Err(missing("revocation list", what)) } else { Ok(found) }
}

/// Avoids the parser's own message, which could quote a private key whose line breaks were lost.
fn not_pem(what: &str, error: &pem::Error) -> TlsError {
    let why = match error {
        pem::Error::MissingSectionEnd { .. } => {
            "there is no line \"-----END ...-----\"; the line breaks may be lost"
        }
        pem::Error::IllegalSectionStart { .. } => {
            "a line that begins with \"-----BEGIN\" does not end with \"-----\""
        }
        pem::Error::Base64Decode(_) => "its content is not base64",
        _ => "it is malformed",
    };
    TlsError::NotPem { what: what.to_owned(), why }
}

#[cfg(test)]
mod tests {
    //! Certificate formats found in practice, generated with OpenSSL by `testdata/make`.

    use rustls::RootCertStore;

    use super::*;
    use crate::TlsConfig;

    /// Joins the files whose names the string has.
    fn read(names: &str) -> Vec<u8> {
        let read = |name| {
            std::fs::read(format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
        };
        names.split(' ').flat_map(read).collect()
    }

    fn load(cert: &str, key: &str, ca: &str) -> Result<TlsConfig, TlsError> {
        TlsConfig::from_pem(&read(cert), &read(key), &read(ca))
    }

    #[test]
    fn der_files_and_chains_in_any_order_work() {
        for (cert, key, ca) in [
            ("node.der", "node.key.der", "ca.der"),
            ("intermediate.pem below.pem", "node.key", "ca.pem"),
            ("ca.pem intermediate.pem below.pem", "node.key", "ca.pem"),
            ("ed25519.pem", "legacy_ed25519.key", "ca.pem"),
        ] {
            let tls = load(cert, key, ca).unwrap().bind_names(true).unwrap();
            tls.check().unwrap();
            assert_eq!(tls.bound_name().unwrap(), "node");
        }
    }

    #[test]
    fn unsupported_forms_get_the_cause_and_the_fix() {
        for (cert, key, expected) in [
            ("v1.pem", "node.key", "X.509 v1 certificate; issue"),
            ("ca.pem", "ca.key", "it is a CA certificate; issue"),
            ("sha1.pem", "node.key", "signature algorithm"),
            ("node.der", "rsa1024.key", "RSA of 2048"),
            ("explicit.pem", "explicit.key", "create a key with P-256"),
            ("compressed.pem", "compressed.key", "create a key with P-256"),
            ("node.der", "encrypted.key", "encrypted; remove"),
            ("node.der", "encrypted.key.der", "encrypted; remove"),
            ("node.p12", "node.key", "PKCS#12 archive; convert"),
        ] {
            let error = load(cert, key, "ca.pem").unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("Other"), "{cert}, {key}: {error}");
        }
    }

    #[test]
    fn a_wrong_key_is_a_mismatch_whatever_form_the_certificate_has() {
        for cert in ["explicit.pem", "compressed.pem", "ed25519.pem compressed.pem"] {
            let error = load(cert, "node.key", "ca.pem").unwrap_err().to_string();
            assert!(error.contains("does not belong"), "{cert}: {error}");
        }
    }

    #[test]
    fn from_der_accepts_a_legacy_ed25519_key() {
        let certs = |name| CertificateDer::from_pem_slice(&read(name)).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certs("ca.pem")).unwrap();
        let key = PrivateKeyDer::try_from(read("legacy_ed25519.key")).unwrap();
        TlsConfig::from_der(vec![certs("ed25519.pem")], key, roots).unwrap();
    }

    #[test]
    fn keys_that_only_aws_lc_supports_get_advice_with_ring() {
        for (cert, key, advice) in [
            ("p521.pem", "p521.key", "curve or size"),
            ("node.der", "no_public.key", "without its public key, as keytool"),
        ] {
            let loaded = load(cert, key, "ca.pem");
            if cfg!(feature = "aws-lc-rs") {
                loaded.unwrap().check().unwrap();
            } else {
                let error = loaded.unwrap_err().to_string();
                assert!(error.contains(advice), "{key}: {error}");
            }
        }
    }

    #[test]
    fn truncated_der_files_are_errors() {
        let files = ["node.der", "node.key.der", "ca.der"].map(read);
        for cut in 0..files.len() {
            for len in 0..files[cut].len() {
                let mut inputs = files.each_ref().map(Vec::as_slice);
                inputs[cut] = &inputs[cut][..len];
                TlsConfig::from_pem(inputs[0], inputs[1], inputs[2]).unwrap_err();
            }
        }
    }
}
