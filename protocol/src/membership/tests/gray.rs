//! Networks that half work: slow, lossy, flapping or half blocked. The simulator's experiment
//! `gray` has large clusters.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::member_state::{converge, copy, set};
use super::*;
use crate::{AddressFault, Finding, StateBatch};

fn running(n: usize, seed: u64) -> Net {
    let mut net = Net::complete(n, Config::lan(), false, seed);
    net.run(secs(5));
    net
}

fn count_events(net: &Net, wanted: impl Fn(&Event) -> bool) -> usize {
    net.hosts.iter().flat_map(|host| &host.events).filter(|(_, event)| wanted(event)).count()
}

fn deaths(net: &Net) -> usize {
    count_events(net, |event| matches!(event, Event::Gone(_)))
}

fn findings(net: &Net, at: usize) -> Vec<Finding> {
    net.hosts[at].machine.health(net.now).findings
}

/// Cuts the link of a member for this time, and then lets it work for as long.
fn flap(net: &mut Net, member: usize, time: Duration) {
    net.lose(move |from, to, _| from == member || to == member);
    net.run(time);
    net.lose_nothing();
    net.run(time);
}

#[test]
#[ignore = "slow"]
fn a_crash_is_found_while_round_trips_exceed_the_probe_interval() {
    for (n, delay) in [(5, 600), (5, 1500), (20, 1000)] {
        let mut net = running(n, 1);
        net.delay = ms(delay);
        net.run(secs(60));
        net.crash(n - 1);
        let is_removed =
            |net: &Net| (0..n - 1).all(|i| net.state(i, n - 1).is_none_or(NodeState::is_gone));
        assert!(net.until(secs(45), is_removed).is_some(), "{n} members, {delay} ms");
        assert_eq!(deaths(&net), n - 1);
    }
}

#[test]
fn the_probe_interval_stays_long_enough_for_a_slow_network() {
    let mut net = running(6, 1);
    net.delay = ms(600);
    net.run(secs(30));
    let failed = |net: &Net| net.hosts.iter().map(|it| it.machine.stats().probes_failed).sum();
    let before: u64 = failed(&net);
    net.run(secs(60));
    assert_eq!(failed(&net), before);
    net.delay = ms(1);
    let is_healthy = |net: &Net| net.hosts.iter().all(|it| it.machine.health(net.now).is_healthy());
    assert!(net.until(secs(10), is_healthy).is_some());
}

#[test]
fn a_member_with_a_slow_link_suspects_no_other_member() {
    let mut net = running(7, 1);
    net.slow = Some((6, ms(1100)));
    net.run(secs(180));
    let is_wrong =
        |event: &Event| matches!(event, Event::Suspected(member) if *member.id() != id(6));
    assert_eq!(count_events(&net, is_wrong), 0);
}

#[test]
fn a_node_finds_its_only_reachable_member_on_a_slow_network() {
    let mut net = running(10, 1);
    net.delay = ms(550);
    net.lose(|from, to, _| from > 1 || to > 1);
    let limit = Config::lan().isolation_timeout;
    assert!(net.until(limit, |net| net.hosts[0].machine.live_members() == 2).is_some());
}

/// The first failed probes degrade both nodes, and their slow answers keep them degraded.
#[test]
fn two_nodes_on_a_slow_network_remove_many_lost_members_together() {
    for seed in 1..=8 {
        let mut net = running(12, seed);
        net.slow = Some((1, ms(550)));
        net.lose(|from, to, _| from > 1 || to > 1);
        let took = net
            .until(secs(75), |net| net.hosts[..2].iter().all(|it| it.machine.live_members() == 2));
        assert!(took.is_some(), "seed {seed}");
    }
}

#[test]
fn a_reported_death_waits_for_the_answers_of_a_slow_network() {
    let mut net = running(6, 1);
    net.delay = ms(1400);
    net.run(secs(60));
    let incarnation = net.hosts[3].machine.own().incarnation;
    let report = packet(&[dead("n3", incarnation, "n1")]);
    net.call(0, |machine, now| machine.handle_packet(&peer(1), &report, now)).unwrap();
    net.run(secs(30));
    assert_eq!(deaths(&net), 0);
}

