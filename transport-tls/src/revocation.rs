//! Checks revocation lists, covering cases that webpki doesn't.
//!
//! webpki picks one list by issuer name, which breaks if two CAs share a name, and it never checks
//! trust anchors. Here, a list applies to certificates issued by the key that signed it.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::{CertRevocationList, OwnedCertRevocationList, VerifiedPath};

use crate::TlsError;
use crate::formats::{self, Input};
use crate::x509::{Algorithms, Certificate, Signed};

/// Where a load gets its revocation lists, apart from those in the CA file.
#[derive(Clone, Copy)]
pub(crate) enum ListFile<'a> {
    None,
    /// The file, and the lists that were in force before this load.
    Read(Input<'a>, Option<&'a Revocations>),
    /// The file with this name doesn't exist, so the lists that it had in `last` stay in force.
    Missing {
        name: &'a str,
        last: &'a Revocations,
    },
}

#[derive(Debug)]
struct List {
    der: CertificateRevocationListDer<'static>,
    parsed: CertRevocationList<'static>,
    /// The keys of the trusted CAs that the list may concern: its signer if that is one of them,
    /// and otherwise all, because any may have issued the intermediate CA that signed it.
    trusted_keys: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(crate) struct Revocations {
    /// The lists in the CA file, followed by those of the list file.
    lists: Vec<Arc<List>>,
    in_ca_file: usize,
    algorithms: Algorithms,
    /// Describes each list that no known CA has signed, for warnings.
    pub(crate) of_unknown_cas: Vec<String>,
    /// Set while lists stay in force although their file is gone.
    pub(crate) missing_file_error: Option<String>,
}

impl Revocations {
    pub(crate) fn new(algorithms: Algorithms) -> Self {
        Self { algorithms, ..Self::default() }
    }

