//! Reads the fields of certificates and revocation lists (RFC 5280) that webpki does not expose.

use rustls::pki_types::{PrivateKeyDer, SignatureVerificationAlgorithm};

pub(crate) type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// Context-specific DER tags of optional fields.
const VERSION: u8 = 0xa0;
const LIST_EXTENSIONS: u8 = 0xa0;
const CERTIFICATE_EXTENSIONS: u8 = 0xa3;
const KEY_IDENTIFIER: u8 = 0x80;

/// Extension OIDs.
const SUBJECT_KEY_IDENTIFIER: &[u8] = &[0x55, 0x1d, 14];
#[cfg(feature = "dev-certs")]
const CRL_NUMBER: &[u8] = &[0x55, 0x1d, 20];
const AUTHORITY_KEY_IDENTIFIER: &[u8] = &[0x55, 0x1d, 35];

/// The signed envelope that certificates and revocation lists share.
pub(crate) struct Signed<'a> {
    /// The bytes covered by the signature, including their DER header.
    data: &'a [u8],
    fields: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(crate) fn parse(mut der: &'a [u8]) -> Option<Self> {
        let whole = contents(&mut der)?;
        let mut rest = whole;
        let fields = contents(&mut rest)?;
        let data = &whole[..whole.len() - rest.len()];
        Some(Self { data, fields, algorithm: contents(&mut rest)?, signature: bits(&mut rest)? })
    }

    /// Returns `None` if the signature algorithm isn't supported.
    pub(crate) fn is_signed_by(&self, mut key: &[u8], algorithms: Algorithms) -> Option<bool> {
        let Some(kind) = contents(&mut key) else { return Some(false) };
        let Some(key) = bits(&mut key) else { return Some(false) };

        // Several algorithms share one signature identifier, such as ECDSA on different curves.
        let matching = algorithms.iter().filter(|it| *it.signature_alg_id() == *self.algorithm);
        let verified = matching.map(|it| {
            *it.public_key_alg_id() == *kind
                && it.verify_signature(key, self.data, self.signature).is_ok()
        });
        verified.max()
    }

    /// Returns the value of extension `id`. `tag` identifies the field that holds the extensions.
    fn extension(&self, tag: u8, id: &[u8]) -> Option<&'a [u8]> {
        let (_, mut field) = elements(self.fields).find(|(found, _)| *found == tag)?;
        elements(contents(&mut field)?).find_map(|(_, mut extension)| {
            if contents(&mut extension)? != id {
                return None;
            }
            // Take the last element, since an optional `critical` flag may precede the value.
            contents(&mut elements(extension).last()?.1)
        })
    }

    /// Returns the CRL number, 0 if there is none, or `None` if it overflows.
    #[cfg(feature = "dev-certs")]
    pub(crate) fn list_number(&self) -> Option<u128> {
        let mut bytes = self.extension(LIST_EXTENSIONS, CRL_NUMBER).unwrap_or_default().iter();
        bytes.try_fold(0_u128, |number, byte| Some(number.checked_mul(256)? | u128::from(*byte)))
    }

    /// Returns a revocation list's authority key identifier.
    pub(crate) fn signer_id(&self) -> Option<&'a [u8]> {
        let (tag, id) = take(&mut self.extension(LIST_EXTENSIONS, AUTHORITY_KEY_IDENTIFIER)?)?;
        (tag == KEY_IDENTIFIER).then_some(id)
    }
}

/// A certificate's fields (RFC 5280 section 4.1), without their DER headers.
pub(crate) struct Certificate<'a> {
    signed: Signed<'a>,
    pub(crate) serial: &'a [u8],
    pub(crate) issuer: &'a [u8],
    pub(crate) validity: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) key: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Returns whether the certificate holds this EC public key, but with explicit curve parameters
    /// or a compressed point.
    pub(crate) fn has_in_unusual_form(&self, public_key: &[u8]) -> bool {
        const EC_PUBLIC_KEY: &[u8] = &[6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
        const NAMED_CURVE: u8 = 6;
        const UNCOMPRESSED: u8 = 4;

        let mut key = self.key;
        let curve = contents(&mut key).and_then(|algorithm| algorithm.strip_prefix(EC_PUBLIC_KEY));
        curve.zip(bits(&mut key)).is_some_and(|(curve, point)| {
            let is_usual = curve.starts_with(&[NAMED_CURVE]) && point.starts_with(&[UNCOMPRESSED]);
            // Every form of a point continues with its x coordinate.
            let x = point.get(1..=32);
            !is_usual && public_key.windows(32).any(|part| Some(part) == x)
        })
    }

    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = Signed::parse(der)?;
        let mut fields = elements(signed.fields).skip_while(|(tag, _)| *tag == VERSION);
        let mut next = || Some(fields.next()?.1);
        let serial = next()?;
        let _algorithm = next()?;
        Some(Self {
            signed,
            serial,
            issuer: next()?,
            validity: next()?,
            subject: next()?,
            key: next()?,
        })
    }

    /// Falls back to comparing names if the signature algorithm isn't supported.
    pub(crate) fn is_issued_by(&self, subject: &[u8], key: &[u8], algorithms: Algorithms) -> bool {
        self.issuer == subject && self.signed.is_signed_by(key, algorithms) != Some(false)
    }

    pub(crate) fn key_id(&self) -> Option<&'a [u8]> {
        self.signed.extension(CERTIFICATE_EXTENSIONS, SUBJECT_KEY_IDENTIFIER)
    }
}

/// Returns whether an EC private key includes its optional public key (RFC 5915), or `None` for any
/// other kind of key.
pub(crate) fn has_ec_public_key(key: &PrivateKeyDer<'_>) -> Option<bool> {
    const OCTET_STRING: u8 = 0x04;
    const PUBLIC_KEY: u8 = 0xa1;

    let mut fields = contents(&mut key.secret_der())?;
    if let PrivateKeyDer::Pkcs8(_) = key {
        fields = contents(&mut elements(fields).nth(2)?.1)?;
    }
    let mut tags = elements(fields).map(|(tag, _)| tag);
    if tags.nth(1)? != OCTET_STRING {
        return None;
    }
    Some(tags.any(|tag| tag == PUBLIC_KEY))
}

fn elements(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || take(&mut der))
}

fn contents<'a>(der: &mut &'a [u8]) -> Option<&'a [u8]> {
    Some(take(der)?.1)
}

/// Reads a BIT STRING that has no unused bits.
fn bits<'a>(der: &mut &'a [u8]) -> Option<&'a [u8]> {
    contents(der)?.strip_prefix(&[0])
}

/// Reads the next DER element, and returns its tag and contents (X.690 section 8.1).
pub(crate) fn take<'a>(der: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&[tag, length], rest) = der.split_first_chunk()?;
    // In the long form (0x80 and up), the low bits say how many length bytes follow.
    let (length, rest) = if length < 0x80 {
        (usize::from(length), rest)
    } else {
        let (bytes, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
        let length = bytes.iter().try_fold(0_usize, |length, byte| {
            length.checked_mul(256)?.checked_add(usize::from(*byte))
        })?;
        (length, rest)
    };

    let (contents, rest) = rest.split_at_checked(length)?;
    *der = rest;
    Some((tag, contents))
}
