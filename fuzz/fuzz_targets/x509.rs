//! The parser of certificates, compared with `x509-parser` whenever both accept an input.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::seed_corpus;
use memberlist_transport_tls::fuzzing::{Fields, parse_certificate};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{FromDer, X509Certificate};

fn check(input: &[u8]) -> bool {
    let Some(ours) = parse_certificate(input) else { return false };
    let Ok((_, reference)) = X509Certificate::from_der(input) else { return false };

    let Some(issuer) = contents(reference.issuer().as_raw()) else { return false };
    let Some(subject) = contents(reference.subject().as_raw()) else { return false };
    let Some(key) = contents(reference.public_key().raw) else { return false };

    let expected = Fields {
        serial: reference.raw_serial(),
        issuer,
        subject,
        key,
        not_before: reference.validity().not_before.timestamp(),
        not_after: reference.validity().not_after.timestamp(),
    };
    assert_eq!(ours, expected);
    true
}

/// Returns the contents of an element, or `None` if the reference has read only a part of it. That
/// happens if the element has further bytes after its fields.
fn contents(element: &[u8]) -> Option<&[u8]> {
    let (_, element) = Any::from_der(element).ok()?;
    Some(element.data)
}

/// Returns certificates with both formats of dates, which change in the year 2050.
fn seeds() -> Vec<Vec<u8>> {
    let key = KeyPair::generate().expect("the system has random numbers");
    let certificate = |(first_year, last_year)| {
        let mut params = CertificateParams::new(["node".to_owned()]).expect("the name is valid");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(first_year, 2, 28);
        params.not_after = date_time_ymd(last_year, 3, 1);
        params.self_signed(&key).expect("the key can sign").der().to_vec()
    };
    [(1969, 2000), (2024, 2049), (2049, 2100), (2400, 9999)].map(certificate).into()
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
