//! Reaping, tombstones and reconnecting.

use std::collections::BTreeSet;

use super::*;
use crate::error::ExchangeError;
use crate::membership::{OperationId, StreamRequestKind, StreamResponse};
use crate::wire::WireFormat;

/// Returns the default settings for reconnecting, without periodic push/pulls, which would have the
/// same effect.
fn reconnecting() -> Config {
    let mut config = quiet();
    config.reconnect_interval = secs(30);
    config
}

/// Returns a node that has reaped `n1`, which died at incarnation 3.
fn with_tombstone(config: Config) -> SingleNode {
    let mut one = SingleNode::with_members(config, 3);
    one.healthy = true;
    one.receive(1, &[crashed("n1", 3, "n2")]);
    one.advance(secs(40));
    assert_eq!(one.state(1), None);
    assert!(one.machine.tombstone("n1").is_some());
    one.machine.testing_clear();
    one.sent();
    one
}

/// Returns the pings to `n1`.
fn questions(one: &mut SingleNode) -> Vec<Sent> {
    let asks = |sent: &Sent| sent.to_name() == "n1" && sent.kinds()[0] == MessageKind::Ping;
    one.sent().into_iter().filter(asks).collect()
}

#[test]
fn dead_members_and_members_that_left_are_reaped() {
    let mut one = SingleNode::with_members(quiet(), 4);
    one.healthy = true;
    one.receive(1, &[crashed("n1", 1, "n2"), dead("n2", 1, "n2"), suspect("n3", 1, "n4")]);
    one.receive(3, &[Message::Alive(alive("n3", 3, 2))]);
    one.advance(secs(30));
    assert_eq!(one.machine.known_members(), 5);
    one.events();
    // Members are reaped when the probe ring wraps.
    one.advance(secs(5));
    let mut names = one.event_names();
    names.retain(|name| name.starts_with("reaped"));
    names.sort();
    assert_eq!(names, ["reaped n1", "reaped n2"]);
    assert_eq!((one.machine.known_members(), one.machine.live_members()), (3, 3));
    assert_eq!(one.machine.stats().reaped, 2);
    let (killed, left) =
        (one.machine.tombstone("n1").unwrap(), one.machine.tombstone("n2").unwrap());
    assert_eq!((killed.state, left.state), (NodeState::Dead, NodeState::Left));
    assert_eq!(killed.death.as_ref().unwrap().declared_by, id(2));
    assert!(one.machine.local_state().iter().all(|record| record.node.id != id(1)));
}

#[test]
fn an_abandoned_member_is_not_contacted_until_it_has_returned() {
    for age in [0, 40] {
        let mut one = SingleNode::with_members(reconnecting(), 2);
        one.healthy = true;
        one.receive(2, &[crashed("n1", 3, "n2")]);
        assert_eq!(one.state(1), Some(NodeState::Dead));
        one.advance(secs(age));
        one.machine.stop_reconnecting("n1");
        one.sent();
        one.machine.check_seeds(vec![Peer { addr: addr(1), name: None }], one.now);
        one.advance(secs(300));
        assert!(questions(&mut one).is_empty(), "after {age} s");

        one.receive(2, &[Message::Alive(alive("n1", 1, 4))]);
        assert_eq!(one.state(1), Some(NodeState::Alive));
        one.machine.stop_reconnecting("n1");
        one.receive(2, &[crashed("n1", 4, "n2")]);
        one.sent();
        one.advance(secs(300));
        assert!(!questions(&mut one).is_empty(), "after {age} s");
    }
}

#[test]
fn a_former_seed_is_joined_even_if_its_ack_exceeds_the_probe_timeout() {
    let mut one = with_tombstone(quiet());
    one.healthy = false;
    one.machine.check_seeds(vec![Peer { addr: addr(1), name: None }], one.now);
    one.drain();
    let question = questions(&mut one).remove(0);
    let Message::Ping(ping) = question.messages()[0] else { panic!("no ping") };

    one.advance(quiet().probe_timeout * 3);
    assert!(!one.machine.io.is_joining(addr(1)));
    one.receive(1, &[ack(ping.sequence)]);
    assert!(one.machine.io.is_joining(addr(1)));
}

