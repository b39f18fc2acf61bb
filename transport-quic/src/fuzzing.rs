//! Parser property checks for the `quic` fuzz target and the tests below. Not a stable API.
//!
//! Each check returns whether the parser accepted the input, and panics if a property is violated.

use std::net::SocketAddr;

use memberlist_transport::{decode_member_addr, encode_member_addr};

use crate::hello::{self, Hello, MAX_LINKS};
use crate::key_proof::{Binding, Secret};

const BINDING: Binding = Binding([7; 32]);
const OTHER_BINDING: Binding = Binding([8; 32]);
const SECRETS: [Secret; 2] = [[1; 32], [2; 32]];
const OTHER_SECRET: Secret = [3; 32];

/// Checks `bytes` as a hello, a key offer, and a response to an offer.
pub fn check_greeting(bytes: &[u8]) -> bool {
    let addr = decode_member_addr(bytes);
    assert!(addr.is_none_or(|addr| bytes.starts_with(&encode_member_addr(addr))));
    if let Some(hello) = Hello::decode(bytes) {
        assert!(hello.links.len() <= MAX_LINKS);
        assert_eq!(Hello::decode(&hello.encode()), Some(hello));
    }

    let offer = BINDING.check_offer(bytes, &SECRETS);
    if let Some((offered, secret)) = &offer {
        let tag = &BINDING.offer(offered.addr, &[*secret])[hello::BYTES + 1..];
        assert_eq!(Some(offered.addr), addr);
        assert!(bytes.windows(tag.len()).any(|window| window == tag));
    }
    // A tag must never be valid on a different connection.
    assert_eq!(OTHER_BINDING.check_offer(bytes, &SECRETS), None);
    assert_eq!(OTHER_BINDING.check_answer(bytes, &SECRETS), None);
    offer.is_some() || BINDING.check_answer(bytes, &SECRETS).is_some()
}

/// Returns valid offers and responses as seed inputs.
pub fn sample_greetings() -> Vec<Vec<u8>> {
    let v4 = SocketAddr::from(([10, 0, 0, 1], 7946));
    let v6 = SocketAddr::from(([0xfd00, 0, 0, 0, 0, 0, 0, 1], 7946));
    vec![
        BINDING.offer(v4, &SECRETS),
        BINDING.offer(v6, &[OTHER_SECRET, SECRETS[1]]),
        BINDING.answer(&SECRETS[1]).to_vec(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow_control::MAX_PROOF_BYTES;

    const ADDR: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V6(std::net::Ipv6Addr::LOCALHOST), 1);

    #[test]
    fn only_whole_proofs_are_accepted() {
        for sample in sample_greetings() {
            assert!(check_greeting(&sample));
            assert!(check_greeting(&[&sample[..], b"a later field"].concat()));
            assert!((0..sample.len()).all(|len| !check_greeting(&sample[..len])));
        }
    }

    #[test]
    fn a_proof_needs_a_common_key() {
        assert!(!check_greeting(&BINDING.offer(ADDR, &[OTHER_SECRET])));
        assert!(!check_greeting(&BINDING.offer(ADDR, &[])));
        assert!(!check_greeting(&BINDING.answer(&OTHER_SECRET)));
    }

    #[test]
    fn a_tag_of_an_offer_is_no_answer() {
        let offer = BINDING.offer(ADDR, &SECRETS);
        assert_eq!(BINDING.check_answer(&offer[hello::BYTES + 1..], &SECRETS), None);
    }

    #[test]
    fn an_offer_has_room_for_a_full_keyring() {
        let secrets: Vec<Secret> = (0..64).map(|number| [number; 32]).collect();
        let offer = BINDING.offer(ADDR, &secrets);
        // The links of a hello need less than 256 bytes.
        assert!(offer.len() + 256 < MAX_PROOF_BYTES as usize);
        let hello = Hello { addr: ADDR, links: Vec::new() };
        assert_eq!(BINDING.check_offer(&offer, &secrets[63..]), Some((hello, secrets[63])));
    }
}
