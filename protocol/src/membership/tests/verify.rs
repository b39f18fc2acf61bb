//! The verification of deaths, at one node.

use super::*;

/// Returns a node of five members that sends no probes.
fn observer() -> SingleNode {
    let mut config = Config::lan();
    config.probe_interval = Duration::ZERO;
    SingleNode::with_members(config, 4)
}

#[test]
fn a_reported_death_counts_after_two_unanswered_pings() {
    let mut one = observer();
    one.receive(2, &[dead("n1", 1, "n2")]);
    one.advance(ms(1999));
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    let sent = one.sent();
    assert!(sent.iter().all(|packet| !packet.kinds().contains(&MessageKind::Dead)));
    let is_check = |packet: &&Sent| packet.kinds() == [MessageKind::Ping, MessageKind::Suspect];
    let checks: Vec<_> =
        sent.iter().filter(is_check).map(|ping| (ping.to_name(), ping.at)).collect();
    assert_eq!(checks, [("n1", ms(1000)), ("n1", ms(1500))]);
    one.advance(ms(1));
    assert_eq!(one.machine.member("n1").unwrap().death.unwrap().declared_by, id(2));
}

#[test]
fn the_pings_wait_for_the_round_trip_of_a_slow_member() {
    let mut one = observer();
    one.machine.members.get_mut("n1").unwrap().set_rtt(ms(1800));
    one.receive(2, &[dead("n1", 1, "n2")]);
    // The first ping is sent after 1 s.
    one.advance(ms(2800));
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    one.advance(ms(200));
    assert_eq!(one.state(1), Some(NodeState::Dead));
}

#[test]
fn a_member_can_refute_a_reported_death() {
    let mut one = observer();
    one.receive(2, &[dead("n1", 1, "n2")]);
    assert!(
        one.sent()
            .iter()
            .any(|packet| packet.to_name() == "n1" && packet.kinds() == [MessageKind::Suspect])
    );
    one.receive(1, &[Message::Alive(alive("n1", 1, 2))]);
    one.advance(secs(60));
    assert_eq!(one.state(1), Some(NodeState::Alive));
}

#[test]
fn leave_messages_and_proven_deaths_count_at_once() {
    let mut one = observer();
    let proven = Message::ProvenDead(Dead { incarnation: 1, node: "n1", from: "n2" });
    one.receive(2, &[proven, dead("n3", 1, "n3")]);
    assert_eq!([one.state(1), one.state(3)], [Some(NodeState::Dead), Some(NodeState::Left)]);
    one.advance(ms(1));
    let forwarded = one.sent().remove(0);
    assert!(read_packet(&forwarded.bytes).unwrap().any(|message| message == Ok(proven)));
}

#[test]
fn late_confirmations_leave_the_time_for_the_pings() {
    let mut one = observer();
    one.receive(2, &[suspect("n1", 1, "n2")]);
    one.advance(secs(15));
    one.receive(2, &[suspect("n1", 1, "n3"), suspect("n1", 1, "n4")]);
    one.advance(ms(999));
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    one.advance(ms(1));
    assert_eq!(one.state(1), Some(NodeState::Dead));
}

#[test]
fn acks_without_a_refutation_delay_the_death_for_a_limited_time() {
    let mut one = observer();
    let answer_for = |one: &mut SingleNode, seconds| {
        for _ in 0..seconds * 10 {
            one.advance(ms(100));
            for ping in one.sent_first(MessageKind::Ping) {
                one.receive_from(&ping.to.addr.into(), &[ack(ping.sequence())]);
            }
        }
    };
    one.receive(2, &[dead("n1", 1, "n2")]);
    answer_for(&mut one, 30);
    assert_eq!(one.state(1), Some(NodeState::Suspect));
    answer_for(&mut one, 5);
    assert_eq!(one.state(1), Some(NodeState::Dead));
}

#[test]
fn a_new_process_can_take_the_name_during_the_verification() {
    let mut one = observer();
    one.receive(2, &[dead("n1", 1, "n2"), Message::Alive(alive("n1", 9, 1))]);
    assert_eq!(one.machine.member("n1").unwrap().addr(), addr(1));
    one.events();
    one.receive(2, &[Message::Alive(alive("n1", 9, 2))]);
    assert!(
        matches!(&one.events()[..], [Event::Gone(_), Event::Joined(new)] if new.addr() == addr(9))
    );
}

#[test]
fn a_stale_report_goes_to_its_subject_once_and_the_reporter_is_trusted_again_later() {
    let mut one = SingleNode::with_members(Config { probe_interval: secs(0), ..quiet() }, 2);
    one.receive(2, &[crashed("n1", 1, "n2")]);
    one.advance(secs(5));
    one.receive(1, &[Message::Alive(alive("n1", 1, 2))]);
    one.sent();

    for _ in 0..10 {
        one.receive(1, &[suspect("n2", 1, "n1"), dead("n2", 1, "n1")]);
    }
    one.advance(secs(10));
    assert_eq!(one.state(2), Some(NodeState::Alive));
    let mut reports = one.sent();
    reports.retain(|sent| sent.kinds().contains(&MessageKind::Suspect));
    assert_eq!(reports.iter().map(Sent::to_name).collect::<Vec<_>>(), ["n2"]);

    one.receive(1, &[suspect("n2", 1, "n1")]);
    assert_eq!(one.state(2), Some(NodeState::Suspect));
}