/// Members that are really dead must not delay the end of a partition.
#[test]
fn a_lone_node_pings_up_to_eight_failed_members_in_each_interval() {
    for (failed, expected) in [(3, 3), (20, 8)] {
        let mut one = SingleNode::with_members(reconnecting(), failed);
        for i in 1..=failed {
            one.receive(1, &[crashed(&name(i), 1, "n99")]);
        }
        one.advance(secs(60));
        for _ in 0..5 {
            one.sent();
            one.advance(secs(30));
            let pings = one.sent_first(MessageKind::Ping);
            let pinged: BTreeSet<_> = pings.iter().map(Sent::to_name).collect();
            assert_eq!((pings.len(), pinged.len()), (expected, expected), "{failed} failed");
        }
    }
}

#[test]
fn the_number_of_tombstones_is_limited() {
    for max in [0, 2] {
        let mut config = quiet();
        config.max_tombstones = max;
        let mut one = SingleNode::with_members(config, 6);
        one.healthy = true;
        for i in 1..=5 {
            let node = name(i);
            one.receive(6, &[crashed(&node, 1, "n6")]);
            one.advance(secs(40));
        }
        let kept: Vec<_> = one.machine.tombstones().map(|t| t.node.id.to_string()).collect();
        assert_eq!(kept, ["n4", "n5"][2 - max..]);
        assert_eq!(one.machine.known_members(), 2);
    }
}

#[test]
fn a_tombstone_rejects_old_updates_and_accepts_new_ones() {
    let mut one = with_tombstone(quiet());
    for incarnation in [1, 3] {
        one.receive(2, &[Message::Alive(alive("n1", 1, incarnation))]);
    }
    one.machine.testing_merge(&record(1, 3, NodeState::Alive), one.now);
    assert_eq!((one.state(1), one.drops(DropReason::StaleNews)), (None, 3));
    assert_eq!((one.queued().len(), one.events().len()), (0, 0));
    one.receive(2, &[Message::Alive(alive("n1", 1, 4))]);
    assert_eq!((one.state(1), one.machine.tombstone("n1")), (Some(NodeState::Alive), None));
    assert_eq!(one.event_names(), ["joined n1"]);
    // A new process at another address starts at incarnation 1.
    let mut one = with_tombstone(quiet());
    one.receive(2, &[Message::Alive(alive("n1", 9, 1))]);
    assert_eq!(one.machine.member("n1").unwrap().addr(), addr(9));
    assert!(one.machine.tombstone("n1").is_none());
}

#[test]
fn an_old_update_about_a_reaped_member_causes_one_ping() {
    let mut one = with_tombstone(quiet());
    for _ in 0..10 {
        one.receive(2, &[Message::Alive(alive("n1", 1, 1))]);
        one.advance(ms(99));
    }
    let asked = questions(&mut one);
    assert_eq!(asked.len(), 1);
    assert_eq!(asked[0].to, Peer::named(addr(1), id(1)));
    // The packet also has the incarnation at which the member died, so that it can refute.
    assert_eq!(asked[0].messages()[1..], [suspect("n1", 3, "n0")]);
    one.advance(ms(10));
    one.receive(2, &[Message::Alive(alive("n1", 1, 1))]);
    assert_eq!(questions(&mut one).len(), 1);
}

