//! The messages of a node after it has left.

use super::*;
use crate::MAX_INCARNATION_JUMP;
use crate::membership::FREE_INCARNATIONS;
use crate::membership::StreamResponse;
use crate::wire::stream::{RemoteRecord, RemoteState};

/// A process restarts, and leaves before it has received its earlier incarnation.
#[test]
fn a_leave_message_counts_below_the_incarnation_of_an_earlier_run() {
    let mut net = Net::cluster(4, quiet(), 1);
    net.run(secs(1));
    for n in 0..3 {
        net.call(1, |machine, now| machine.update_meta(vec![n].into(), now)).unwrap();
    }
    net.run(secs(5));
    assert_eq!(net.hosts[0].machine.member("n1").unwrap().incarnation, 4);
    net.crash(1);
    net.restart(1);
    net.call(1, |machine, now| machine.leave(now));
    // The node still answers pings, so that no probe would find it dead.
    net.run(secs(15));
    for i in [0, 2, 3] {
        assert_eq!(net.state(i, 1), Some(NodeState::Left), "n{i}");
    }
    assert!(net.hosts[1].machine.has_left());
}

#[test]
fn only_the_member_itself_gets_an_answer_to_its_old_leave_message() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[Message::Alive(alive("n1", 1, 5))]);
    one.sent();
    // Another member forwards the message, and one packet repeats it.
    one.receive(2, &[dead("n1", 2, "n1")]);
    assert_eq!(one.sent(), []);
    one.receive(1, &[dead("n1", 2, "n1"), dead("n1", 3, "n1")]);
    let answers = one.sent();
    assert_eq!(answers.len(), 1);
    assert_eq!(
        (&answers[0].to.addr, answers[0].messages()),
        (&addr(1), vec![suspect("n1", 5, "n0")])
    );
    // The answer is no suspicion in the table of this node.
    assert_eq!(one.state(1), Some(NodeState::Alive));
}

/// Such a packet repeats the new address of a member for nodes that accept no moves.
#[test]
fn an_old_leave_message_gets_no_answer_if_the_same_packet_announces_the_member() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[Message::Alive(alive("n1", 1, 5))]);
    one.sent();
    one.receive(1, &[dead("n1", 4, "n1"), Message::Alive(alive("n1", 1, 5))]);
    assert_eq!(one.sent(), []);
}

#[test]
fn a_node_that_has_left_repeats_its_leave_message_at_a_higher_incarnation() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.machine.leave(one.now);
    one.machine.testing_clear();
    one.receive(1, &[suspect("n0", 1, "n1")]);
    assert!(one.queued().is_empty());
    one.receive(1, &[suspect("n0", 7, "n1")]);
    assert_eq!(one.queued()[0].messages(), [dead("n0", 7, "n0")]);
    assert!(one.machine.has_left());
    one.receive(1, &[suspect("n0", FREE_INCARNATIONS + MAX_INCARNATION_JUMP, "n1")]);
    assert_eq!(one.machine.own().incarnation, 7);
    // After a rejoin, the node continues from this incarnation.
    one.machine.rejoin(one.now);
    assert_eq!(one.machine.own().incarnation, 8);
}

#[test]
fn leaving_is_reported_after_the_repeated_leave_message() {
    let mut one = SingleNode::with_members(quiet(), 3);
    let done = one.machine.leave(one.now);
    one.events();
    one.receive(1, &[suspect("n0", 7, "n1")]);
    assert_eq!(one.events(), []);
    one.sent();
    one.advance(secs(10));
    let answers = one.sent();
    assert!(answers.iter().any(|sent| sent.messages() == [dead("n0", 7, "n0")]));
    assert_eq!(one.events(), [Event::BroadcastDone(done)]);
}

#[test]
fn a_node_that_has_left_sends_only_its_leave_message() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
    one.machine.leave(one.now);
    one.receive(1, &[dead("n2", 2, "n1"), ping(1, "n1", 1)]);
    assert_eq!(one.state(2), Some(NodeState::Dead));
    assert_eq!(one.sent()[0].messages()[1..], [dead("n0", 1, "n0")]);
    assert_eq!(one.queued().len(), 1);
    // After the queue is empty, an ack repeats the leave message.
    one.advance(secs(10));
    assert_eq!(one.event_names().last().unwrap(), "broadcast done");
    assert!(one.queued().is_empty());
    one.sent();
    one.receive(1, &[ping(1, "n1", 1)]);
    assert_eq!(one.sent()[0].messages()[1..], [dead("n0", 1, "n0")]);
}

