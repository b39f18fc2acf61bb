//! The effects of alive, suspect and dead messages.

use std::sync::{Arc, Mutex};

use proptest::prelude::*;

use super::*;
use crate::error::Refusal;
use crate::membership::FREE_INCARNATIONS;
use crate::membership::StreamResponse;
use crate::{MAX_INCARNATION, MAX_INCARNATION_JUMP};

fn announce(i: usize, incarnation: u32) -> Vec<u8> {
    packet(&[Message::Alive(alive(&name(i), i, incarnation))])
}

#[test]
fn an_alive_message_adds_a_member_and_is_forwarded() {
    let mut one = SingleNode::with_members(quiet(), 0);
    one.machine.accept_source(addr(1));
    one.machine.accept_source(addr(2));
    let mut update = alive("n1", 1, 3);
    update.meta = b"zone a";
    update.wide_ipv4 = true;
    one.receive(1, &[Message::Alive(update)]);
    assert_eq!(one.event_names(), ["joined n1"]);
    assert_eq!((one.state(1), one.incarnation(1)), (Some(NodeState::Alive), 3));
    assert_eq!(one.machine.live_members(), 2);
    // The message is forwarded as received.
    assert_eq!(one.queued()[0].messages(), [Message::Alive(update)]);
    assert_eq!(one.machine.stats().alives_accepted, 1);

    one.receive(2, &[Message::Alive(update)]);
    assert_eq!(one.event_names(), [""; 0]);
    assert_eq!(one.queued().len(), 1);
}

#[test]
fn only_a_newer_alive_clears_a_suspicion() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(2, &[suspect("n1", 1, "n2")]);
    assert_eq!(one.event_names(), ["suspected n1"]);
    one.receive(3, &[Message::Alive(alive("n1", 1, 1))]);
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    one.advance(ms(10));
    one.receive(3, &[Message::Alive(alive("n1", 1, 2))]);
    assert_eq!((one.state(1), one.incarnation(1)), (Some(NodeState::Alive), 2));
    assert_eq!(one.event_names(), ["cleared n1"]);
    assert_eq!(one.machine.member("n1").unwrap().since, one.now);
    assert_eq!(one.machine.stats().suspicions_refuted, 1);
    // The timer of the suspicion is cancelled too.
    one.healthy = true;
    one.advance(secs(60));
    assert_eq!(one.machine.stats().suspicions_expired, 0);
}

#[test]
fn other_meta_and_other_versions_are_an_update() {
    let mut one = SingleNode::with_members(quiet(), 2);
    let since = one.machine.member("n1").unwrap().since;
    one.advance(ms(1));
    let mut update = alive("n1", 1, 2);
    update.meta = b"new";
    one.receive(2, &[Message::Alive(update)]);
    assert_eq!(one.event_names(), ["updated n1"]);
    update.incarnation = 3;
    update.versions = Versions::new((1, 5, 4), (0, 0, 0));
    one.receive(2, &[Message::Alive(update)]);
    assert_eq!(one.event_names(), ["updated n1"]);
    update.incarnation = 4;
    one.receive(2, &[Message::Alive(update)]);
    assert_eq!(one.event_names(), ["renewed n1"]);
    assert_eq!(one.incarnation(1), 4);
    // The member was alive all the time, so the time of its state stays.
    assert_eq!(one.machine.member("n1").unwrap().since, since);
}

#[test]
fn an_update_without_versions_keeps_the_known_ones() {
    let mut one = SingleNode::with_members(quiet(), 1);
    let mut update = alive("n1", 1, 2);
    update.versions = Versions::from_bytes(&[1, 3, 2]);
    one.receive(1, &[Message::Alive(update)]);
    assert_eq!(one.machine.member("n1").unwrap().node.versions, Versions::default());
    assert_eq!(one.queued()[0].messages(), [Message::Alive(update)]);

    for bad in [&[0, 5, 2, 0, 0, 0], &[1, 0, 2, 0, 0, 0], &[4, 3, 4, 0, 0, 0]] {
        update.incarnation += 1;
        update.versions = Versions::from_bytes(bad);
        one.receive(1, &[Message::Alive(update)]);
    }
    assert_eq!((one.incarnation(1), one.drops(DropReason::BadVersions)), (2, 3));
}