#[test]
fn a_restarted_node_is_back_within_a_second() {
    for left in [false, true] {
        let mut net = Net::cluster(6, reconnecting(), 4);
        if left {
            net.call(3, |machine, now| machine.leave(now));
            net.run(secs(5));
        }
        net.crash(3);
        let reaped = |host: &net::Host| host.machine.tombstone("n3").is_some();
        let others = [0, 1, 2, 4, 5];
        let took = net.until(secs(120), |net| others.iter().all(|i| reaped(&net.hosts[*i])));
        assert!(took.is_some());
        net.restart(3);
        net.call(3, |machine, _| machine.join(peer(0)));
        let took = net.until(secs(10), |net| net.agree_on(&[0, 1, 2, 3, 4, 5]));
        assert!(took.is_some_and(|took| took <= secs(1)), "{took:?}");
        assert!(net.hosts[3].machine.own().incarnation >= 2);
    }
}

#[test]
fn two_halves_that_declared_each_other_dead_merge_again() {
    let mut net = Net::cluster(8, reconnecting(), 5);
    net.run(secs(3));
    let apart = |from: usize, to: usize, _| (from < 4) != (to < 4);
    net.lose(apart);
    let is_reaped = |net: &Net| {
        let tombstones = |host: &net::Host| host.machine.tombstones().count();
        net.hosts.iter().all(|host| tombstones(host) == 4 && host.machine.known_members() == 4)
    };
    assert!(net.until(secs(180), is_reaped).is_some(), "the partition outlives the dead window");
    net.run(secs(300));
    assert_eq!(net.state(0, 5), None);
    net.lose_nothing();
    let took = net.until(secs(120), |net| net.agree_on(&[0, 1, 2, 3, 4, 5, 6, 7]));
    assert!(took.is_some_and(|took| took <= secs(45)), "{took:?}");
    assert!(net.hosts.iter().any(|host| host.machine.stats().reconnects_succeeded > 0));
    assert!(net.hosts.iter().all(|host| host.machine.tombstones().count() == 0));
    net.run(secs(120));
    assert!(net.agree_on(&[0, 1, 2, 3, 4, 5, 6, 7]));
}

#[test]
fn a_short_partition_heals_as_well() {
    let mut net = Net::cluster(6, reconnecting(), 5);
    net.lose(|from, to, _| (from < 3) != (to < 3));
    let apart = |net: &Net| net.hosts.iter().all(|host| host.machine.live_members() == 3);
    assert!(net.until(secs(60), apart).is_some());
    net.lose_nothing();
    let took = net.until(secs(120), |net| net.agree_on(&[0, 1, 2, 3, 4, 5]));
    assert!(took.is_some_and(|took| took <= secs(45)), "{took:?}");
}

#[test]
fn a_failed_member_is_pinged_until_the_reconnect_timeout() {
    let mut config = reconnecting();
    config.reconnect_timeout = secs(600);
    let mut one = SingleNode::with_members(config, 1);
    one.receive(1, &[crashed("n1", 1, "n9")]);
    one.machine.testing_clear();
    // There is one failed and one live member, so the chance is 1.
    one.advance(secs(590));
    let asked = questions(&mut one);
    assert!((19..=20).contains(&asked.len()), "{}", asked.len());
    assert!(asked.iter().all(|ping| ping.messages()[1] == suspect("n1", 1, "n0")));
    one.advance(secs(300));
    let last = questions(&mut one);
    assert!(last.len() <= 1);
    assert!(!one.machine.joins.is_reconnecting());
    assert_eq!(one.machine.stats().reconnects, (asked.len() + last.len()) as u64);
}

#[test]
fn the_chance_of_a_reconnect_is_failed_members_over_live_members() {
    let mut one = SingleNode::with_members(reconnecting(), 20);
    one.healthy = true;
    one.receive(2, &[dead("n1", 1, "n9")]);
    one.advance(secs(30 * 400));
    let tries = one.machine.stats().reconnects;
    // There are 400 ticks with a chance of 1 / 20.
    assert!((8..=36).contains(&tries), "{tries}");
}

#[test]
fn a_member_that_left_is_never_pinged_to_reconnect() {
    let mut one = SingleNode::with_members(reconnecting(), 1);
    one.receive(1, &[dead("n1", 1, "n1")]);
    one.machine.testing_clear();
    one.advance(secs(600));
    assert_eq!((one.sent().len(), one.machine.stats().reconnects), (0, 0));
    assert!(!one.machine.joins.is_reconnecting());
}

