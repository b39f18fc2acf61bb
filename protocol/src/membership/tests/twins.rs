//! Two running processes with one name. Both are called `n4`, and run on the hosts 4 and 5.

use super::member_state::set;
use super::*;
use crate::membership::{StreamAnswer, StreamQuestion};
use crate::{Extensions, Finding, Priority, Relation, RunId};

fn join(net: &mut Net, host: usize, seed: usize) {
    net.call(host, |machine, _| machine.join(peer(seed)));
    net.run(secs(2));
}

fn hosts(seed: u64) -> Net {
    let mut net = Net::separate(6, Config::lan(), seed);
    net.restart_as(5, id(4));
    set(&mut net, 4, "copy", 1);
    set(&mut net, 5, "copy", 1);
    net
}

fn is_listed_by_all(net: &Net, host: usize) -> bool {
    net.hosts[..4].iter().all(|it| {
        let member = it.machine.member("n4");
        member.is_some_and(|it| it.state == NodeState::Alive && it.addr() == addr(host))
            && it.machine.member_state("n4").get("copy") == Some(&[host as u8])
    })
}

/// Checks that one process keeps the name, and that the other one takes over after its crash.
fn assert_winner(mut net: Net, winner: usize, loser: usize) {
    net.run(secs(30));
    assert!(is_listed_by_all(&net, winner));
    let losses =
        [winner, loser].map(|i| net.event_names(i).iter().filter(|it| *it == "name lost").count());
    assert_eq!(losses, [0, 1]);

    net.log.clear();
    net.run(secs(60));
    let health = net.hosts[loser].machine.health(net.now);
    assert!(
        !health.is_healthy()
            && health.findings.contains(&Finding::NameLost { owner: addr(winner) })
    );
    assert!(net.log.iter().all(|(from, _)| *from != loser));
    assert!(
        is_listed_by_all(&net, winner) && net.hosts[winner].machine.health(net.now).is_healthy()
    );

    net.crash(winner);
    assert!(net.until(secs(40), |net| is_listed_by_all(net, loser)).is_some());
    net.run(secs(10));
    assert!(net.hosts[loser].machine.health(net.now).is_healthy());
}

#[test]
fn a_process_that_wakes_after_its_replacement_gives_up_the_name() {
    for seed in (0..60).step_by(10) {
        let mut net = hosts(seed);
        (1..5).for_each(|host| join(&mut net, host, 0));
        net.pause(4);
        net.run(secs(20));
        join(&mut net, 5, 0);
        net.run(secs(10));
        assert!(is_listed_by_all(&net, 5));
        net.resume(4);
        assert_winner(net, 5, 4);
    }
}

#[test]
fn the_lower_run_id_wins_when_two_clusters_merge() {
    for seed in (0..60).step_by(10) {
        let mut net = hosts(seed);
        for (host, seed) in [(1, 0), (4, 0), (3, 2), (5, 2), (0, 2)] {
            join(&mut net, host, seed);
        }
        let run = |host: usize| net.hosts[host].machine.own().run_id();
        let (winner, loser) = if run(4) < run(5) { (4, 5) } else { (5, 4) };
        assert_winner(net, winner, loser);
    }
}

#[test]
fn the_lower_run_id_keeps_the_name_only_while_a_member_lists_it() {
    for is_listed in [true, false] {
        let mut one = SingleNode::with_members(quiet(), 2);
        // The twin acks every ping too.
        one.healthy = true;
        let highest_run = Extensions::own(&[], false, "", RunId([u8::MAX; 4]), None);
        one.receive(1, &[Message::announcement(alive("n0", 9, 1), highest_run.as_bytes())]);
        for sequence in 0..12 {
            one.advance(secs(1));
            if is_listed {
                one.receive(1, &[ping(sequence, "n1", 1)]);
            }
        }
        assert_eq!(one.machine.local.has_lost_name(), !is_listed);
    }
}

