//! The admission of new members, and of updates.

use super::*;
use crate::error::{ExchangeError, Refusal};
use crate::membership::StreamRequestKind;
use crate::membership::join::sources::GREETING;
use crate::rejection::Rejection;
use crate::{Extensions, RunId};

/// Returns the answer to a node that joins with this announcement.
pub(super) fn join_of(one: &mut SingleNode, newcomer: Alive<'_>) -> Result<usize, ExchangeError> {
    let node = newcomer.to_node().unwrap();
    let from = Some(node.id.clone());
    let record = RemoteRecord { node, incarnation: newcomer.incarnation, state: NodeState::Alive };
    let state = RemoteState { from, ..state_of(true, vec![record]) };
    let answer = one.machine.serve_push_pull(&peer(90), &state);
    let answered = answer.is_ok().then_some(state);
    if answered.is_some() {
        one.machine.finish_push_pull(peer(90), answered, one.now);
    }
    one.drain();
    answer.map(|records| records.len()).map_err(ExchangeError::of_a_join)
}

fn rejection(answer: Result<usize, ExchangeError>) -> Rejection {
    match answer {
        Err(ExchangeError::Rejected { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

/// Rejects every node whose metadata or zone is `bad`, and counts the calls.
#[derive(Default)]
struct Choosy(std::sync::Arc<std::sync::atomic::AtomicU32>);

impl Application for Choosy {
    fn admit_alive(&mut self, node: &Node) -> Result<(), Refusal> {
        self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        if node.extensions.zone() == Some("bad") {
            return Err(Refusal("bad zone".to_owned()));
        }
        if node.meta == "bad" { Err(Refusal("bad meta".to_owned())) } else { Ok(()) }
    }
}

#[test]
fn a_node_that_is_not_admitted_gets_the_reason_instead_of_members() {
    let mut config = quiet();
    config.max_members = 4;
    let app = Choosy::default();
    let asked = std::sync::Arc::clone(&app.0);
    let mut one = SingleNode::with_app(config, app);
    one.add_members([1]);
    let before = one.visible_members();
    let bad = join_of(&mut one, Alive { meta: b"bad", ..alive("n2", 2, 1) });
    assert!(bad.as_ref().unwrap_err().to_string().contains("bad meta"), "{bad:?}");
    assert_eq!(rejection(bad), Rejection::Application);
    let versions = Versions::new((9, 9, 9), (0, 0, 0));
    let other = join_of(&mut one, Alive { versions, ..alive("n2", 2, 1) });
    assert_eq!(rejection(other), Rejection::Unsuitable);
    let long = vec![0; 513];
    let long = join_of(&mut one, Alive { meta: &long, ..alive("n2", 2, 1) });
    assert_eq!(rejection(long), Rejection::Unsuitable);
    assert_eq!(rejection(join_of(&mut one, alive("n0", 9, 1))), Rejection::NameInUse);
    assert_eq!(one.visible_members(), before);

    asked.store(0, std::sync::atomic::Ordering::Relaxed);
    assert_eq!(join_of(&mut one, alive("n2", 2, 1)).unwrap(), 2);
    assert_eq!(asked.load(std::sync::atomic::Ordering::Relaxed), 1, "it decides once");
    assert_eq!(one.state(2), Some(NodeState::Alive));
    join_of(&mut one, alive("n3", 3, 1)).unwrap();
    assert_eq!(rejection(join_of(&mut one, alive("n4", 4, 1))), Rejection::Full);
    one.machine.leave(one.now);
    assert_eq!(rejection(join_of(&mut one, alive("n2", 2, 1))), Rejection::Left);
}

#[test]
fn an_admission_covers_only_the_admitted_record() {
    let mut one = SingleNode::with_app(quiet(), Choosy::default());
    one.add_members([1]);
    let nodes = vec![record(2, 1, NodeState::Alive)];
    let state = RemoteState { from: Some(id(2)), ..state_of(true, nodes) };
    one.machine.serve_push_pull(&peer(2), &state).unwrap();

    one.receive(2, &[Message::Alive(Alive { meta: b"bad", ..alive("n2", 2, 2) })]);
    assert_eq!((one.state(2), one.drops(DropReason::NotAdmitted)), (None, 1));
    one.machine.finish_push_pull(peer(2), Some(state), one.now);
    assert_eq!(one.state(2), Some(NodeState::Alive));
}

#[test]
fn the_application_can_reject_extensions_that_arrive_after_their_record() {
    for (zone, expected, drops) in [("good", Some("good"), 0), ("bad", None, 1)] {
        let mut one = SingleNode::with_app(quiet(), Choosy::default());
        one.add_members(1..=2);
        let extensions = Extensions::own(&[], false, zone, RunId::new(1), None);
        one.receive(1, &[Message::announcement(alive("n2", 2, 1), extensions.as_bytes())]);
        assert_eq!(one.machine.member("n2").unwrap().zone(), expected);
        assert_eq!(one.drops(DropReason::NotAdmitted), drops);
    }
}

#[test]
fn a_live_owner_keeps_its_name() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.healthy = true;
    // The first answer comes before the owner of the name was checked.
    assert_eq!(rejection(join_of(&mut one, alive("n1", 9, 1))), Rejection::NameNotFree);
    assert_eq!(rejection(join_of(&mut one, alive("n1", 9, 1))), Rejection::NameInUse);
    assert_eq!(one.event_names(), ["exchange failed", "conflict n1", "exchange failed"]);
    assert_eq!(one.machine.member("n1").unwrap().addr(), addr(1));
}

#[test]
fn over_connections_a_live_member_keeps_its_address() {
    let mut one = SingleNode::with_app(quiet(), mesh::Connected);
    one.add_members([1, 2]);
    one.healthy = true;
    assert_eq!(rejection(join_of(&mut one, alive("n9", 1, 1))), Rejection::NameNotFree);
    let second = join_of(&mut one, alive("n9", 1, 1));
    assert!(second.as_ref().unwrap_err().to_string().contains("address of n1"), "{second:?}");
    assert_eq!(rejection(second), Rejection::AddressInUse);
    assert_eq!((one.state(1), one.state(9)), (Some(NodeState::Alive), None));
}

#[test]
fn over_connections_an_address_is_free_once_its_owner_is_dead() {
    let mut one = SingleNode::with_app(quiet(), mesh::Connected);
    one.add_members([1, 2]);
    assert_eq!(rejection(join_of(&mut one, alive("n9", 1, 1))), Rejection::NameNotFree);
    one.receive(2, &[crashed("n1", 1, "n2")]);
    join_of(&mut one, alive("n9", 1, 1)).unwrap();
}

#[test]
fn a_limited_number_of_owners_is_checked_at_once() {
    let mut one = SingleNode::with_members(quiet(), 70);
    for i in 1..=70 {
        assert_eq!(rejection(join_of(&mut one, alive(&name(i), 100, 1))), Rejection::NameNotFree);
    }
    assert_eq!(one.sent_first(MessageKind::Ping).len(), 64);
}

#[test]
fn a_node_reports_who_claims_its_own_name() {
    let mut one = SingleNode::with_members(quiet(), 3);
    assert_eq!(rejection(join_of(&mut one, alive("n0", 9, 1))), Rejection::NameInUse);
    assert_eq!(one.event_names(), ["conflict n0", "exchange failed"]);
}

#[test]
fn a_silent_owner_loses_its_name_once_it_is_dead() {
    let mut one = SingleNode::with_members(quiet(), 3);
    assert_eq!(rejection(join_of(&mut one, alive("n1", 9, 1))), Rejection::NameNotFree);
    one.advance(secs(3));
    let pings = one.sent_first(MessageKind::Ping);
    assert!(pings.iter().filter(|ping| ping.to_name() == "n1").count() >= 3);
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    assert_eq!(rejection(join_of(&mut one, alive("n1", 9, 1))), Rejection::NameNotFree);
    one.receive(2, &[crashed("n1", 1, "n2")]);
    assert_eq!(join_of(&mut one, alive("n1", 9, 1)).unwrap(), 4);
    // The process receives its earlier death, and announces a higher incarnation.
    one.receive(9, &[Message::Alive(alive("n1", 9, 2))]);
    assert_eq!(
        (one.state(1), one.machine.member("n1").unwrap().addr()),
        (Some(NodeState::Alive), addr(9))
    );
    assert!(!one.event_names().contains(&"conflict n1".to_owned()));
}

#[test]
fn updates_of_an_unknown_sender_change_nothing() {
    let mut one = SingleNode::with_members(quiet(), 3);
    let before = one.visible_members();
    one.receive(
        70,
        &[Message::Alive(alive("n71", 71, 1)), dead("n1", 1, "n2"), suspect("n2", 1, "n1")],
    );
    assert_eq!((one.visible_members(), one.queued().len()), (before.clone(), 0));
    one.advance(secs(3));
    one.receive(1, &[]);
    let is_known = one.machine.member("n71").is_some();
    assert_eq!((is_known, one.drops(DropReason::NotAMember)), (false, 1));
    assert_eq!(one.machine.joins.held_bytes(), 0);
}

#[test]
fn updates_wait_for_a_moment_until_their_sender_is_known() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(4, &[Message::Alive(alive("n5", 5, 1))]);
    assert_eq!(one.state(5), None);
    one.receive(1, &[Message::Alive(alive("n4", 4, 1))]);
    assert_eq!((one.state(4), one.state(5)), (Some(NodeState::Alive), Some(NodeState::Alive)));
}

#[test]
fn the_other_messages_of_a_waiting_packet_are_handled_once() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(4, &[Message::User(b"hello"), Message::Alive(alive("n5", 5, 1))]);
    assert_eq!(one.event_names(), ["user message"]);
    one.receive(1, &[Message::Alive(alive("n4", 4, 1))]);
    assert_eq!(one.event_names(), ["joined n4", "joined n5"]);
}

#[test]
fn an_ack_admits_the_updates_of_an_unknown_sender_only_if_it_was_requested() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.machine.ping(Peer::named(addr(70), id(70)), one.now);
    one.drain();
    let messages = [ack(one.sent()[0].sequence()), Message::Alive(alive("n5", 5, 1))];
    one.receive(71, &messages);
    assert_eq!(one.state(5), None);
    one.receive(70, &messages);
    assert_eq!(one.state(5), Some(NodeState::Alive));
}