#[test]
fn reconnecting_can_be_switched_off() {
    let mut never = reconnecting();
    never.reconnect_timeout = Duration::ZERO;
    for config in [quiet(), never] {
        let mut one = SingleNode::with_members(config, 1);
        one.receive(1, &[crashed("n1", 1, "n9")]);
        one.machine.testing_clear();
        one.advance(secs(600));
        assert_eq!((one.sent().len(), one.machine.stats().reconnects), (0, 0));
    }
}

#[test]
fn a_failed_member_that_answers_gets_a_push_pull() {
    let mut one = SingleNode::with_members(reconnecting(), 1);
    one.receive(1, &[crashed("n1", 1, "n9")]);
    one.machine.testing_clear();
    one.sent();
    let question = loop {
        one.advance(ms(100));
        assert!(one.elapsed() < secs(31));
        if let Some(question) = questions(&mut one).pop() {
            break question;
        }
    };
    assert_eq!(one.machine.poll_stream_request(), None, "first it must answer");
    one.receive(1, &[ack(question.sequence())]);
    let request = one.machine.poll_stream_request().unwrap();
    assert_eq!(request.kind, StreamRequestKind::PushPull { join: false });
    assert_eq!(request.to, Peer::named(addr(1), id(1)));
    let state = state_of(false, vec![record(1, 2, NodeState::Alive)]);
    let response = StreamResponse::PushPull(state);
    one.machine.handle_stream_response(request.id, response, one.now);
    assert_eq!(one.state(1), Some(NodeState::Alive));
    assert_eq!(one.machine.stats().reconnects_succeeded, 1);
    // Without failed members the timer stops.
    one.healthy = true;
    one.advance(secs(60));
    assert!(!one.machine.joins.is_reconnecting());
}

#[test]
fn reconnecting_does_not_disturb_another_node_at_the_address() {
    // Node 2 has the address at which n1 died.
    let update = Alive { addr: addr(2), ..alive("n1", 1, 1) };
    let mut net = Net::separate(3, reconnecting(), 1);
    net.hosts[0].machine.testing_alive(&update, net.now);
    net.call(0, |machine, now| {
        machine.testing_dead(&Dead { incarnation: 1, node: "n1", from: "n9" }, now);
        // Gossip also goes to recently dead members. Here it would reach node 2.
        machine.testing_clear();
    });
    net.run(secs(200));
    assert!(net.hosts[0].machine.stats().reconnects >= 5);
    assert_eq!(net.hosts[0].machine.stats().push_pulls, 0);
    assert!(net.hosts[2].machine.stats().drops(DropReason::WrongNode) >= 5);
    assert_eq!(net.hosts[2].machine.known_members(), 1);
}

#[test]
fn a_tombstone_does_not_reject_updates_for_ever() {
    let mut one = with_tombstone(quiet());
    one.healthy = false;
    one.receive(2, &[Message::Alive(alive("n1", 1, 2))]);
    assert_eq!((one.state(1), one.drops(DropReason::StaleNews)), (None, 1));
    one.healthy = true;
    one.advance(secs(10 * 30));
    one.receive(2, &[Message::Alive(alive("n1", 1, 1))]);
    assert_eq!(one.state(1), Some(NodeState::Alive));
}