#[test]
fn at_the_same_incarnation_dead_beats_suspect_beats_alive() {
    let mut one = SingleNode::with_members(quiet(), 4);
    one.receive(2, &[suspect("n1", 1, "n2")]);
    one.receive(2, &[crashed("n1", 1, "n3")]);
    assert_eq!(one.state(1), Some(NodeState::Dead));
    one.receive(2, &[Message::Alive(alive("n1", 1, 1)), suspect("n1", 1, "n4")]);
    assert_eq!(one.state(1), Some(NodeState::Dead));
    assert_eq!(one.event_names(), ["suspected n1", "gone n1"]);
    let death = one.machine.member("n1").unwrap().death.unwrap();
    assert_eq!((death.declared_by.as_str(), death.left), ("n3", false));
    assert_eq!(death.suspicion.as_ref().unwrap().suspected_by, [id(2)]);
}

#[test]
fn a_death_is_reported_once_and_keeps_its_kind() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(2, &[crashed("n1", 1, "n2"), dead("n1", 1, "n1"), crashed("n1", 2, "n3")]);
    assert_eq!((one.state(1), one.incarnation(1)), (Some(NodeState::Dead), 1));
    one.receive(2, &[dead("n2", 1, "n2"), crashed("n2", 9, "n3"), suspect("n2", 9, "n3")]);
    assert_eq!((one.state(2), one.incarnation(2)), (Some(NodeState::Left), 1));
    assert_eq!(one.event_names(), ["gone n1", "gone n2"]);
    assert_eq!(one.machine.live_members(), 2);
    assert_eq!(one.machine.known_members(), 4);
    one.receive(2, &[Message::Alive(alive("n1", 1, 2)), Message::Alive(alive("n2", 2, 2))]);
    assert_eq!(one.event_names(), ["joined n1", "joined n2"]);
    assert_eq!(one.machine.live_members(), 4);
}

#[test]
fn suspicions_of_old_incarnations_and_of_non_members_are_ignored() {
    let mut one = SingleNode::new(quiet());
    one.machine.testing_alive(&alive("n1", 1, 5), one.now);
    one.machine.testing_clear();
    let before = one.visible_members();
    let unknown = [suspect("n9", 1, "n1"), dead("n9", 1, "n1"), dead("n9", 1, "n9")];
    one.receive(1, &[suspect("n1", 4, "n2"), dead("n1", 4, "n2"), dead("n1", 4, "n1")]);
    one.receive(1, &unknown);
    assert_eq!(one.visible_members(), before);
    assert!(one.queued().is_empty() && one.events().is_empty());
}

#[test]
fn a_node_refutes_every_suspicion_and_death_of_itself() {
    let suspicions: [fn(u32) -> Vec<u8>; 3] = [
        |n| packet(&[suspect("n0", n, "n1")]),
        |n| packet(&[dead("n0", n, "n1")]),
        |n| packet(&[Message::Alive(Alive { meta: b"false", ..alive("n0", 0, n) })]),
    ];
    for suspicion in suspicions {
        let mut one = SingleNode::with_members(quiet(), 2);
        let mut expected = 1;
        for reported in [1, 2, 100, FREE_INCARNATIONS + MAX_INCARNATION_JUMP - 1] {
            expected = reported + 1;
            one.machine.handle_packet(&peer(1), &suspicion(reported), one.now).unwrap();
            assert_eq!(one.machine.own().incarnation, expected);
            let queued = one.queued();
            assert_eq!(queued.len(), 1, "a refutation replaces the one before");
            let contradiction = Message::Alive(alive("n0", 0, expected));
            assert_eq!(queued[0].messages(), [contradiction]);
        }
        let names = one.event_names();
        assert_eq!(names[..4], ["health 1", "refuted 2", "health 2", "refuted 3"]);
        assert_eq!(one.machine.stats().refutations, 4);
        // A report below the own incarnation needs no refutation.
        one.machine.handle_packet(&peer(1), &suspicion(expected - 1), one.now).unwrap();
        assert_eq!((one.machine.own().incarnation, one.machine.health_score()), (expected, 4));
    }
}