#[test]
fn the_update_about_a_reaped_member_is_not_sent_later() {
    let mut one = SingleNode::with_members(quiet(), 1);
    one.receive(1, &[dead("n1", 1, "n1")]);
    one.advance(secs(60));
    assert_eq!(one.machine.queued_broadcasts().0, 0);
}

#[test]
fn members_and_member_states_arrive_without_packets() {
    let blocks: [fn(usize, usize) -> bool; 3] = [|_, to| to == 3, |from, _| from == 3, |_, _| true];
    for is_blocked in blocks {
        let mut net = running(8, 1);
        net.lose(move |from, to, kind| kind != Kind::Stream && is_blocked(from, to));
        (0..8).for_each(|i| set(&mut net, i, "key", 10));
        converge(&mut net, secs(30));
        net.add_hosts(1);
        net.call(8, |machine, _| machine.join(peer(0)));
        assert!(net.until(secs(15), |net| net.agree_on(&Vec::from_iter(0..9))).is_some());
        net.run(secs(20));
        assert!(findings(&net, 3).iter().any(|it| matches!(it, Finding::PacketsBlocked(_))));
        assert_eq!(
            (deaths(&net), count_events(&net, |it| matches!(it, Event::Disagreement { .. }))),
            (0, 0)
        );
    }
}

/// No confirmation arrives, so the suspicion takes 24 s among up to ten members, and 31 s among 20.
#[test]
#[ignore = "slow"]
fn without_packets_a_lost_host_is_dead_soon_after_one_suspicion() {
    let cases = [(3, 1, 30), (6, 1, 30), (6, 2, 30), (6, 3, 30), (10, 1, 30), (20, 1, 37)];
    for (members, seed, limit) in cases {
        let mut net = running(members, seed);
        net.lose(|_, _, kind| kind != Kind::Stream);
        net.run(secs(40));
        net.crash(0);
        let is_removed =
            |net: &Net| (1..members).all(|i| net.state(i, 0).is_none_or(NodeState::is_gone));
        let took = net.until(secs(300), is_removed).unwrap();
        assert!(took <= secs(limit), "{members} members, seed {seed}: {took:?}");
        assert_eq!(deaths(&net), members - 1);
    }
}

#[test]
fn a_reported_death_spares_a_member_that_only_streams_reach() {
    let mut net = running(6, 1);
    net.lose(|from, to, kind| kind != Kind::Stream && (from == 3 || to == 3));
    let report = packet(&[dead("n3", 1, "n1")]);
    net.call(0, |machine, now| machine.handle_packet(&peer(1), &report, now)).unwrap();
    net.run(secs(60));
    assert_eq!((deaths(&net), net.agree_on(&Vec::from_iter(0..6))), (0, true));
}

/// After a partition, the other side reports more deaths than this node has streams for.
#[test]
#[ignore = "slow"]
fn many_reported_deaths_spare_the_members_that_only_streams_reach() {
    const N: usize = 30;
    const CRASHED: usize = N - 1;
    for blocked_from in [0, 5] {
        let mut net = running(N, 1);
        net.lose(move |from, to, kind| kind != Kind::Stream && from.max(to) >= blocked_from);
        net.run(Config::lan().isolation_timeout + secs(10));
        net.crash(CRASHED);
        for member in 5..N {
            let incarnation = net.hosts[member].machine.own().incarnation;
            let report = packet(&[dead(&name(member), incarnation, "n1")]);
            net.call(0, |machine, now| machine.handle_packet(&peer(1), &report, now)).unwrap();
        }
        net.run(secs(30));
        let is_wrong = |it: &Event| matches!(it, Event::Gone(gone) if *gone.id() != id(CRASHED));
        assert_eq!(count_events(&net, is_wrong), 0, "packets reach {blocked_from} members");
        assert!(net.state(0, CRASHED).is_none_or(NodeState::is_gone));
    }
}

#[test]
fn an_owner_that_accepts_no_streams_delivers_its_map() {
    let mut net = running(4, 1);
    net.lose(|_, to, kind| kind == Kind::Stream && to == 3);
    set(&mut net, 3, "large", 3000);
    converge(&mut net, secs(30));
}