#[test]
fn a_member_with_several_addresses_keeps_its_updates() {
    let mut one = SingleNode::with_members(quiet(), 3);
    // n1 advertises one address and sends from another one.
    one.receive(40, &[ping(1, "n1", 1)]);
    one.receive(40, &[Message::Alive(alive("n5", 5, 1))]);
    assert_eq!(one.state(5), Some(NodeState::Alive));
}

#[test]
fn a_new_node_greets_the_members_that_it_gossips_with() {
    let mut one = SingleNode::with_members(quiet(), 3);
    let greeting = dead("n0", GREETING, "n6");
    one.receive(6, &[greeting, Message::Alive(alive("n6", 6, 1))]);
    assert_eq!(one.state(6), Some(NodeState::Alive));
    // A greeting counts only if it names this node.
    one.receive(7, &[dead("n1", GREETING, "n7"), Message::Alive(alive("n7", 7, 1))]);
    assert_eq!(one.state(7), None);
    assert_eq!((one.state(0), one.state(1)), (Some(NodeState::Alive), Some(NodeState::Alive)));
}

#[test]
fn waiting_packets_have_a_limit() {
    let mut one = SingleNode::with_members(quiet(), 1);
    let meta = [7; 500];
    for i in 100..1100 {
        let name = name(i);
        one.receive(i, &[Message::Alive(Alive { meta: &meta, ..alive(&name, i, 1) })]);
        assert!(one.machine.joins.held_bytes() <= 256 * 1024);
    }
    assert!(one.drops(DropReason::NotAMember) > 400);
    assert_eq!(one.machine.known_members(), 2);
}

