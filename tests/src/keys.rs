//! Numbered keys, and nodes that use them.

use memberlist::security::{Fingerprint, Keyring, SecretKey};
use memberlist::{Config, Encryption, Keys};

use crate::cluster::{TestNode, quick};
use crate::transport::TestTransport;

/// Returns the key of 32 bytes that all have the value `n`.
pub fn key(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32]).unwrap()
}

/// Returns the fingerprint of [`key`] `n`.
pub fn fingerprint(n: u8) -> Fingerprint {
    key(n).fingerprint()
}

/// Returns a keyring of these keys. The first one is the primary key.
pub fn keyring(keys: &[u8]) -> Keyring {
    let mut keys = keys.iter().map(|n| key(*n));
    Keyring::with_keys(keys.next().unwrap(), keys).unwrap()
}

/// Returns the settings of [`quick`] with these keys.
pub fn encrypted(name: &str, keys: &[u8]) -> Config {
    let mut config = quick(name);
    config.encryption = Some(Encryption::new(keyring(keys)));
    config
}

/// Returns the handle with which this node manages the keys of the cluster.
pub fn keys(node: &TestNode) -> Keys<'_, TestTransport> {
    node.keys().unwrap()
}

/// Returns the fingerprints of the keys that this node has, the primary key first.
pub fn held(node: &TestNode) -> Vec<Fingerprint> {
    keys(node).local().iter().map(|info| info.fingerprint).collect()
}

/// Key 1, for a transport without a node.
pub struct FirstKey;

impl memberlist::transport::ClusterKeys for FirstKey {
    fn secrets(&self) -> Vec<[u8; 32]> {
        vec![key(1).transport_secret()]
    }

    fn report_mismatch(&self, _: std::net::SocketAddr, _: bool) {}
}
