//! Certificates for development and tests.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams,
};
use webpki::BorrowedCertRevocationList;

use crate::revocation::ListFile;
use crate::x509::{Certificate, Signed};
use crate::{TlsConfig, TlsError, crypto, formats};

const DEFAULT_VALIDITY: Duration = Duration::from_secs(90 * 24 * 3600);

const CA_VALIDITY: Duration = DEFAULT_VALIDITY.saturating_mul(10);

/// Capped because certificates can't encode years after 9999.
const MAX_VALIDITY: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);

/// New certificates are backdated by this much to allow for clock skew.
const VALIDITY_MARGIN: Duration = Duration::from_secs(3600);

/// A certificate authority for one cluster, for development and tests.
///
/// Its private key is held in memory, and on disk if you save it. Use a protected CA in production.
///
/// ```
/// # #[cfg(feature = "dev-certs")] {
/// use memberlist_transport_tls::TlsConfig;
///
/// let ca = TlsConfig::cluster_ca()?;
/// let certificate = ca.issue("node-1")?;
/// let tls = TlsConfig::from_pem(
///     certificate.cert_pem.as_bytes(),
///     certificate.key_pem.as_bytes(),
///     ca.cert_pem().as_bytes(),
/// )?
/// .bind_names(true)?;
/// assert_eq!(tls.bound_name().unwrap(), "node-1");
/// # }
/// # Ok::<(), memberlist_transport_tls::TlsError>(())
/// ```
pub struct ClusterCa {
    cert_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its private key in PEM.
#[derive(Clone)]
#[non_exhaustive]
pub struct NodeCertificate {
    /// The certificate.
    pub cert_pem: String,
    /// The private key. Keep it secret.
    pub key_pem: String,
}

impl std::fmt::Debug for NodeCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeCertificate").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterCa").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