#[test]
fn a_rejoin_drops_updates_from_before_leaving() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[dead("n2", 1, "n1")]);
    one.machine.leave(one.now);
    one.machine.rejoin(one.now);
    assert_eq!(one.queued().len(), 1);
    assert_eq!(one.queued()[0].kinds(), [MessageKind::Alive]);
}

/// A node that has left does not keep the states of others up to date.
#[test]
fn the_state_of_a_node_that_has_left_holds_only_itself() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.machine.leave(one.now);
    let state = one.machine.local_state();
    assert_eq!(state.len(), 1);
    assert_eq!((&state[0].node.id, state[0].state), (&id(0), NodeState::Left));
}

#[test]
fn a_node_that_has_left_refuses_joins() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.machine.leave(one.now);
    let non_member = state_of(true, vec![record(5, 1, NodeState::Alive)]);
    let mut non_member = RemoteState { from: Some(id(5)), ..non_member };
    let refused = one.machine.serve_push_pull(&peer(5), &non_member).unwrap_err();
    assert!(refused.to_string().contains("n0 has left the cluster"), "{refused}");
    assert_eq!(one.state(5), None);
    // A push/pull without a join is answered.
    non_member.join = false;
    assert_eq!(one.machine.serve_push_pull(&peer(5), &non_member).unwrap().len(), 1);
}

#[test]
fn a_rejoining_node_suspects_members_that_its_seed_does_not_list() {
    let mut one = SingleNode::with_members(quiet(), 5);
    one.machine.leave(one.now);
    let join = one.machine.join(peer(1));
    let seed = vec![
        record(0, 1, NodeState::Left),
        record(1, 1, NodeState::Alive),
        record(2, 1, NodeState::Suspect),
        record(3, 1, NodeState::Dead),
    ];
    let answer = StreamResponse::PushPull(state_of(true, seed));
    one.machine.handle_stream_response(join, answer, one.now);
    assert!(!one.machine.has_left());
    let states = [1, 2, 3, 4].map(|i| one.state(i).unwrap());
    use NodeState::{Alive, Suspect};
    assert_eq!(states, [Alive, Suspect, Suspect, Suspect]);
    // The suspicion is sent only to the suspected member, because other nodes may have newer data.
    one.drain();
    let asked = one.sent();
    let suspects = |sent: &&Sent| sent.messages() == [suspect("n4", 1, "n0")];
    let receivers: Vec<_> = asked.iter().filter(suspects).map(|sent| sent.to.addr).collect();
    assert_eq!(receivers, [addr(4)]);
    assert!(!one.queued().iter().any(|sent| sent.messages() == [suspect("n4", 1, "n0")]));
}

/// While the node was away, n1 restarted, n2 left and n3 came back. Only this node has stored that
/// n5 died.
#[test]
fn a_rejoining_node_adopts_the_state_of_its_seed() {
    let mut one = SingleNode::with_members(quiet(), 5);
    one.receive(
        4,
        &[Message::Alive(alive("n1", 1, 6)), crashed("n3", 1, "n4"), crashed("n5", 1, "n4")],
    );
    one.machine.leave(one.now);
    one.events();
    let join = one.machine.join(peer(4));
    let seed = vec![
        record(0, 1, NodeState::Left),
        record(1, 1, NodeState::Alive),
        record(2, 1, NodeState::Left),
        record(3, 1, NodeState::Alive),
        record(4, 1, NodeState::Alive),
    ];
    let answer = StreamResponse::PushPull(state_of(true, seed));
    one.machine.handle_stream_response(join, answer, one.now);
    let states = [1, 2, 3, 4, 5].map(|i| one.state(i));
    use NodeState::{Alive, Left};
    assert_eq!(states, [Some(Alive), Some(Left), Some(Alive), Some(Alive), None]);
    assert_eq!(one.incarnation(1), 1);
    let mut names = one.event_names();
    names.sort();
    let expected = [
        "broadcast done",
        "gone n1",
        "gone n2",
        "join done true",
        "joined n0",
        "joined n1",
        "joined n3",
        "reaped n1",
        "reaped n3",
        "reaped n5",
    ];
    assert_eq!(names, expected);
}