#[test]
fn the_own_alive_message_needs_no_refutation() {
    let mut one = SingleNode::with_members(quiet(), 1);
    one.receive(1, &[Message::Alive(alive("n0", 0, 1))]);
    assert_eq!((one.machine.own().incarnation, one.events().len()), (1, 0));
    // An earlier run of this node had a higher incarnation. The node must exceed it.
    one.receive(1, &[Message::Alive(alive("n0", 0, 8))]);
    assert_eq!(one.machine.own().incarnation, 9);
}

#[test]
fn another_address_is_a_conflict_that_changes_nothing() {
    let mut one = SingleNode::with_members(quiet(), 2);
    let before = one.visible_members();
    one.receive(2, &[Message::Alive(alive("n1", 9, 7)), Message::Alive(alive("n0", 9, 7))]);
    // A conflict about its own name is reported. For the other name, the node pings the owner.
    assert_eq!(one.event_names(), ["conflict n0"]);
    let sequence = one.sent()[0].sequence();
    one.receive(1, &[ack(sequence)]);
    assert_eq!(one.event_names(), ["conflict n1"]);
    assert_eq!((one.visible_members(), one.queued().len()), (before, 0));
    assert_eq!(one.drops(DropReason::AddressConflict), 2);
}

#[test]
fn a_dead_nodes_name_can_be_taken_over_after_the_reclaim_time() {
    let mut config = quiet();
    config.dead_node_reclaim_time = secs(20);
    let mut one = SingleNode::with_members(config, 3);
    one.receive(2, &[crashed("n1", 1, "n2")]);
    one.now += secs(20);
    one.receive(2, &[Message::Alive(alive("n1", 9, 1))]);
    assert_eq!(one.state(1), Some(NodeState::Dead));
    one.now += ms(1);
    one.receive(2, &[Message::Alive(alive("n1", 9, 1))]);
    assert_eq!(one.state(1), Some(NodeState::Alive));
    assert_eq!(one.machine.member("n1").unwrap().addr(), addr(9));

    let mut never = SingleNode::with_members(quiet(), 3);
    never.receive(2, &[crashed("n1", 1, "n2")]);
    never.now += secs(3600);
    never.receive(2, &[Message::Alive(alive("n1", 9, 1))]);
    assert_eq!(never.state(1), Some(NodeState::Dead));
    assert_eq!(never.event_names(), ["gone n1"]);
}

#[test]
fn a_forged_leave_message_does_not_free_the_name() {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.receive(2, &[dead("n1", 1, "n1"), Message::Alive(alive("n1", 9, 1))]);
    assert_eq!(one.state(1), Some(NodeState::Left));
    assert_eq!(one.machine.member("n1").unwrap().addr(), addr(1));
    assert_eq!(one.drops(DropReason::NameTaken), 1);
    assert_eq!(one.event_names(), ["gone n1"]);
    // The member receives the forged leave message, refutes it, and is back.
    one.receive(1, &[Message::Alive(alive("n1", 1, 2))]);
    assert_eq!(one.event_names(), ["joined n1"]);
    // A member that really left may return at another address, with a higher incarnation.
    one.receive(1, &[dead("n1", 2, "n1"), Message::Alive(alive("n1", 9, 3))]);
    assert_eq!(one.machine.member("n1").unwrap().addr(), addr(9));
    assert_eq!(one.event_names(), ["gone n1", "joined n1"]);
}

#[test]
fn a_left_member_at_another_address_is_asked_to_refute_its_leave() {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.receive(2, &[dead("n1", 3, "n1"), Message::Alive(alive("n1", 9, 1))]);
    let ping = one.sent_first(MessageKind::Ping).remove(0);
    assert_eq!((ping.to.addr, one.state(1)), (addr(9), Some(NodeState::Left)));
    assert!(ping.messages().contains(&suspect("n1", 3, "n1")), "{:?}", ping.messages());
}

#[test]
fn a_left_member_is_shown_its_leave_when_it_pings_or_was_reaped() {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.receive(2, &[dead("n1", 3, "n1")]);
    let is_shown = |one: &mut SingleNode| {
        one.sent().iter().any(|sent| sent.messages().contains(&suspect("n1", 3, "n1")))
    };
    one.receive(1, &[ping(7, "n1", 1)]);
    assert!(is_shown(&mut one));

    one.healthy = true;
    one.advance(secs(40));
    assert_eq!(one.state(1), None);
    one.receive(2, &[Message::Alive(alive("n1", 1, 1))]);
    assert!(is_shown(&mut one));
}