impl ClusterCa {
    fn new() -> Result<Self, TlsError> {
        let key = generate_key()?;
        let mut params = CertificateParams::new([])?;
        // Give each CA a unique name, so that they can be told apart in errors.
        let id: String =
            key.public_key_raw().iter().rev().take(4).map(|b| format!("{b:02x}")).collect();
        params.distinguished_name = common_name(&format!("memberlist development CA {id}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        valid(&mut params, CA_VALIDITY);
        let cert_pem = params.self_signed(&key)?.pem();
        Ok(Self { cert_pem, key_pem: key.serialize_pem(), issuer: Issuer::new(params, key) })
    }

    /// Loads a CA from its certificate and private key.
    ///
    /// # Errors
    /// Returns [`TlsError`] if either is malformed, or the key doesn't match the certificate.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, TlsError> {
        let [cert_pem, key_pem] =
            [cert_pem, key_pem].map(|pem| pem.trim_start_matches(formats::BYTE_ORDER_MARK));

        // `Issuer` doesn't check that the key matches, and peers would reject anything signed with
        // the wrong one.
        let cert = ("the certificate", cert_pem.as_bytes());
        let key = ("the key", key_pem.as_bytes());
        TlsConfig::from_inputs(cert, key, cert, ListFile::None)?;
        let issuer =
            Issuer::from_ca_cert_pem(cert_pem, KeyPair::try_from(&formats::private_key(key)?)?)?;
        Ok(Self { cert_pem: cert_pem.to_owned(), key_pem: key_pem.to_owned(), issuer })
    }

    /// Returns the CA's certificate in PEM. Every node needs it.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Returns the CA's private key as PEM. Anyone who has it can issue certificates for the
    /// cluster.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Issues a certificate for the named node, valid for 90 days.
    ///
    /// Only valid DNS names work with [`bind_names`](TlsConfig::bind_names).
    ///
    /// # Errors
    /// Returns [`TlsError::Make`] if the name isn't ASCII, which certificates require.
    pub fn issue(&self, name: &str) -> Result<NodeCertificate, TlsError> {
        self.issue_for(name, DEFAULT_VALIDITY)
    }

    /// Creates a certificate that is valid for `valid_for`, at most 1,000 years. Zero creates an
    /// expired one.
    ///
    /// # Errors
    /// Fails like [`issue`](Self::issue).
    pub fn issue_for(&self, name: &str, valid_for: Duration) -> Result<NodeCertificate, TlsError> {
        let key = generate_key()?;
        let mut params = CertificateParams::new([name.to_owned()])?;
        params.distinguished_name = common_name(name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        valid(&mut params, valid_for);
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(NodeCertificate { cert_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }

    /// Returns a PEM revocation list covering `certificates` and every entry in the `earlier`
    /// lists.
    ///
    /// Each input holds the contents of a PEM or DER file. If it has several certificates, all
    /// those issued by this CA are revoked. The new list gets a higher CRL number than the earlier
    /// ones.
    ///
    /// # Errors
    /// Returns [`TlsError::Unsupported`] if an input is not from this CA, and other errors if it is
    /// malformed.
    pub fn revoke(&self, certificates: &[&[u8]], earlier: &[&[u8]]) -> Result<String, TlsError> {
        let unusable = |what: &str, why| TlsError::Unsupported { what: what.to_owned(), why };
        let algorithms = crypto::provider().signature_verification_algorithms.all;
        let chain = formats::certificates(("the CA", self.cert_pem.as_bytes()))?;
        let ca = Certificate::parse(&chain[0]).ok_or(rcgen::Error::CouldNotParseCertificate)?;

        // The new list supersedes the earlier ones, so it needs their entries and a higher number.
        let mut revoked = BTreeMap::new();
        let mut number = 1_u128;
        for file in earlier {
            let what = "the revocation list";
            for der in formats::revocation_lists((what, file))? {
                let malformed = || unusable(what, "it is malformed");
                let signed = Signed::parse(&der).ok_or_else(malformed)?;
                if signed.is_signed_by(ca.key, algorithms) != Some(true) {
                    return Err(unusable(what, "this CA has not signed it"));
                }

                let next = signed.list_number().and_then(|number| number.checked_add(1));
                number = number.max(next.ok_or_else(|| unusable(what, "its number is too large"))?);
                for entry in &BorrowedCertRevocationList::from_der(&der).map_err(|_| malformed())? {
                    let entry = entry.map_err(|_| malformed())?;
                    let since = Duration::from_secs(entry.revocation_date.as_secs());
                    revoked.insert(entry.serial_number.to_vec(), SystemTime::UNIX_EPOCH + since);
                }
            }
        }

        let now = SystemTime::now();
        for file in certificates {
            let what = "the certificate";
            let all = formats::certificates((what, file))?;
            let parsed = all.iter().filter_map(|der| Certificate::parse(der));
            // A file may hold a whole chain. Skip the CA itself, even though it's its own issuer.
            let issued: Vec<_> = parsed
                .filter(|it| it.key != ca.key && it.is_issued_by(ca.subject, ca.key, algorithms))
                .collect();
            if issued.is_empty() {
                return Err(unusable(what, "this CA has not issued it"));
            }
            for certificate in issued {
                // Keep the original revocation date, if there is one.
                revoked.entry(certificate.serial.to_vec()).or_insert(now);
            }
        }

        let entry = |(serial, since): (Vec<u8>, SystemTime)| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: since.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: (now - VALIDITY_MARGIN).into(),
            next_update: (now + CA_VALIDITY).into(),
            crl_number: number.to_be_bytes().to_vec().into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.into_iter().map(entry).collect(),
            key_identifier_method: ca
                .key_id()
                .map_or(KeyIdMethod::Sha256, |id| KeyIdMethod::PreSpecified(id.to_vec())),
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }

    /// Issues a certificate for the named node, and returns a ready-to-use TLS config.
    ///
    /// # Errors
    /// Fails like [`issue`](Self::issue).
    pub fn tls(&self, name: &str) -> Result<TlsConfig, TlsError> {
        let node = self.issue(name)?;
        TlsConfig::from_pem(
            node.cert_pem.as_bytes(),
            node.key_pem.as_bytes(),
            self.cert_pem.as_bytes(),
        )
    }
}

impl TlsConfig {
    /// Creates a CA for development and tests.
    ///
    /// # Errors
    /// Returns [`TlsError::Make`] if the OS random number generator fails.
    pub fn cluster_ca() -> Result<ClusterCa, TlsError> {
        ClusterCa::new()
    }
}

/// Picks P-256 explicitly, because rcgen's default curve depends on its version.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn valid(params: &mut CertificateParams, valid_for: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - VALIDITY_MARGIN).into();
    params.not_after = (now + valid_for.min(MAX_VALIDITY)).into();
}