#[test]
fn without_any_streams_small_changes_arrive_and_health_names_the_member() {
    let mut net = running(2, 1);
    net.lose(|_, _, kind| matches!(kind, Kind::Stream | Kind::Packet(MessageKind::MemberState)));
    set(&mut net, 1, "small", 10);
    net.run(secs(1));
    net.lose(|_, _, kind| kind == Kind::Stream);
    converge(&mut net, secs(30));
    set(&mut net, 1, "large", 3000);
    net.run(secs(30));
    assert_eq!(
        (copy(&net, 0, 1).len(), findings(&net, 0)),
        (1, vec![Finding::StreamsBlocked(id(1))])
    );
}

#[test]
fn a_joiner_does_not_gossip_the_table_of_its_seed() {
    let mut net = running(30, 1);
    net.add_hosts(1);
    net.call(30, |machine, _| machine.join(peer(0)));
    net.until(secs(1), |net| net.hosts[30].machine.live_members() == 31).unwrap();
    assert_eq!(net.hosts[30].machine.queued_broadcasts().0, 1);
}

#[test]
fn a_joiner_forwards_a_gossiped_record_of_its_seed_only_in_a_small_cluster() {
    for (n, queued) in [(30, 2), (70, 1)] {
        let mut net = running(n, 1);
        net.add_hosts(1);
        net.call(n, |machine, _| machine.join(peer(0)));
        net.until(secs(1), |net| net.hosts[n].machine.live_members() == n + 1).unwrap();
        let joiner = &mut net.hosts[n].machine;
        let record = joiner.members.get("n1").unwrap();
        let (node, incarnation) = (record.node.clone(), record.incarnation());
        joiner.forward_seed_record(&Alive::of(&node, incarnation), net.now);
        assert_eq!(joiner.queued_broadcasts().0, queued, "{n} members");
    }
}

#[test]
#[ignore = "slow"]
fn nodes_that_join_together_learn_of_each_other_by_gossip() {
    const N: usize = 50;
    for seed in 0..5 {
        let mut net = Net::separate(N, Config::lan(), seed);
        for joiner in 1..N {
            net.call(joiner, |machine, _| machine.join(peer(0)));
        }
        let is_complete = |net: &Net| net.hosts.iter().all(|host| host.machine.live_members() == N);
        net.until(secs(5), is_complete).unwrap();
        let syncs: u64 = net.hosts.iter().map(|host| host.machine.stats().syncs).sum();
        assert_eq!(syncs, 0, "seed {seed}, after {:?}", net.elapsed());
    }
}

#[test]
fn a_member_with_a_flapping_link_is_not_steady_until_five_minutes_after_its_recovery() {
    let mut net = running(6, 1);
    let marks = |net: &Net| {
        let is_marked = |host: &&net::Host| !host.machine.member("n1").unwrap().is_steady();
        net.hosts.iter().filter(is_marked).count()
    };
    for expected in [0, 0, 6, 6] {
        flap(&mut net, 1, secs(15));
        assert_eq!(marks(&net), expected);
    }
    assert_eq!(net.hosts[0].machine.gauges(net.now).unsteady_members, 1);
    let text = net.hosts[0].machine.explain("n1", net.now).unwrap().to_string();
    assert!(text.contains("It is not steady") && text.contains("happened for 5"), "{text}");
    net.run(secs(270));
    assert_eq!(marks(&net), 6);
    net.run(secs(30));
    assert_eq!((marks(&net), count_events(&net, |it| matches!(it, Event::Updated(_)))), (0, 0));
}

/// The link has the period of two probes, so each node meets it in the same phase again and again.
#[test]
#[ignore = "slow"]
fn a_link_that_changes_each_second_marks_its_member_for_good_and_no_other() {
    const N: usize = 10;
    for phase in (0..1000).step_by(125) {
        let mut net = running(N, phase);
        let marked =
            |net: &Net| Vec::from_iter((0..N).filter(|i| !net.hosts[*i].machine.own().is_steady()));
        (0..3).for_each(|_| flap(&mut net, 1, secs(15)));
        net.run(ms(phase));
        for period in 0..300 {
            flap(&mut net, 1, secs(1));
            assert_eq!(marked(&net), [1], "phase {phase} ms, period {period}");
        }
    }
}

