//! Outages, partitions and lost hosts with default settings, and the health that a node reports in
//! them.

use super::*;
use crate::membership::StreamQuestion;
use crate::{Finding, Priority, Relation};

/// Lengths of faults in seconds: below the suspicion timeout, near it, and near the time of
/// reaping.
const LENGTHS: [u64; 3] = [4, 15, 30];
const FURTHER_LENGTHS: [u64; 7] = [2, 6, 9, 12, 24, 60, 100];

/// Returns running clusters: plain, with a mesh, and with three zones.
fn clusters(n: usize, seed: u64) -> [Net; 3] {
    let lan = Config::lan;
    [Net::cluster(n, lan(), seed), Net::connected(n, lan(), seed), Net::zoned(n, 3, lan(), seed)]
        .map(warm)
}

fn warm(mut net: Net) -> Net {
    net.run(secs(15));
    net
}

fn has_listed_as_dead(net: &Net, observer: usize, member: usize) -> bool {
    let mut events = net.hosts[observer].events.iter();
    events.any(|(_, event)| matches!(event, Event::Gone(gone) if *gone.id() == id(member)))
}

/// Heals the network after this time, and checks that no member was dead on its own side.
fn assert_heals(mut net: Net, seconds: u64, side: fn(usize) -> bool) {
    net.run(secs(seconds));
    net.lose_nothing();
    net.run(secs(60));
    let all: Vec<usize> = (0..net.hosts.len()).collect();
    for &observer in &all {
        let is_victim = |member: &&usize| {
            side(**member) == side(observer) && has_listed_as_dead(&net, observer, **member)
        };
        assert_eq!(all.iter().find(is_victim), None, "at n{observer}, after {seconds} s");
    }
    assert!(net.agree_on(&all), "after {seconds} s");
}

#[test]
#[ignore = "slow"]
fn an_outage_of_any_length_costs_no_member() {
    assert_outages_heal(&LENGTHS);
}

#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn long_sweeps_of_outages_and_partitions_cost_no_member() {
    assert_outages_heal(&FURTHER_LENGTHS);
    assert_partitions_heal(&FURTHER_LENGTHS, |i| i % 3 == 0);
    assert_partitions_heal(&FURTHER_LENGTHS, |i| i == 1);
}

fn assert_outages_heal(lengths: &[u64]) {
    for &seconds in lengths {
        for mut net in [4, 21].into_iter().flat_map(|n| clusters(n, seconds)) {
            net.lose(|_, _, _| true);
            assert_heals(net, seconds, |_| true);
        }
    }
}

