//! The forms in which people have certificates. `testdata/make` has created the files with OpenSSL.

use crate::{TlsConfig, TlsError};

/// Joins the files whose names the string has.
fn read(names: &str) -> Vec<u8> {
    let read =
        |name| std::fs::read(format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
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
        ("node.der", "p521.key", "curve or size"),
        ("node.der", "rsa1024.key", "RSA of 2048"),
        ("node.der", "encrypted.key", "encrypted; provide"),
        ("node.der", "encrypted.key.der", "encrypted; provide"),
        ("node.p12", "node.key", "PKCS#12 archive; convert"),
    ] {
        let error = load(cert, key, "ca.pem").unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("Other"), "{cert}, {key}: {error}");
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