#[test]
fn a_member_is_dead_at_once_if_its_address_answers_for_another_name() {
    let mut one = SingleNode::with_members(quiet(), 3);
    let ping = one.next_ping();
    let target = ping.to_name().to_owned();
    let number: usize = target[1..].parse().unwrap();
    one.receive(number, &[nack(ping.sequence())]);
    assert_eq!(one.state(number), Some(NodeState::Dead));
    assert_eq!(one.event_names(), [format!("gone {target}")]);
    assert_eq!(one.machine.health_score(), 0, "it is no failure of this node");
}

#[test]
fn an_unconfirmed_suspicion_is_sent_again() {
    let mut one = SingleNode::with_members(quiet(), 30);
    one.machine.testing_suspect(&Suspect { incarnation: 1, node: "n5", from: "n0" }, one.now);
    let suspicions = |sent: &[Sent]| {
        let is_one =
            |message: &Message<'_>| matches!(message, Message::Suspect(s) if s.node == "n5");
        sent.iter().filter(|sent| sent.messages().iter().any(is_one)).count()
    };
    one.advance(secs(5));
    assert!(suspicions(&one.sent()) >= 8);
    one.advance(secs(5));
    assert!(suspicions(&one.sent()) >= 8, "its first transmissions may all have been lost");
    // After other members have confirmed the suspicion, it is sent as often as any update.
    for from in ["n1", "n2"] {
        one.receive(1, &[suspect("n5", 1, from)]);
    }
    one.advance(secs(2));
    one.sent();
    one.advance(secs(1));
    assert_eq!(suspicions(&one.sent()), 0);
}

#[test]
fn a_lone_node_that_is_suspected_asks_the_sender_for_its_state() {
    for suspicion in [suspect("n0", 4, "n2"), dead("n0", 4, "n2")] {
        let mut one = SingleNode::new(quiet());
        one.receive(1, &[suspect("n9", 4, "n2")]);
        assert_eq!(one.machine.poll_stream_request(), None, "it is about another one");
        one.receive(1, &[suspicion]);
        let request = one.machine.poll_stream_request().unwrap();
        assert_eq!(
            (request.to, request.kind),
            (peer(1), StreamRequestKind::PushPull { join: false })
        );
        assert!(one.machine.own().incarnation > 4);
    }
}