#[test]
fn the_leave_of_an_earlier_run_is_refuted_as_a_leave_wherever_it_ran() {
    let refuted = |one: &mut SingleNode| {
        let accusations = one.events().into_iter().filter_map(|event| match event {
            Event::Refuted { accusation, .. } => Some(accusation),
            _ => None,
        });
        (accusations.collect::<Vec<_>>(), one.machine.health_score())
    };

    let mut one = SingleNode::with_members(quiet(), 2);
    one.receive(1, &[suspect("n0", 3, "n0")]);
    assert_eq!(refuted(&mut one), (vec![NodeState::Left], 0));

    for host in [0, 9] {
        let mut one = SingleNode::with_members(quiet(), 2);
        let mut earlier = record(0, 3, NodeState::Left);
        earlier.node.addr = addr(host);
        one.machine.merge_record(&earlier, one.now);
        assert_eq!(refuted(&mut one), (vec![NodeState::Left], 0), "host {host}");
    }
}

#[test]
fn incarnations_that_could_not_be_refuted_are_refused() {
    let mut one = SingleNode::with_members(quiet(), 2);
    let before = one.visible_members();
    for incarnation in [0, MAX_INCARNATION + 1, u32::MAX] {
        one.receive(2, &[Message::Alive(alive("n7", 7, incarnation))]);
    }
    assert_eq!(one.drops(DropReason::IncarnationOutOfRange), 3);
    for incarnation in [MAX_INCARNATION + 1, u32::MAX] {
        for victim in ["n0", "n1"] {
            let (suspected, declared) =
                (suspect(victim, incarnation, "n2"), dead(victim, incarnation, "n2"));
            one.receive(2, &[suspected, declared]);
        }
        one.receive(2, &[Message::Alive(alive("n1", 1, incarnation))]);
    }
    assert_eq!(one.drops(DropReason::IncarnationOutOfRange), 13);
    let jump = FREE_INCARNATIONS + MAX_INCARNATION_JUMP;
    for victim in ["n0", "n1"] {
        let suspected = suspect(victim, jump + 1, "n2");
        let i = usize::from(victim == "n1");
        one.receive(2, &[suspected, dead(victim, jump + 1, "n2")]);
        one.receive(2, &[Message::Alive(alive(victim, i, jump + 1))]);
    }
    assert_eq!(one.drops(DropReason::IncarnationJump), 6);
    assert_eq!((one.visible_members(), one.queued().len()), (before, 0));

    // The refutation of a higher incarnation would be rejected by the other members.
    let own = [suspect("n0", jump, "n2"), suspect("n0", jump - 1, "n2")];
    one.receive(2, &[Message::Alive(alive("n1", 1, jump)), own[0], own[1]]);
    assert_eq!(one.drops(DropReason::IncarnationJump), 7);
    assert_eq!((one.incarnation(1), one.machine.own().incarnation), (jump, jump));
    // An unknown node may have any allowed incarnation.
    one.receive(2, &[Message::Alive(alive("n7", 7, MAX_INCARNATION))]);
    assert_eq!(one.incarnation(7), MAX_INCARNATION);
}

#[test]
fn the_table_has_a_limit() {
    let mut config = quiet();
    config.max_members = 4;
    let mut one = SingleNode::with_members(config, 3);
    one.receive(1, &[Message::Alive(alive("n4", 4, 1))]);
    assert_eq!((one.state(4), one.drops(DropReason::TooManyMembers)), (None, 1));
    one.receive(1, &[Message::Alive(alive("n3", 3, 2)), crashed("n2", 1, "n1")]);
    assert_eq!((one.incarnation(3), one.state(2)), (2, Some(NodeState::Dead)));
    // Dead members count until they are reaped.
    one.receive(1, &[Message::Alive(alive("n4", 4, 1))]);
    assert_eq!(one.state(4), None);
}

#[test]
fn meta_has_a_limit() {
    let mut one = SingleNode::with_members(quiet(), 1);
    let long = vec![b'x'; 513];
    let mut update = Alive { meta: &long, ..alive("n1", 1, 2) };
    one.receive(1, &[Message::Alive(update)]);
    assert_eq!((one.incarnation(1), one.drops(DropReason::MetaTooLarge)), (1, 1));
    update.meta = &long[..512];
    one.receive(1, &[Message::Alive(update)]);
    assert_eq!(one.machine.member("n1").unwrap().node.meta.len(), 512);
}

