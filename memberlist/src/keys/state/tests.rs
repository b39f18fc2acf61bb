//! The rules of the state, as tables.

use super::*;
use crate::keys::KeyRequest;

fn key(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32]).unwrap()
}

fn name(n: u8) -> Fingerprint {
    key(n).fingerprint()
}

fn install(n: u8) -> KeyRequest {
    KeyRequest::Install(key(n))
}

fn activate(n: u8) -> KeyRequest {
    KeyRequest::Activate(name(n).to_bytes(), None)
}

fn retire(n: u8) -> KeyRequest {
    KeyRequest::Retire(name(n).to_bytes())
}

fn remove(n: u8) -> KeyRequest {
    KeyRequest::Remove(name(n).to_bytes(), None)
}

/// Returns the state of a node that has started with key 1, and then got these requests.
fn after(requests: &[KeyRequest], origin: Origin) -> KeyState {
    let mut state = KeyState::new(&Encryption::new(Keyring::new(key(1))), Stored::default());
    for request in requests {
        state.apply(request, origin).unwrap();
    }
    state
}

#[test]
fn only_a_newer_key_from_the_network_is_sent() {
    let rotated = [install(2), activate(2)];
    // Each row has the requests, their origin, and the key that is sent under key 1.
    let rows = [
        (&[install(2)][..], Origin::Network, None),
        (&rotated, Origin::Network, Some(2)),
        (&[install(2), activate(2), retire(1)], Origin::Network, Some(2)),
        (&[install(2), activate(2), remove(1)], Origin::Network, None),
        (&rotated, Origin::Operator, None),
        (&rotated, Origin::File, None),
    ];
    for (requests, origin, sent) in rows {
        let state = after(requests, origin);
        assert_eq!(state.newer_primary(name(1)), sent.map(key), "{requests:?} {origin:?}");
        assert_eq!(state.newer_primary(name(2)), None, "{requests:?} {origin:?}");
    }
}

#[test]
fn the_origin_decides_what_a_removal_records_and_saves() {
    let rows = [
        (Origin::Network, true, true),
        (Origin::Operator, false, true),
        (Origin::File, false, false),
    ];
    for (origin, is_recorded, needs_saving) in rows {
        let mut state = after(&[install(2), remove(2)], origin);
        assert_eq!(state.is_removed(&name(2)), is_recorded, "{origin:?}");
        assert_eq!(state.file().unsaved().is_some(), needs_saving, "{origin:?}");
    }
}

#[test]
fn a_removed_primary_key_stays_until_a_key_of_the_peer_replaces_it() {
    let theirs = after(&[install(2), activate(2), remove(1)], Origin::Network).summary();
    // Each row has this node's requests, the key of the exchange, and the keys afterwards.
    let rows = [
        (&[][..], 1, &[1][..]),
        (&[install(2)], 2, &[2]),
        (&[install(3)], 1, &[1, 3]),
        (&[install(3)], 3, &[3]),
    ];
    for (requests, under, held) in rows {
        let mut state = after(requests, Origin::Network);
        assert!(state.merge(&theirs, name(under)));
        assert_eq!(state.held(), Vec::from_iter(held.iter().copied().map(name)), "{requests:?}");
    }
}

#[test]
fn each_installation_outranks_an_unfinished_removal() {
    let mut state = after(&[install(2)], Origin::Network);
    let mut absent = after(&[install(2)], Origin::Network);
    for round in 1..=3 {
        // The removal reaches only the member that is then absent.
        for request in [retire(2), remove(2)] {
            absent.apply(&request, Origin::Network).unwrap();
        }
        for request in [retire(2), install(2)] {
            state.apply(&request, Origin::Network).unwrap();
        }

        state.merge(&absent.summary(), name(1));
        assert_eq!(state.held(), [name(1), name(2)], "round {round}");
        absent.merge(&state.summary(), name(1));
        absent.apply(&install(2), Origin::Network).unwrap();
    }
}

/// Otherwise this member's record would outrank the next removal at the other members.
#[test]
fn an_installation_counts_once_if_its_record_arrives_first() {
    let mut first = after(&[install(2), retire(2), install(2)], Origin::Network);
    let mut late = after(&[install(2), retire(2)], Origin::Network);
    late.merge(&first.summary(), name(1));
    late.apply(&install(2), Origin::Network).unwrap();

    assert_eq!(late.summary().records, first.summary().records);
}

#[test]
fn former_seeds_do_not_displace_the_record_of_a_current_one() {
    let mut state = after(&[], Origin::Network);
    let seeds: Vec<NodeId> = (0..=MAX_RETIRED_SEEDS)
        .map(|number| format!("10.0.{number}.1:1").parse().unwrap())
        .collect();
    state.set_seed_addrs(vec![seeds[0].parse().unwrap()]);
    state.retire_seeds(&seeds);

    assert!(state.retired_seeds().contains(&seeds[0]));
    assert_eq!(state.retired_seeds().len(), MAX_RETIRED_SEEDS);
}
