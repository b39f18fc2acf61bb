//! The certificates that the feature `dev-certs` creates.

use memberlist_transport_tls::TlsConfig;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

#[test]
fn the_keys_of_the_ca_and_of_nodes_use_p256() {
    let ca = TlsConfig::cluster_ca().unwrap();
    let node = ca.issue("node").unwrap();
    for pem in [ca.key_pem(), &node.key_pem] {
        assert_eq!(KeyPair::from_pem(pem).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}