/// The loser takes the name back when its pings fail.
#[test]
fn a_winner_that_has_left_acks_no_stream_ping_of_its_twin() {
    let is_acked = |one: &mut SingleNode, source| {
        let ping = StreamQuestion::Ping { sequence: 1, node: Some(id(0)), source: Some(source) };
        let response = one.machine.answer_stream(&peer(9), Dialect::Native, ping, one.now);
        matches!(response, StreamAnswer::Send(_))
    };
    let mut one = SingleNode::with_members(quiet(), 2);
    assert!(is_acked(&mut one, id(0)));
    one.machine.leave(one.now);
    assert!(!is_acked(&mut one, id(0)));
    assert!(is_acked(&mut one, id(1)));
}

#[test]
fn a_loser_that_leaves_stays_silent_and_out() {
    let mut net = hosts(1);
    for (host, seed) in [(1, 0), (4, 0), (3, 2), (5, 2), (0, 2)] {
        join(&mut net, host, seed);
    }
    net.run(secs(30));
    let (winner, loser) = if is_listed_by_all(&net, 4) { (4, 5) } else { (5, 4) };
    net.log.clear();
    net.call(loser, |machine, now| machine.leave(now));
    net.run(secs(10));
    assert!(is_listed_by_all(&net, winner));
    net.crash(winner);
    net.run(secs(60));
    assert!(net.hosts[loser].machine.has_left() && net.log.iter().all(|(from, _)| *from != loser));
    assert!(net.state(0, 4).is_none_or(NodeState::is_gone));
}

#[test]
fn a_loser_that_returns_gets_the_broadcasts_that_it_has_missed_or_is_told() {
    for (seconds, received, told) in [(30, 1, 0), (400, 0, 1)] {
        let mut net = hosts(1);
        for (host, seed) in [(1, 0), (4, 0), (3, 2), (5, 2), (0, 2)] {
            join(&mut net, host, seed);
        }
        net.run(secs(30));
        let (winner, loser) = if is_listed_by_all(&net, 4) { (4, 5) } else { (5, 4) };
        net.call(0, |machine, now| {
            machine.broadcast(b"x", Relation::Unique, Priority::Normal, now)
        })
        .unwrap();
        net.run(secs(seconds));

        net.crash(winner);
        net.run(secs(90));
        assert!(is_listed_by_all(&net, loser));
        let events = || net.hosts[loser].events.iter().map(|(_, event)| event);
        assert_eq!(events().filter(|it| matches!(it, Event::UserMessage { .. })).count(), received);
        assert_eq!(events().filter(|it| **it == Event::BroadcastsMissed).count(), told);
    }
}

/// Returns the network and the loser, after it has noticed that the winner is gone. The only other
/// running host is 6, which has no members yet.
fn with_lone_loser() -> (Net, usize) {
    let mut net = hosts(1);
    for (host, seed) in [(1, 0), (4, 0), (3, 2), (5, 2), (0, 2)] {
        join(&mut net, host, seed);
    }
    net.run(secs(30));
    let loser = if is_listed_by_all(&net, 4) { 5 } else { 4 };
    (0..6).filter(|host| *host != loser).for_each(|host| net.crash(host));
    net.add_hosts(1);
    net.run(secs(20));
    (net, loser)
}

#[test]
fn a_loser_whose_members_are_gone_returns_through_a_seed() {
    let (mut net, loser) = with_lone_loser();
    net.call(loser, |machine, now| machine.check_seeds(vec![peer(6)], now));
    net.run(secs(1));
    assert_eq!(net.hosts[6].machine.member("n4").map(|member| member.addr()), Some(addr(loser)));
}

#[test]
fn a_loser_that_has_left_does_not_return_through_a_seed() {
    let (mut net, loser) = with_lone_loser();
    net.call(loser, |machine, now| machine.leave(now));
    net.call(loser, |machine, now| machine.check_seeds(vec![peer(6)], now));
    net.run(secs(1));
    assert_eq!(net.state(6, 4), None);
    assert!(net.hosts[loser].machine.has_left());
}