#[test]
#[ignore = "slow"]
fn two_halves_merge_with_few_exchanges() {
    const HALF: usize = 40;
    let mut net = Net::cluster(2 * HALF, Config { delta_sync: true, ..reconnecting() }, 3);
    net.run(secs(2));
    net.lose(|from, to, _| (from < HALF) != (to < HALF));
    let is_reaped =
        |net: &Net| net.hosts.iter().all(|host| host.machine.tombstones().count() == HALF);
    assert!(net.until(secs(1200), is_reaped).is_some());
    let push_pulls =
        |net: &Net| -> u64 { net.hosts.iter().map(|host| host.machine.stats().push_pulls).sum() };
    let before = push_pulls(&net);
    net.lose_nothing();
    let everybody: Vec<usize> = (0..2 * HALF).collect();
    assert!(net.until(secs(300), |net| net.agree_on(&everybody)).is_some());
    // About one exchange per member is needed, since each one looks for the other half at its own
    // time.
    let exchanges = push_pulls(&net) - before;
    assert!(exchanges <= 2 * 2 * HALF as u64, "{exchanges}");
}

/// In a mixed cluster, the format of a returning node is unknown.
#[test]
fn a_reaped_member_is_pinged_in_both_formats() {
    let mut config = quiet();
    config.wire_format = WireFormat::Mixed;
    config.probe_interval = Duration::ZERO;
    config.gossip_interval = Duration::ZERO;
    config.reconnect_interval = secs(1);
    let mut one = SingleNode::with_members(config, 1);
    one.machine.proven_dead(&Dead { incarnation: 1, node: "n1", from: "n0" }, None, one.now);
    let (mut packet, mut asked) = (Vec::new(), Vec::new());
    for _ in 0..100 {
        one.now += secs(1);
        one.machine.handle_timeout(one.now);
        while one.machine.poll_transmit(&mut packet, &mut |_| ROOM).is_some() {
            asked.extend(Dialect::of(packet[ROOM.head]));
        }
        if !asked.is_empty() {
            break;
        }
    }
    assert_eq!(asked, [Dialect::Hashicorp, Dialect::Native]);
}

/// The member was cut off alone, and has not received its death.
#[test]
fn a_dead_member_that_pings_receives_a_suspicion() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(2, &[crashed("n1", 4, "n2")]);
    let suspicions = |one: &mut SingleNode| {
        let sent = one.sent_first(MessageKind::Suspect);
        let is_suspicion = |sent: &Sent| sent.messages().contains(&suspect("n1", 4, "n0"));
        (sent.len(), sent.iter().all(|sent| sent.to.addr == addr(1) && is_suspicion(sent)))
    };
    one.sent();
    // The member is first in the table, and then reaped.
    for age in [secs(1), secs(300)] {
        one.healthy = true;
        one.advance(age);
        one.sent();
        one.receive(1, &[ping(5, "n1", 1), ping(6, "n1", 1)]);
        assert_eq!(suspicions(&mut one), (1, true), "once a packet");
        // Another address and another name get no suspicion.
        one.receive(9, &[ping(5, "n1", 1)]);
        assert_eq!(suspicions(&mut one).0, 0);
    }
    assert!(one.machine.tombstone("n1").is_some());
    for _ in 0..100 {
        one.receive(1, &[ping(5, "n1", 1)]);
    }
    assert!(suspicions(&mut one).0 <= 32);
    assert!(one.drops(DropReason::TooManyAnswers) >= 68);
    // A member that counts as left, but sends a ping, gets a suspicion too. Its leave message may
    // be forged.
    one.receive(2, &[dead("n2", 1, "n2")]);
    one.advance(secs(2));
    one.sent();
    one.receive(2, &[ping(5, "n2", 2)]);
    assert_eq!(one.sent_first(MessageKind::Suspect).len(), 1);
}

#[test]
fn a_member_refutes_a_forged_leave_message_after_its_next_ping() {
    for delta_sync in [false, true] {
        let config = Config { delta_sync, ..quiet() };
        let mut net = Net::cluster(8, config, 9);
        net.run(secs(5));
        // One member receives a forged leave message of n3.
        let forged = packet(&[dead("n3", 1, "n3")]);
        net.call(0, |machine, now| machine.handle_packet(&peer(5), &forged, now).unwrap());
        net.lose(|_, to, kind| to == 3 && kind == Kind::Packet(MessageKind::Dead));
        net.until(secs(5), |net| net.state(1, 3) == Some(NodeState::Left))
            .expect("the forged message is accepted");
        let took = net.until(secs(20), |net| net.agree_on(&[0, 1, 2, 3, 4, 5, 6, 7]));
        assert!(took.is_some(), "delta_sync {delta_sync}");
    }
}

