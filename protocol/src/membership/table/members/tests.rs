//! Tests of the member table.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;
use crate::extensions::Extensions;
use crate::node::{NodeId, Versions};

/// Returns a table of `n` members. The first `alive` ones are alive, the others dead.
fn table(n: usize, alive: usize, rng: &mut StdRng) -> Members {
    let mut members = Members::new(8, rng);
    for i in 0..n {
        let id = NodeId::new(&format!("n{i}")).unwrap();
        let addr = ([10, 0, 0, 1], 1 + i as u16).into();
        let node = Arc::new(Node::new(id, addr, Bytes::new(), Versions::default()));
        let state = if i < alive { NodeState::Alive } else { NodeState::Dead };
        members.insert(Record::new(node, 1, state, Instant::now()), rng);
    }
    members
}

fn is_alive(record: &Record) -> bool {
    record.state() == NodeState::Alive
}

#[test]
fn random_choice_finds_a_few_members_among_many() {
    let mut rng = seeded_rng(1);
    for (n, alive, k) in [(100, 1, 1), (100, 2, 3), (100, 60, 3), (5, 3, 3), (5, 5, 100)] {
        let members = table(n, alive, &mut rng);
        let mut found = BTreeSet::new();
        for _ in 0..300 {
            let chosen = members.random(k, &mut rng, is_alive);
            let different: BTreeSet<_> = chosen.iter().collect();
            assert_eq!(chosen.len(), k.min(alive), "{k} of {alive} in {n}");
            assert_eq!(different.len(), chosen.len());
            assert!(chosen.iter().all(|&at| is_alive(members.at(at))));
            found.extend(chosen);
        }
        assert_eq!(found.len(), alive, "every member is chosen at some time");
    }
    let members = table(3, 3, &mut rng);
    assert_eq!(members.random(usize::MAX, &mut rng, is_alive).len(), 3);
    assert_eq!(members.random(0, &mut rng, is_alive), [0_usize; 0]);
    assert_eq!(members.random(2, &mut rng, |_| false), [0_usize; 0]);
}

#[test]
fn the_ring_reaches_all_members_equally_often() {
    let mut rng = seeded_rng(2);
    let mut members = table(10, 7, &mut rng);
    let mut times = [0; 10];
    for _ in 0..21 {
        for at in members.next_in_ring(2, is_alive) {
            times[at] += 1;
        }
    }
    let of = |wanted: fn(&Record) -> bool| -> Vec<i32> {
        (0..10).filter(|&at| wanted(members.at(at))).map(|at| times[at]).collect()
    };
    assert_eq!(of(is_alive), [6; 7]);
    assert_eq!(of(|record| !is_alive(record)), [0; 3]);
    assert_eq!(members.next_in_ring(usize::MAX, is_alive).len(), 7);
}

#[test]
fn a_new_record_gets_a_random_position() {
    let mut positions = BTreeSet::new();
    for seed in 0..40 {
        let mut rng = seeded_rng(seed);
        let members = table(4, 4, &mut rng);
        positions.insert(members.position("n3").unwrap());
    }
    assert_eq!(positions, BTreeSet::from([0, 1, 2, 3]));
}

#[test]
fn removed_records_are_not_found_and_the_others_are() {
    let mut rng = seeded_rng(3);
    let mut members = table(50, 20, &mut rng);
    assert_eq!(members.discard(|record| !is_alive(record)).len(), 30);
    assert_eq!((members.len(), members.live()), (20, 20));
    members.shuffle(&mut rng);
    for i in 0..50 {
        let name = format!("n{i}");
        let found = members.get(&name).map(|record| record.id.as_str().to_owned());
        assert_eq!(found, (i < 20).then_some(name));
    }
}

#[test]
fn zone_counts_follow_each_change_of_state_or_zone() {
    use NodeState::{Alive, Dead, Left, Suspect};
    let node = |number: u16, zone: &str| {
        let id = NodeId::new(&format!("n{number}")).unwrap();
        let mut node =
            Node::new(id, ([10, 0, 0, 1], number).into(), Bytes::new(), Versions::default());
        node.extensions = Extensions::own(&[], false, zone, crate::RunId::new(1), None);
        Arc::new(node)
    };
    let mut rng = seeded_rng(3);
    let mut members = Members::new(8, &mut rng);
    let now = Instant::now();

    for _ in 0..2000 {
        let node = node(rng.random_range(1..8), ["", "a", "b", "c"][rng.random_range(0..4)]);
        let state = [Alive, Suspect, Dead, Left][rng.random_range(0..4)];
        match (members.position(node.id.as_str()), rng.random_range(0..5)) {
            (None, _) => drop(members.insert(Record::new(node, 1, Alive, now), &mut rng)),
            (Some(at), 0 | 1) => members.set_state(at, state, now),
            (Some(at), 2 | 3) => members.set_node(at, node),
            (Some(_), _) => drop(members.discard(|record| record.state().is_gone())),
        }

        for zone in members.iter().map(Record::zone).filter(|zone| *zone != ZoneId::NONE) {
            let count =
                |state| members.iter().filter(|it| (it.zone, it.state) == (zone, state)).count();
            assert_eq!(members.zones().suspects(zone), count(Suspect));
            assert_eq!(members.zones().live(zone), count(Alive) + count(Suspect));
        }
    }
}