/// Rejects every node, and records the calls.
struct Doorkeeper(Arc<Mutex<Vec<String>>>);

impl Application for Doorkeeper {
    fn admit_alive(&mut self, node: &Node) -> Result<(), Refusal> {
        self.0.lock().unwrap().push(node.id.to_string());
        if node.meta.is_empty() { Ok(()) } else { Err(Refusal("no meta here".to_owned())) }
    }
}

#[test]
fn a_node_that_is_not_admitted_changes_nothing() {
    let asked = Arc::default();
    let mut one = SingleNode::with_app(quiet(), Doorkeeper(Arc::clone(&asked)));
    one.add_members(1..=3);
    one.receive(2, &[dead("n2", 1, "n2"), suspect("n3", 1, "n1")]);
    one.machine.testing_clear();
    asked.lock().unwrap().clear();
    let before = one.visible_members();
    let suspicion = one.machine.testing_suspicion("n3");

    for (who, incarnation) in [("n1", 2), ("n2", 2), ("n3", 2), ("n4", 1)] {
        let i = who[1..].parse().unwrap();
        let update = Alive { meta: b"x", ..alive(who, i, incarnation) };
        one.receive(1, &[Message::Alive(update)]);
    }
    assert_eq!(*asked.lock().unwrap(), ["n1", "n2", "n3", "n4"]);
    assert_eq!((one.visible_members(), one.queued().len(), one.events().len()), (before, 0, 0));
    assert_eq!(one.machine.testing_suspicion("n3"), suspicion);
    assert_eq!(one.drops(DropReason::NotAdmitted), 4);
    // The application is not asked about updates that would change nothing.
    one.receive(1, &[Message::Alive(Alive { meta: b"x", ..alive("n1", 1, 1) })]);
    one.receive(1, &[Message::Alive(Alive { meta: b"x", ..alive("n1", 9, 5) })]);
    assert_eq!(asked.lock().unwrap().len(), 4);
}

#[test]
fn the_newest_update_about_a_node_replaces_older_ones() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(2, &[suspect("n1", 1, "n2")]);
    one.receive(2, &[dead("n1", 1, "n2")]);
    one.machine.handle_packet(&peer(2), &announce(1, 2), one.now).unwrap();
    assert_eq!(one.queued().len(), 1);
    assert_eq!(one.queued()[0].messages(), [Message::Alive(alive("n1", 1, 2))]);
}

/// A random input about one of a few nodes.
#[derive(Clone, Debug)]
enum Input {
    Alive { node: usize, at: usize, incarnation: u32, meta: u8 },
    Suspect { node: usize, from: usize, incarnation: u32 },
    Dead { node: usize, from: usize, incarnation: u32 },
    Merge { node: usize, state: u8, incarnation: u32 },
    Wait { millis: u64 },
}

fn any_input() -> impl Strategy<Value = Input> {
    let incarnation = prop_oneof![9 => 0u32..6, 1 => any::<u32>()];
    prop_oneof![
        (0usize..5, 0usize..2, incarnation.clone(), 0u8..2).prop_map(
            |(node, moved, incarnation, meta)| {
                Input::Alive { node, at: node + 7 * moved, incarnation, meta }
            }
        ),
        (0usize..5, 0usize..5, incarnation.clone())
            .prop_map(|(node, from, incarnation)| { Input::Suspect { node, from, incarnation } }),
        (0usize..5, 0usize..5, incarnation.clone())
            .prop_map(|(node, from, incarnation)| { Input::Dead { node, from, incarnation } }),
        (0usize..5, 0u8..4, incarnation).prop_map(|(node, state, incarnation)| Input::Merge {
            node,
            state,
            incarnation
        }),
        (0u64..40_000).prop_map(|millis| Input::Wait { millis }),
    ]
}