fn assert_partitions_heal(lengths: &[u64], side: fn(usize) -> bool) {
    for &seconds in lengths {
        for mut net in [6, 21].into_iter().flat_map(|n| clusters(n, seconds)) {
            net.lose(move |from, to, _| side(from) != side(to));
            assert_heals(net, seconds, side);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_partition_of_any_length_costs_no_member_of_the_own_side() {
    assert_partitions_heal(&LENGTHS, |i| i % 3 == 0);
}

#[test]
#[ignore = "slow"]
fn a_cut_of_one_node_costs_no_other_member() {
    assert_partitions_heal(&LENGTHS, |i| i == 1);
}

#[test]
#[ignore = "slow"]
fn a_lost_host_is_suspect_everywhere_within_two_seconds() {
    for lost in 0..21 {
        for mut net in clusters(21, lost as u64) {
            net.crash(lost);
            net.run(secs(2));
            assert!((0..21).all(|i| i == lost || net.state(i, lost) == Some(NodeState::Suspect)));
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_pause_of_three_seconds_costs_no_member() {
    for mut net in [2, 3, 5, 21].into_iter().flat_map(|n| clusters(n, 1)) {
        net.pause(1);
        net.run(secs(3));
        net.resume(1);
        assert_heals(net, 0, |_| true);
    }
}

#[test]
#[ignore = "slow"]
fn a_flapping_member_is_rarely_suspect_and_its_loss_is_still_found() {
    for seed in 0..10 {
        let mut net = warm(Net::cluster(21, Config::lan(), seed));
        for _ in 0..20 {
            net.pause(1);
            net.run(ms(1700));
            net.resume(1);
            net.run(ms(2450));
        }
        let is_suspicion = |event: &Event| matches!(event, Event::Suspected(_));
        let suspicions = net.hosts[0].events.iter().filter(|(_, it)| is_suspicion(it)).count();
        assert!((1..=8).contains(&suspicions), "seed {seed}: {suspicions} of 20 pauses");
        net.crash(1);
        net.run(ms(3500));
        assert!((2..21).all(|i| net.state(i, 1) == Some(NodeState::Suspect)), "seed {seed}");
    }
}

#[test]
fn tiny_clusters_declare_a_lost_host_dead_no_later_than_the_papers() {
    for (n, seed) in (0..20).flat_map(|seed| [(2, seed), (3, seed)]) {
        let [ours, published] = [Config::lan(), as_published(Config::lan())].map(|config| {
            let mut net = warm(Net::cluster(n, config, seed));
            net.crash(n - 1);
            let others: Vec<usize> = (0..n - 1).collect();
            net.until(secs(60), |net| others.iter().all(|i| has_listed_as_dead(net, *i, n - 1)))
                .unwrap()
        });
        // With three members, the phase of the next probe decides a single run.
        assert!(
            ours <= if n == 2 { published } else { ms(5600) },
            "{n} members: {ours:?}, {published:?}"
        );
    }
}

#[test]
fn the_last_survivor_waits_for_the_isolation_timeout_and_is_not_healthy() {
    for timeout in [30, 120] {
        let config = Config { isolation_timeout: secs(timeout), ..Config::lan() };
        let mut net = warm(Net::cluster(5, config, 1));
        assert!(net.hosts[0].machine.health(net.now).is_healthy());
        (1..5).for_each(|i| net.crash(i));
        net.run(secs(timeout - 2));
        assert!((1..5).all(|i| net.state(0, i) == Some(NodeState::Alive)));
        let findings = net.hosts[0].machine.health(net.now).findings;
        assert!(findings.iter().any(|it| matches!(it, Finding::Isolated { .. })), "{findings:?}");
        net.run(secs(62));
        let health = net.hosts[0].machine.health(net.now);
        assert!(health.findings.contains(&Finding::LostAllMembers { failed: 4 }), "{health}");
    }
}

#[test]
fn a_node_without_members_is_healthy_only_if_they_have_left() {
    for (from, is_healthy) in [("n1", true), ("n2", false)] {
        let mut one = SingleNode::with_members(Config::lan(), 1);
        one.receive(1, &[Message::ProvenDead(Dead { incarnation: 1, node: "n1", from })]);
        one.advance(secs(100));
        let health = one.machine.health(one.now);
        assert_eq!((health.score, health.is_healthy()), (0, is_healthy));
        assert_eq!(health.to_string().contains("healthy"), is_healthy, "{health}");
    }
}

#[test]
fn a_node_that_is_declared_dead_again_and_again_is_not_healthy() {
    let mut net = warm(Net::cluster(5, Config::lan(), 1));
    for _ in 0..3 {
        net.lose(|_, to, _| to == 0);
        net.run(secs(20));
        net.lose_nothing();
        net.run(secs(20));
    }
    let health = net.hosts[0].machine.health(net.now);
    assert_eq!((health.score, health.is_healthy()), (0, false), "{health}");
    net.run(secs(300));
    assert!(net.hosts[0].machine.health(net.now).is_healthy());
}

#[test]
fn broadcasts_reach_a_zone_whose_members_are_all_suspect() {
    let mut net = warm(Net::zoned(9, 3, Config::wan(), 1));
    net.lose(|from, to, _| (from % 3 == 2) != (to % 3 == 2));
    let is_suspect =
        |net: &Net| [2, 5, 8].iter().all(|i| net.state(0, *i) == Some(NodeState::Suspect));
    net.until(secs(20), is_suspect).unwrap();
    net.lose_nothing();
    net.call(0, |machine, now| machine.broadcast(b"x", Relation::Unique, Priority::Normal, now))
        .unwrap();
    net.run(ms(100));
    for host in &net.hosts[1..] {
        assert!(host.events.iter().any(|(_, event)| matches!(event, Event::UserMessage { .. })));
    }
    // The members that raised the suspicions send them again in each probe interval.
    net.run(secs(3));
    assert!(net.agree_on(&Vec::from_iter(0..9)));
}

/// A node can be its own seed.
#[test]
fn a_stream_ends_an_isolation_only_if_it_comes_from_another_node() {
    let mut one = SingleNode::with_members(quiet(), 5);
    one.healthy = true;
    one.advance(secs(3));
    one.healthy = false;
    one.advance(secs(3));
    assert!(one.machine.is_isolated(one.now));

    for (from, stays_isolated) in [(0, true), (1, false)] {
        let ping = StreamQuestion::Ping { sequence: 1, node: None, source: Some(id(from)) };
        one.machine.answer_stream(&peer(from), Dialect::Native, ping, one.now);
        assert_eq!(one.machine.is_isolated(one.now), stays_isolated, "from n{from}");
    }
}