/// A member may have died, and may have returned at another address with a low incarnation. A node
/// that was cut off may still have the leave message of the earlier run.
#[test]
fn a_record_of_leaving_at_another_address_only_causes_a_suspicion() {
    let mut one = SingleNode::with_members(quiet(), 3);
    let elsewhere = {
        let mut record = record(1, 4, NodeState::Left);
        record.node.addr = addr(9);
        record
    };
    one.machine.testing_merge(&elsewhere, one.now);
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    one.machine.testing_merge(&record(2, 4, NodeState::Left), one.now);
    assert_eq!(one.state(2), Some(NodeState::Left));
}

/// Transmissions to suspect members do not count. Neither the operation nor gossip may wait for
/// other members then.
#[test]
fn leaving_ends_if_all_other_members_are_suspect() {
    let mut one = SingleNode::with_members(quiet(), 1);
    one.receive(1, &[suspect("n1", 1, "n2")]);
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    one.events();
    let done = one.machine.leave(one.now);
    one.advance(secs(600));
    let events = one.events();
    assert!(events.contains(&Event::BroadcastDone(done)), "{events:?}");
    one.sent();
    one.advance(secs(60));
    assert_eq!(one.sent().len(), 0, "it still gossips");
}

#[test]
fn the_leave_message_of_an_earlier_run_does_not_change_the_health() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.events();
    one.receive(1, &[dead("n0", 5, "n0")]);
    assert_eq!((one.machine.own().incarnation, one.machine.health_score()), (6, 0));
    one.receive(1, &[dead("n0", 6, "n1")]);
    assert_eq!((one.machine.own().incarnation, one.machine.health_score()), (7, 1));
}

/// Transmissions to dead members do not count either.
#[test]
fn leaving_ends_when_all_others_have_left() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[dead("n3", 1, "n1")]);
    let done = one.machine.leave(one.now);
    one.receive(1, &[dead("n1", 1, "n1"), dead("n2", 1, "n2")]);
    one.events();
    one.advance(secs(1));
    assert_eq!(one.events(), [Event::BroadcastDone(done)]);
}

#[test]
fn leaving_ends_all_suspicions() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[suspect("n2", 1, "n1")]);
    one.machine.leave(one.now);
    assert!(one.event_names().contains(&"cleared n2".to_owned()));
    one.receive(1, &[suspect("n2", 1, "n1")]);
    assert_eq!(one.state(2), Some(NodeState::Alive));
    assert_eq!(one.machine.testing_next_suspicion(), None);
}

#[test]
fn a_node_that_has_left_suspects_no_member() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[Message::Alive(alive("n1", 1, 5))]);
    one.machine.leave(one.now);
    one.sent();
    one.receive(1, &[dead("n1", 2, "n1")]);
    assert_eq!(one.sent(), []);
}

/// Each forged suspicion causes a new leave message.
#[test]
fn suspicions_do_not_delay_leaving_for_ever() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.events();
    let done = one.machine.leave(one.now);
    for i in 0..300 {
        one.receive_from(
            &"10.9.9.9:1".parse::<SocketAddr>().unwrap().into(),
            &[suspect("n0", 2 + i, "n1")],
        );
        one.advance(ms(200));
    }
    let events = one.events();
    assert!(events.contains(&Event::BroadcastDone(done)), "not reported in 60 s: {events:?}");
}

/// Gossip about a leave can be over before the members list a joiner.
#[test]
fn a_seed_sends_a_leave_to_its_recent_joiner() {
    for leaves_first in [true, false] {
        let mut seed = SingleNode::with_members(quiet(), 3);
        let node = alive("n9", 9, 1).to_node().unwrap();
        let record = RemoteRecord { node, incarnation: 1, state: NodeState::Alive };
        let state = RemoteState { join: true, nodes: vec![record], ..RemoteState::default() };
        seed.machine.check_newcomer(&addr(9).into(), &state).unwrap();

        let mut updates = [dead("n1", 1, "n1"), Message::Alive(alive("n9", 9, 1))];
        if !leaves_first {
            updates.reverse();
        }
        seed.receive(2, &updates);
        let sent = seed.sent();
        assert_eq!(Vec::from_iter(sent.iter().map(Sent::to_name)), ["n9"]);
        assert_eq!(sent[0].messages(), [dead("n1", 1, "n1")]);

        seed.advance(secs(60));
        seed.sent();
        seed.receive(2, &[dead("n3", 1, "n3")]);
        assert_eq!(seed.sent(), []);
    }
}