fn apply(one: &mut SingleNode, input: &Input) {
    let (node_name, from_name);
    let message = match *input {
        Input::Alive { node, at, incarnation, meta } => {
            node_name = name(node);
            let meta: &[u8] = if meta == 0 { b"" } else { b"m" };
            Message::Alive(Alive { meta, ..alive(&node_name, at, incarnation) })
        }
        Input::Suspect { node, from, incarnation } => {
            (node_name, from_name) = (name(node), name(from));
            suspect(&node_name, incarnation, &from_name)
        }
        Input::Dead { node, from, incarnation } => {
            (node_name, from_name) = (name(node), name(from));
            dead(&node_name, incarnation, &from_name)
        }
        Input::Merge { node, state, incarnation } => {
            let state = NodeState::from_u8(state).unwrap();
            one.machine.testing_merge(&record(node, incarnation, state), one.now);
            return one.drain();
        }
        Input::Wait { millis } => return one.advance(ms(millis)),
    };
    one.receive(4, &[message]);
}

proptest! {
    /// An incarnation decreases only after a change of the name's owner or after a reap. Changes
    /// are forwarded. The harness checks the other invariants.
    #[test]
    #[ignore = "slow"]
    fn no_message_lowers_the_incarnation_of_a_member(all in prop::collection::vec(any_input(), 1..60)) {
        let mut config = quiet();
        config.dead_node_reclaim_time = secs(10);
        config.max_members = 4;
        let mut one = SingleNode::new(config);
        one.machine.accept_source(addr(4));
        for input in &all {
            let before: Vec<_> = one.machine.members().collect();
            let own = one.machine.own().incarnation;
            one.machine.testing_clear();
            apply(&mut one, input);
            prop_assert!(one.machine.own().incarnation >= own);
            if matches!(input, Input::Wait { .. }) {
                continue;
            }
            let mut changed = 0;
            let mut has_returned = false;
            for old in before {
                let new = one.machine.member(old.id().as_str()).unwrap();
                prop_assert!(new.incarnation >= old.incarnation || new.addr() != old.addr());
                changed += usize::from(new != old);
                has_returned |= old.state != NodeState::Alive && new.state == NodeState::Alive;
            }
            // If a member returns over a stream, a node without packets also announces itself.
            let is_reunion = has_returned && matches!(input, Input::Merge { .. });
            let has_renewed = is_reunion && one.machine.own().incarnation > own;
            prop_assert!(changed <= 1 + usize::from(has_renewed));
            prop_assert!(one.queued().len() >= changed);
        }
    }
}

/// Sends the queued announcements of the node to `by`. Returns the incarnation that `by` then has
/// for the node.
fn incarnation_seen(one: &SingleNode, by: &mut Membership) -> u32 {
    for update in one.queued() {
        by.handle_packet(&peer(0), &update.bytes, one.now).unwrap();
    }
    by.member("n0").unwrap().incarnation
}

#[test]
fn no_burst_of_suspicions_raises_an_incarnation_beyond_what_others_accept() {
    let step = MAX_INCARNATION_JUMP - 1;
    let climb: Vec<_> = (1..2048).map(|i| suspect("n0", i * step, "n1")).collect();
    let mut one = SingleNode::with_members(quiet(), 2);
    let app = Box::new(());
    let mut other =
        Membership::new(quiet(), id(1), addr(1), Bytes::new(), 8, one.now, app).unwrap();
    other.testing_alive(&alive("n0", 0, 1), one.now);
    one.receive(1, &climb);
    assert_eq!(incarnation_seen(&one, &mut other), one.machine.own().incarnation);
    // The same holds for records in a state.
    let suspected = |i| record(0, i * step, NodeState::Suspect);
    for record in (1..2048).map(suspected) {
        one.machine.testing_merge(&record, one.now);
    }
    assert_eq!(incarnation_seen(&one, &mut other), one.machine.own().incarnation);
    // After all members have received the last refutation, the next suspicion is answered.
    one.advance(secs(601));
    let before = one.machine.own().incarnation;
    one.receive(1, &[suspect("n0", before + step, "n1")]);
    assert_eq!(one.machine.own().incarnation, before + step + 1);
    assert_eq!(incarnation_seen(&one, &mut other), before + step + 1);
}