/// Crashes `n1`, and returns its state at `prober` once a probe has failed there.
fn state_after_one_failed_probe(net: &mut Net, prober: usize) -> Option<NodeState> {
    // The prober receives no suspicion of another member.
    net.lose(move |_, to, kind| to == prober && kind == Kind::Packet(MessageKind::Suspect));
    net.crash(1);
    let failed = |net: &Net| net.hosts[prober].machine.stats().probes_failed;
    let before = failed(net);
    net.until(secs(3), |net| failed(net) > before).unwrap();
    net.state(prober, 1)
}

#[test]
fn lost_pings_delay_a_suspicion_only_if_their_member_is_steady() {
    for (outages, expected) in [(0, NodeState::Alive), (3, NodeState::Suspect)] {
        let mut net = running(10, 1);
        (0..outages).for_each(|_| flap(&mut net, 1, secs(15)));
        let prober = (0..10).find(|i| net.hosts[*i].machine.prober.is_successor("n1")).unwrap();
        net.lose(move |from, to, _| (from, to) == (prober, 1));
        net.run(secs(30));
        let state = state_after_one_failed_probe(&mut net, prober);
        assert_eq!(state, Some(expected), "{outages} outages");
    }
}

/// Under constant packet loss, a streak of answered pings doesn't mean that the loss has ended.
#[test]
fn repeated_lost_pings_delay_a_suspicion_for_up_to_a_minute() {
    use NodeState::{Alive, Suspect};

    let cases =
        [(1, 5, Alive), (1, 15, Suspect), (4, 15, Alive), (20, 50, Alive), (20, 65, Suspect)];
    for (lossy, quiet, expected) in cases {
        let mut net = running(10, 1);
        let prober = (0..10).find(|i| net.hosts[*i].machine.prober.is_successor("n1")).unwrap();
        net.lose(move |from, to, _| (from, to) == (prober, 1));
        net.run(secs(lossy));
        net.lose_nothing();
        net.run(secs(quiet));

        let state = state_after_one_failed_probe(&mut net, prober);
        assert_eq!(state, Some(expected), "{lossy} s of loss, {quiet} s ago");
    }
}

#[test]
fn members_that_are_not_steady_find_a_lost_host_as_soon_as_steady_ones() {
    const N: usize = 5;
    for has_packets in [true, false] {
        let [steady, marked] = [0, 3].map(|outages| {
            let mut net = running(N, 1);
            (0..outages * N).for_each(|i| flap(&mut net, i % N, secs(12)));
            net.lose(move |_, _, kind| !has_packets && kind != Kind::Stream);
            net.run(secs(20));
            assert!(net.hosts.iter().all(|host| host.machine.own().is_steady() == (outages == 0)));
            net.crash(0);
            let is_removed =
                |net: &Net| (1..N).all(|i| net.state(i, 0).is_none_or(NodeState::is_gone));
            net.until(secs(300), is_removed).unwrap()
        });
        assert!(marked < steady + secs(10), "packets: {has_packets}, {marked:?}, {steady:?}");
    }
}

/// Three wrong suspicions would mark a member as not steady.
#[test]
#[ignore = "slow"]
fn constant_packet_loss_causes_hardly_any_suspicion_and_hides_no_lost_host() {
    const N: usize = 20;
    for seed in 0..3 {
        let mut net = running(N, seed);
        let mut dice = StdRng::seed_from_u64(seed);
        net.lose(move |_, _, kind| kind == Kind::Stream || dice.random_bool(0.15));
        net.run(secs(300));
        let refutations = count_events(&net, |event| matches!(event, Event::Refuted { .. }));
        assert!(refutations < 3, "seed {seed}: {refutations} refutations");
        net.crash(0);
        let is_suspect = |net: &Net| (1..N).all(|i| net.state(i, 0) != Some(NodeState::Alive));
        assert!(net.until(secs(10), is_suspect).is_some(), "seed {seed}");
    }
}

#[test]
fn a_flapping_link_in_a_cluster_of_three_marks_only_its_member() {
    let mut net = running(3, 1);
    for _ in 0..8 {
        net.lose(|from, to, _| from == 1 || to == 1);
        net.run(secs(12));
        net.lose_nothing();
        net.run(secs(15));
    }
    let is_steady = |i| net.hosts[0].machine.member(&name(i)).unwrap().is_steady();
    assert_eq!([0, 1, 2].map(is_steady), [true, false, true]);
}

