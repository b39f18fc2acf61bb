//! Invariant checks for the `key_offer` fuzz target. This is not a stable API.

use memberlist_security::{MAX_KEYS, SecretKey};

use super::state::offer::Offer;
use super::state::summary::Summary;

/// Returns whether the parser accepts the bytes.
///
/// # Panics
/// Panics if an offer has too many keys, or if its keys or records change in a round trip.
pub fn check_offer(body: &[u8]) -> bool {
    let Some(offer) = Offer::decode(body) else { return false };
    assert!(offer.keys.len() <= MAX_KEYS);

    let again = Offer::decode(&offer.encode()).expect("an encoded offer is valid");
    assert_eq!(again.from, offer.from);
    assert_eq!(again.keys, offer.keys);
    assert_eq!(again.summary.records, offer.summary.records);
    assert_eq!(again.summary.usage, offer.summary.usage);
    true
}

/// Returns a valid offer with a key of each size.
pub fn sample_offer() -> Vec<u8> {
    let key = |len| SecretKey::from_bytes(&vec![7; len]).expect("this is the size of a key");
    let history = "primary 0000000000000001 60 1000\nkey 0000000000000002 1 9 expiring 30\n\
        join 0000000000000003\nretired-seed 63\ngiven-up 61 0000000000000002\n";
    let from = "seed".parse().expect("this is a valid name");
    Offer { from, keys: [16, 24, 32].map(key).into(), summary: Summary::parse(history) }.encode()
}