#[test]
fn a_member_returns_after_millions_of_updates_of_its_meta() {
    const EARLIER: u32 = 30_000_000;
    let mut one = SingleNode::with_members(quiet(), 3);

    // A member remembers the earlier run of this node, although the seed did not.
    one.receive(1, &[dead("n0", EARLIER, "n0")]);
    assert_eq!(one.machine.own().incarnation, EARLIER + 1);

    // This node has listed the new run of another member before that run's refutation.
    one.receive(1, &[Message::Alive(alive("n2", 2, EARLIER + 1))]);
    assert_eq!(one.incarnation(2), EARLIER + 1);

    // This node has only received the leave message of the earlier run.
    one.receive(1, &[dead("n9", EARLIER, "n9"), Message::Alive(alive("n9", 9, 1))]);
    assert_eq!(one.state(9), None);
    one.receive(1, &[Message::Alive(alive("n9", 9, EARLIER + 1))]);
    assert_eq!(one.state(9), Some(NodeState::Alive));
}

#[test]
fn a_restarted_node_continues_from_any_earlier_incarnation() {
    let earlier = FREE_INCARNATIONS + 3 * MAX_INCARNATION_JUMP;
    for state in [NodeState::Alive, NodeState::Dead, NodeState::Left] {
        let mut one = SingleNode::new(quiet());
        let join = one.machine.join(peer(1));
        one.machine.poll_stream_request().unwrap();
        let known = vec![record(0, earlier, state), record(1, 1, NodeState::Alive)];
        let answer = StreamResponse::PushPull(state_of(true, known));
        one.machine.handle_stream_response(join, answer, one.now);
        let own = one.machine.own().incarnation;
        assert!(own > earlier && own - earlier < 100, "{state:?}: {own}");
        // This is allowed once. Afterwards the usual limit applies.
        let join = one.machine.join(peer(1));
        let known = vec![record(0, FREE_INCARNATIONS + 10 * MAX_INCARNATION_JUMP, state)];
        let answer = StreamResponse::PushPull(state_of(true, known));
        one.machine.handle_stream_response(join, answer, one.now);
        assert_eq!(one.machine.own().incarnation, own);
    }
}

#[test]
fn a_seed_cannot_use_up_the_incarnations_of_a_joining_node() {
    for (known, is_adopted) in [(MAX_INCARNATION / 2, true), (MAX_INCARNATION / 2 + 1, false)] {
        let mut one = SingleNode::new(quiet());
        let join = one.machine.join(peer(1));
        let state = state_of(true, vec![record(0, known, NodeState::Alive)]);
        one.machine.handle_stream_response(join, StreamResponse::PushPull(state), one.now);
        assert_eq!(one.incarnation(0) > known, is_adopted, "{known}");
    }
}

#[test]
fn a_low_record_does_not_prevent_a_later_jump_to_an_earlier_incarnation() {
    let mut one = SingleNode::new(quiet());
    // Two seed members answer. The first one has missed most of the earlier run.
    for known in [5, FREE_INCARNATIONS + 3 * MAX_INCARNATION_JUMP] {
        let join = one.machine.join(peer(1));
        let answer =
            StreamResponse::PushPull(state_of(true, vec![record(0, known, NodeState::Alive)]));
        one.machine.handle_stream_response(join, answer, one.now);
        // The record has a higher incarnation than this run, so the node refutes it.
        let own = one.machine.own().incarnation;
        assert!(own > known && own - known < 100, "{own} after {known}");
    }
}

#[test]
fn a_process_refutes_a_leave_message_from_before_its_join_until_that_expires() {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.receive(1, &[dead("n8", 3, "n8"), dead("n9", 3, "n9")]);
    one.sent();
    one.receive(1, &[Message::Alive(alive("n9", 9, 1))]);
    assert_eq!(one.state(9), None);
    assert_eq!(one.sent_first(MessageKind::Ping)[0].to.addr, addr(9));
    one.receive(1, &[Message::Alive(alive("n9", 9, 4)), dead("n9", 3, "n9")]);
    assert_eq!(one.event_names(), ["joined n9"]);

    one.now += secs(30);
    one.receive(1, &[Message::Alive(alive("n8", 8, 1))]);
    assert_eq!(one.state(8), Some(NodeState::Alive));
}

#[test]
fn only_the_latest_leave_messages_of_unknown_members_are_kept() {
    let mut one = SingleNode::with_members(quiet(), 1);
    for i in 100..400 {
        one.receive(1, &[dead(&name(i), 1, &name(i))]);
    }
    let latest: Vec<_> = (400 - 256..400).map(id).collect();
    assert_eq!(one.machine.unlisted_leaves(one.now), latest);
}