/// The new process joins a new seed. It then receives the others by delta sync, which does not
/// compare run ids.
#[test]
fn a_restart_without_packets_replaces_the_map_of_the_earlier_run() {
    let mut net = running(7, 1);
    set(&mut net, 2, "old", 1);
    converge(&mut net, secs(5));
    net.lose(|_, _, kind| kind != Kind::Stream);
    net.restart(0);
    net.restart(2);
    set(&mut net, 2, "new", 1);
    net.call(2, |machine, _| machine.join(peer(0)));
    let has_new = |net: &Net| (0..7).all(|i| copy(net, i, 2).get("new").is_some());
    assert!(net.until(secs(30), has_new).is_some());
}

#[test]
fn the_last_survivor_admits_the_replacements_of_its_members() {
    for n in [4, 12] {
        let mut net = running(n, 1);
        net.lose(move |from, to, _| (1..n).contains(&from) || (1..n).contains(&to));
        net.run(secs(5));
        net.add_hosts(n - 1);
        for i in 1..n {
            net.crash(i);
            net.restart_as(n - 1 + i, id(i));
            net.call(n - 1 + i, |machine, _| machine.join(peer(0)));
        }
        let has_moved = |net: &Net, i| {
            let member = net.hosts[0].machine.member(&name(i));
            member.is_some_and(|it| it.addr() == addr(n - 1 + i) && it.state == NodeState::Alive)
        };
        assert!(
            net.until(secs(15), |net| (1..n).all(|i| has_moved(net, i))).is_some(),
            "{n} members"
        );
    }
}

#[test]
fn two_members_at_one_address_die_once_and_are_reported() {
    let mut one = SingleNode::with_members(quiet(), 1);
    one.receive(1, &[Message::Alive(alive("n2", 1, 1))]);
    for _ in 0..600 {
        one.advance(ms(100));
        // The other member answers each ping, and the pinged one refutes its death.
        for ping in one.sent_first(MessageKind::Ping) {
            one.receive(1, &[nack(ping.sequence())]);
            let incarnation = one.machine.member(ping.to_name()).unwrap().incarnation;
            one.receive(1, &[Message::Alive(alive(ping.to_name(), 1, incarnation + 1))]);
        }
    }
    assert_eq!(one.machine.stats().members_lost, 1);
    let shared = AddressFault::Shared { addr: addr(1), members: [id(1), id(2)] };
    assert!(one.machine.health(one.now).findings.contains(&Finding::Address(shared)));
}

#[test]
fn a_former_process_does_not_share_the_address_of_its_successor() {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.machine.proven_dead(&Dead { incarnation: 1, node: "n1", from: "n0" }, None, one.now);
    one.receive(1, &[Message::Alive(alive("successor", 1, 1))]);
    one.advance(secs(1));
    one.machine.proven_dead(&Dead { incarnation: 1, node: "successor", from: "n0" }, None, one.now);
    assert_eq!(one.machine.member("successor").unwrap().state, NodeState::Dead);

    one.advance(secs(1));
    one.receive(1, &[Message::Alive(alive("successor", 1, 2))]);
    assert!(!one.machine.shares_address(&Peer { addr: addr(1), name: None }));
}

#[test]
fn a_node_does_not_keep_declaring_the_death_of_a_member_with_its_own_address() {
    let mut one = SingleNode::with_members(quiet(), 1);
    one.receive(1, &[Message::Alive(alive("n2", 0, 1))]);
    for _ in 0..300 {
        one.advance(ms(100));
        for ping in one.sent_first(MessageKind::Ping) {
            if ping.to_name() == "n1" {
                one.receive(1, &[ack(ping.sequence())]);
                continue;
            }
            one.receive(0, &[nack(ping.sequence())]);
            let incarnation = one.machine.member("n2").unwrap().incarnation;
            one.receive(1, &[Message::Alive(alive("n2", 0, incarnation + 1))]);
        }
    }
    assert_eq!(one.machine.stats().members_lost, 1);
}