    /// Reads the lists in the CA file and in `file`. `known` holds the `trusted` CAs, and this
    /// node's chain.
    pub(crate) fn load(
        ca: Input<'_>,
        file: ListFile<'_>,
        trusted: &[Certificate<'_>],
        known: &[Certificate<'_>],
        algorithms: Algorithms,
    ) -> Result<Self, TlsError> {
        let mut all = Self::new(algorithms);
        all.add(ca.0, formats::bundled_revocation_lists(ca)?, trusted, known, None)?;
        all.in_ca_file = all.lists.len();

        match file {
            ListFile::None => {}
            ListFile::Read(crl, last) => {
                all.add(crl.0, formats::revocation_lists(crl)?, trusted, known, last)?
            }
            ListFile::Missing { name, last } => all.keep(name, last, trusted),
        }
        Ok(all)
    }

    /// Adds the lists that `last` had from the file `name`, unless their CA is no longer trusted.
    fn keep(&mut self, name: &str, last: &Self, trusted: &[Certificate<'_>]) {
        let is_trusted = |key: &Vec<u8>| trusted.iter().any(|ca| ca.key == key);
        for list in &last.lists[last.in_ca_file..] {
            if list.trusted_keys.iter().any(is_trusted) {
                self.lists.push(Arc::clone(list));
            }
        }

        if self.lists.len() > self.in_ca_file {
            self.missing_file_error = Some(format!(
                "{name} is missing, so its last revocations stay in force only until this node \
                 restarts; restore the file"
            ));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// Adds lists that were read from `what`.
    ///
    /// A list from an unknown CA is kept, since a peer may present that CA as an intermediate.
    fn add(
        &mut self,
        what: &str,
        lists: Vec<CertificateRevocationListDer<'static>>,
        trusted: &[Certificate<'_>],
        known: &[Certificate<'_>],
        last: Option<&Self>,
    ) -> Result<(), TlsError> {
        for (index, der) in lists.into_iter().enumerate() {
            let what = format!("revocation list {} in {what}", index + 1);
            let unsupported = |why| TlsError::Unsupported { what: what.clone(), why };
            let parsed = OwnedCertRevocationList::from_der(&der).map(CertRevocationList::from);
            let (parsed, signed) = parsed.ok().zip(Signed::parse(&der)).ok_or_else(|| {
                unsupported(
                    "it must be a complete X.509 v2 CRL; with `openssl ca`, set `crlnumber`",
                )
            })?;

            // CAs can share a subject, so only the signature identifies a list's CA. A list is
            // damaged if it claims a known key that didn't sign it, or uses an unsupported
            // algorithm.
            let mut is_known = false;
            let mut is_damaged = false;
            for ca in known.iter().filter(|ca| ca.subject == parsed.issuer()) {
                let verified = signed.is_signed_by(ca.key, self.algorithms);
                let names_key = ca.key_id().is_some_and(|id| signed.signer_id() == Some(id));
                is_known |= verified == Some(true);
                is_damaged |= verified.is_none() || names_key;
            }
            // Ignoring a damaged list would silently lift its revocations.
            if !is_known && is_damaged {
                return Err(unsupported(
                    "it has no valid signature of the CA; create it again with the CA's key and SHA-256",
                ));
            }

            if !is_known {
                self.of_unknown_cas.push(what);
            }
            let keys = trusted.iter().map(|ca| ca.key);
            let signer =
                keys.clone().find(|key| signed.is_signed_by(key, self.algorithms) == Some(true));
            let earlier = last.iter().flat_map(|last| &last.lists).find(|list| list.der == der);
            let trusted_keys = match (signer, earlier) {
                (Some(key), _) => vec![key.to_vec()],
                // A list whose CA has been removed doesn't start to concern the new one.
                (None, Some(earlier)) => earlier.trusted_keys.clone(),
                (None, None) => keys.map(<[u8]>::to_vec).collect(),
            };
            self.lists.push(Arc::new(List { der, parsed, trusted_keys }));
        }
        Ok(())
    }

    /// Returns whether `certificate` is on a list signed by `key`, which must be its issuer's key.
    fn revokes(&self, certificate: &Certificate<'_>, key: &[u8]) -> bool {
        let lists = self.lists.iter().filter(|list| list.parsed.issuer() == certificate.issuer);
        lists
            .filter(|list| !matches!(list.parsed.find_serial(certificate.serial), Ok(None)))
            .filter_map(|list| Signed::parse(&list.der))
            .any(|list| list.is_signed_by(key, self.algorithms) != Some(false))
    }

    /// Fails if the peer's certificate or one of its intermediate CAs is revoked.
    pub(crate) fn check_path(&self, path: &VerifiedPath<'_>) -> Result<(), webpki::Error> {
        let intermediates = path.intermediate_certificates().rev().map(|ca| ca.der());
        let chain: Vec<CertificateDer<'_>> =
            intermediates.chain([path.end_entity().der()]).collect();
        let mut key = path.anchor().subject_public_key_info.as_ref();
        for der in &chain {
            let certificate = Certificate::parse(der).ok_or(webpki::Error::BadDer)?;
            if self.revokes(&certificate, key) {
                return Err(webpki::Error::CertRevoked);
            }
            key = certificate.key;
        }
        Ok(())
    }

    /// Returns a flag for each of `known`, set if it's revoked itself or all of its issuers in
    /// `known` are.
    pub(crate) fn find_revoked(&self, known: &[Certificate<'_>]) -> Vec<bool> {
        let issuers_of = |certificate: &Certificate<'_>| -> Vec<usize> {
            let is_issuer = |ca: &Certificate<'_>| {
                ca.key != certificate.key
                    && certificate.is_issued_by(ca.subject, ca.key, self.algorithms)
            };
            (0..known.len()).filter(|at| is_issuer(&known[*at])).collect()
        };
        let issuers: Vec<_> = known.iter().map(issuers_of).collect();

        let is_listed =
            |at: usize| issuers[at].iter().any(|ca| self.revokes(&known[at], known[*ca].key));
        let mut revoked: Vec<_> = (0..known.len()).map(is_listed).collect();

        // Propagate revocations down to certificates with no unrevoked issuer left.
        let inherits = |at: usize, revoked: &[bool]| {
            !issuers[at].is_empty() && issuers[at].iter().all(|ca| revoked[*ca])
        };
        while let Some(at) = (0..known.len()).find(|at| !revoked[*at] && inherits(*at, &revoked)) {
            revoked[at] = true;
        }
        revoked
    }
}