#[test]
fn a_manual_ping_does_not_bring_a_node_back_that_left() {
    let mut net = Net::cluster(4, quiet(), 9);
    net.call(3, |machine, now| machine.leave(now));
    net.until(secs(10), |net| (0..3).all(|i| net.state(i, 3) == Some(NodeState::Left))).unwrap();
    for _ in 0..20 {
        net.call(3, |machine, now| machine.ping(Peer::named(addr(0), id(0)), now));
        net.run(secs(1));
    }
    assert!((0..3).all(|i| net.state(i, 3).is_none_or(|state| state == NodeState::Left)));
    let packets = net.log.iter().filter(|(from, _)| *from == 3).count();
    assert!(packets < 100, "{packets} packets for twenty pings");
}

/// Returns a node that receives no packets, and the push/pull that it starts when `n1` returns.
fn after_silent_reunion() -> (SingleNode, OperationId) {
    let config = Config { stream_ping: false, ..quiet() };
    let mut one = SingleNode::with_members(config, 1);
    one.advance(secs(60));
    assert_eq!(one.machine.live_members(), 1);
    while one.machine.poll_stream_request().is_some() {}

    one.machine.testing_alive(&alive("n1", 1, 2), one.now);
    let mut requests = std::iter::from_fn(|| one.machine.poll_stream_request());
    let request = requests.find(|it| it.kind == StreamRequestKind::PushPull { join: false });
    assert_eq!(one.incarnation(0), 1, "a higher incarnation would outdate a reported death");
    one.events();
    (one, request.unwrap().id)
}

/// Returns the events about this node's incarnation.
fn own_raises(one: &mut SingleNode) -> Vec<String> {
    let mut names = one.event_names();
    names.retain(|name| name.starts_with("refuted") || name == "renewed n0");
    names
}

#[test]
fn without_packets_a_reunion_raises_the_incarnation_once_and_reports_only_real_deaths() {
    use NodeState::{Alive, Dead, Left, Suspect};
    let state = |records| StreamResponse::PushPull(state_of(false, records));
    let timeout = ExchangeError::Timeout { peer: peer(1), timeout: secs(10) };
    for (response, expected) in [
        (state(vec![record(1, 2, Alive), record(0, 1, Dead)]), "refuted 2"),
        (state(vec![record(1, 2, Alive), record(0, 1, Suspect)]), "refuted 2"),
        (state(vec![record(1, 2, Alive)]), "refuted 2"),
        (state(vec![record(1, 2, Alive), record(0, 1, Alive)]), "renewed n0"),
        (state(vec![record(1, 2, Left)]), "renewed n0"),
        (StreamResponse::Failed(timeout), "renewed n0"),
    ] {
        let case = format!("{response:?}");
        let (mut one, request) = after_silent_reunion();
        one.machine.handle_stream_response(request, response, one.now);
        assert_eq!(own_raises(&mut one), [expected], "{case}");
    }
}

#[test]
fn a_packet_during_the_reunion_makes_a_further_raise_unnecessary() {
    let reaped = vec![record(1, 2, NodeState::Alive)];
    let listed = vec![record(1, 2, NodeState::Alive), record(0, 1, NodeState::Alive)];
    for (message, records, expected) in
        [(suspect("n0", 1, "n1"), reaped, &["refuted 2"][..]), (ping(1, "n1", 1), listed, &[])]
    {
        let (mut one, request) = after_silent_reunion();
        one.receive(1, &[message]);
        let response = StreamResponse::PushPull(state_of(false, records));
        one.machine.handle_stream_response(request, response, one.now);
        assert_eq!(own_raises(&mut one), expected);
    }
}