#[test]
fn the_leave_message_of_an_earlier_run_removes_no_running_process() {
    let mut net = running(4, 1);
    let leave = Dead { incarnation: 1, node: "n3", from: "n3" };
    let forward = |net: &mut Net, run| {
        let bytes = packet(&[Message::LeaveOfRun(crate::message::LeaveOfRun { leave, run })]);
        net.call(0, |machine, now| machine.handle_packet(&peer(1), &bytes, now)).unwrap();
    };
    forward(&mut net, crate::RunId::new(7));
    net.run(secs(30));
    assert_eq!(deaths(&net), 0);

    let mut net = running(4, 1);
    let run = net.hosts[3].machine.local.run();
    forward(&mut net, run);
    assert_eq!(net.state(0, 3), Some(NodeState::Left));
}

#[test]
fn the_leave_message_of_another_run_starts_a_probe() {
    let mut net = running(40, 1);
    let probes = |net: &Net| net.hosts[0].machine.explain("n20", net.now).unwrap().probes.len();
    assert_eq!(probes(&net), 0);

    let leave = Dead { incarnation: 1, node: "n20", from: "n20" };
    let run = crate::RunId::new(7);
    let bytes = packet(&[Message::LeaveOfRun(crate::message::LeaveOfRun { leave, run })]);
    net.call(0, |machine, now| machine.handle_packet(&peer(1), &bytes, now)).unwrap();
    net.run(secs(2));
    assert_eq!(probes(&net), 1);
}

#[test]
fn the_map_of_another_run_starts_a_probe_that_displaces_no_other() {
    for ring_probes in [true, false] {
        let mut net = Net::complete(40, Config { ring_probes, ..Config::lan() }, false, 1);
        net.run(secs(5));
        let probes = |net: &Net| {
            ["n20", "n30"].map(|it| net.hosts[0].machine.explain(it, net.now).unwrap().probes.len())
        };
        assert_eq!(probes(&net), [0, 0]);

        for member in ["n20", "n30"] {
            assert!(net.call(0, |machine, now| machine.show_other_run(member, now)));
        }
        net.run(secs(2));
        assert_eq!(probes(&net), [usize::from(ring_probes), 0]);
    }
}

#[test]
fn a_process_that_returns_to_a_snapshot_begins_a_new_run() {
    let write = |net: &mut Net, key: &str| {
        let batch = StateBatch::new().set(key, "value");
        net.call(3, |machine, now| machine.update_state(&batch, now)).unwrap();
    };
    let mut net = running(4, 1);
    let nodes: Vec<_> = net.hosts.iter().map(|host| host.machine.own().node).collect();
    for key in ["first", "second", "third"] {
        write(&mut net, key);
    }
    converge(&mut net, secs(5));
    net.restore(3, 1);
    net.call(3, |machine, now| machine.testing_adopt(&nodes, |_| 1, now));
    write(&mut net, "first");
    assert_eq!(net.hosts[3].machine.own().run_id(), nodes[3].run_id());
    converge(&mut net, secs(5));
    assert_ne!(net.hosts[0].machine.member("n3").unwrap().run_id(), nodes[3].run_id());
    assert_eq!((copy(&net, 0, 3).len(), count_events(&net, |it| *it == Event::Restored)), (1, 1));
}

#[test]
fn a_node_is_reached_while_members_ping_it() {
    assert_eq!(running(1, 1).call(0, |machine, now| machine.is_reached(now)), None);
    let mut net = running(4, 1);
    assert_eq!(net.call(0, |machine, now| machine.is_reached(now)), Some(true));
    net.lose(|_, to, _| to == 0);
    net.run(secs(11));
    assert_eq!(net.call(0, |machine, now| machine.is_reached(now)), Some(false));
}

#[test]
fn another_node_at_the_address_of_a_former_seed_is_reported_and_not_joined() {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.receive(1, &[dead("n1", 1, "n1")]);
    one.machine.check_seeds(vec![peer(1)], one.now);
    one.drain();
    let ping = one.sent_first(MessageKind::Ping).pop().unwrap();
    one.receive(1, &[nack(ping.sequence())]);
    let fault = AddressFault::ReplacedSeed { addr: addr(1), former: id(1) };
    assert!(one.events().contains(&Event::AddressFault(fault)));
    assert_eq!(one.machine.poll_stream_request(), None);
}
