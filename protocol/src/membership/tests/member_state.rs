//! Member state in a cluster.

use super::*;
use crate::{MemberState, StateBatch, StateError};

pub(super) fn set(net: &mut Net, i: usize, key: &str, len: usize) {
    let batch = StateBatch::new().set(key, vec![i as u8; len]);
    net.call(i, |machine, now| machine.update_state(&batch, now)).unwrap();
}

fn fill(net: &mut Net, i: usize, keys: usize) {
    let batch = (0..keys).fold(StateBatch::new(), |batch, k| batch.set(format!("k{k}"), [7; 96]));
    net.call(i, |machine, now| machine.update_state(&batch, now)).unwrap();
}

pub(super) fn copy(net: &Net, at: usize, of: usize) -> MemberState {
    net.hosts[at].machine.member_state(&name(of))
}

fn is_current(net: &Net, of: usize) -> bool {
    let own = copy(net, of, of);
    let has_it = |at| copy(net, at, of).version() == own.version() && copy(net, at, of) == own;
    (0..net.hosts.len()).filter(|at| !net.without_extensions.contains(at)).all(has_it)
}

/// Returns how long it takes until all copies are current, in steps of 10 ms.
pub(super) fn converge(net: &mut Net, limit: Duration) -> Duration {
    let began = net.elapsed();
    while !(0..net.hosts.len()).all(|of| is_current(net, of)) {
        assert!(net.elapsed() - began < limit, "the copies still differ after {limit:?}");
        net.run(ms(10));
    }
    net.elapsed() - began
}

/// Returns a quiet cluster in which each member has 20 keys.
fn filled(n: usize, config: Config, seed: u64) -> Net {
    let mut net = Net::complete(n, config, false, seed);
    (0..n).for_each(|i| fill(&mut net, i, 20));
    converge(&mut net, secs(5));
    net.run(secs(3));
    net
}

fn pulls(net: &Net) -> u64 {
    net.hosts.iter().map(|host| host.machine.stats().member_state_pulls).sum()
}

#[test]
fn a_small_change_needs_no_stream_and_a_large_one_is_pulled_once_by_each_member() {
    let clusters = [
        Net::complete(24, Config::lan(), false, 1),
        Net::complete(24, Config::lan(), true, 2),
        Net::zoned(24, 3, Config::lan(), 3),
    ];
    for mut net in clusters {
        net.run(secs(5));
        set(&mut net, 5, "small", 100);
        converge(&mut net, ms(50));
        net.run(secs(3));
        let before = pulls(&net);
        assert!(before <= 2, "only a ping that overtakes the first change causes a pull");
        set(&mut net, 5, "large", 60_000);
        converge(&mut net, ms(200));
        assert_eq!(pulls(&net) - before, 23);
        assert_eq!(net.hosts[5].machine.own().incarnation, 1);
    }
}

#[test]
#[ignore = "slow"]
fn slow_pulls_do_not_load_the_same_member_states_again() {
    const N: usize = 24;
    for delay in [ms(200), ms(450)] {
        let mut net = Net::complete(N, Config::lan(), false, 1);
        net.run(secs(5));
        net.delay = delay;
        (0..N).for_each(|i| set(&mut net, i, "large", 60_000));
        converge(&mut net, secs(60));
        let percent = net.pulled_bytes * 100 / (N * (N - 1) * 60_000);
        assert!(percent <= 150, "{percent} % of the maps' size with {delay:?}");
    }
}

#[test]
fn a_host_lost_after_a_slow_answer_delays_only_large_changes_and_for_twice_that_time() {
    const N: usize = 8;
    const LOST: usize = N - 1;
    let mut net = Net::complete(N, Config::lan(), false, 1);
    net.run(secs(5));
    let (usual, slow) = (net.delay, ms(450));
    net.delay = slow;
    set(&mut net, 0, "large", 60_000);
    converge(&mut net, secs(10));
    net.delay = usual;
    let before = pulls(&net);
    set(&mut net, LOST, "large", 60_000);
    assert!(net.until(secs(1), |net| pulls(net) > before).is_some());
    net.pause(LOST);
    set(&mut net, 1, "small", 100);
    set(&mut net, 2, "large", 60_000);
    let survivors_have =
        |of: usize| move |net: &Net| (0..LOST).all(|at| copy(net, at, of) == copy(net, of, of));
    assert!(net.until(ms(100), survivors_have(1)).is_some());
    let round_trip = 2 * slow;
    assert!(net.until(2 * round_trip, survivors_have(2)).is_some());
}

#[test]
fn an_idle_cluster_adds_five_bytes_to_each_ping_and_nothing_without_state() {
    let idle = |mut net: Net| {
        let pulled = pulls(&net);
        net.log.clear();
        net.run(secs(20));
        assert_eq!(pulls(&net), pulled);
        let sent = net.log.iter().flat_map(|(_, sent)| {
            let is_ping = sent.kinds()[0] == MessageKind::Ping;
            sent.messages().into_iter().filter_map(move |message| match message {
                Message::MemberState(body) => Some((is_ping, body.len())),
                _ => None,
            })
        });
        sent.collect::<std::collections::BTreeSet<_>>()
    };
    assert_eq!(idle(Net::complete(6, quiet(), false, 1)), [].into());
    assert_eq!(idle(filled(6, quiet(), 1)), [(true, 3)].into());
}

#[test]
fn a_joiner_settles_only_with_all_member_states_and_brings_its_own() {
    let mut net = filled(6, Config::lan(), 1);
    // These maps need several answers.
    (0..4).for_each(|i| (0..10).for_each(|k| set(&mut net, i, &format!("large{k}"), 60_000)));
    converge(&mut net, secs(2));
    join_and_settle(&mut net, 1, secs(1));
    net.add_hosts(1);
    fill(&mut net, 7, 20);
    net.call(7, |machine, _| machine.join(peer(0)));
    converge(&mut net, ms(400));
}

#[test]
fn a_joiner_settles_although_members_write_all_the_time() {
    let mut net = filled(6, Config::lan(), 1);
    net.add_hosts(1);
    net.call(6, |machine, _| machine.join(peer(0)));
    let settles = (1..500).any(|step| {
        set(&mut net, step % 6, "busy", step);
        net.run(ms(3));
        net.call(6, |machine, now| machine.check_settled(now))
    });
    assert!(settles && (0..6).all(|of| copy(&net, 6, of).contains_key("k0")));
}

/// Lets new nodes join `n0` at the same time, and waits until all have settled. Each must then have
/// all maps.
fn join_and_settle(net: &mut Net, joiners: usize, limit: Duration) {
    let members = net.hosts.len();
    net.add_hosts(joiners);
    let mut waiting: Vec<_> = (members..net.hosts.len()).collect();
    for joiner in &waiting {
        net.call(*joiner, |machine, _| machine.join(peer(0)));
    }
    let began = net.elapsed();
    while !waiting.is_empty() {
        assert!(net.elapsed() - began < limit, "not settled");
        net.run(ms(5));
        waiting.retain(|joiner| {
            let is_stable = net.call(*joiner, |machine, now| machine.check_settled(now));
            let has_member_states =
                (0..members).all(|of| copy(net, *joiner, of) == copy(net, of, of));
            assert!(has_member_states || !is_stable, "n{joiner} has settled without all maps");
            !is_stable
        });
    }
}

#[test]
fn a_joiner_settles_although_its_streams_to_most_members_fail() {
    for seed in 0..4 {
        let mut net = filled(4, Config::lan(), seed);
        net.lose(|from, to, kind| {
            (from, to) != (4, 0) && kind == Kind::Stream
                || (from, to, kind) == (0, 4, Kind::Packet(MessageKind::MemberState))
        });
        join_and_settle(&mut net, 1, secs(2));
    }
}

/// Acks, gossip and other joiners confirm the view too, but do not show that maps are missing.
#[test]
fn joiners_settle_only_with_all_member_states_although_packets_are_lost() {
    for (members, joiners) in [(1, 1), (2, 1), (6, 1), (1, 4), (3, 8)] {
        for seed in 0..8 {
            let mut net = filled(members, Config::lan(), seed);
            let mut losses = seed * 12;
            net.lose(move |from, _, kind| {
                let with_digests = [MessageKind::MemberState, MessageKind::View].map(Kind::Packet);
                let is_lost = from < members && with_digests.contains(&kind) && losses > 0;
                losses -= u64::from(is_lost);
                is_lost
            });
            join_and_settle(&mut net, joiners, secs(5));
        }
    }
}

#[test]
fn joiners_settle_only_with_all_member_states_in_a_mesh_in_zones_and_with_wan_settings() {
    for seed in 0..3 {
        let clusters = [
            Net::complete(12, Config::lan(), true, seed),
            Net::zoned(12, 3, Config::lan(), seed),
            Net::complete(12, Config::wan(), false, seed),
        ];
        for mut net in clusters {
            (0..12).for_each(|i| fill(&mut net, i, 20));
            converge(&mut net, secs(10));
            net.run(secs(3));
            net.lose(|_, to, kind| to >= 12 && kind == Kind::Packet(MessageKind::MemberState));
            join_and_settle(&mut net, 4, secs(5));
        }
    }
}

#[test]
fn a_joiner_settles_although_no_packet_of_its_seed_arrives() {
    let mut net = filled(6, Config::lan(), 1);
    net.lose(|from, to, kind| (from, to) == (0, 6) && kind != Kind::Stream);
    join_and_settle(&mut net, 1, secs(5));
    // A later change of the view does not repeat the wait for the seed.
    net.call(3, |machine, now| machine.update_meta("new".into(), now)).unwrap();
    net.run(ms(200));
    let settles = (0..40).any(|_| {
        net.run(ms(5));
        net.call(6, |machine, now| machine.check_settled(now))
    });
    assert!(settles);
}

#[test]
#[ignore = "slow"]
fn a_joiner_on_a_slow_link_does_not_settle_between_the_parts_of_a_large_state() {
    let mut net = filled(8, Config::lan(), 1);
    (0..8).for_each(|i| (0..17).for_each(|k| set(&mut net, i, &format!("large{k}"), 61_000)));
    converge(&mut net, secs(5));
    net.delay = ms(200);
    join_and_settle(&mut net, 1, secs(20));
}

#[test]
fn a_joiner_among_old_nodes_settles_only_with_the_member_states_of_the_new_ones() {
    let mut net = Net::complete(12, Config::lan(), false, 1);
    fill(&mut net, 11, 20);
    // These nodes keep extensions, but neither show nor accept member state.
    for i in 0..11 {
        net.call(i, |machine, now| {
            let extensions = crate::Extensions::from_bytes(&[1, 1, 3]).unwrap();
            machine.announce_self(
                Node { extensions, ..Node::clone(&machine.own().node) },
                None,
                now,
            );
        });
    }
    net.lose(|_, to, kind| to < 11 && kind == Kind::Packet(MessageKind::MemberState));
    net.run(secs(5));
    join_and_settle(&mut net, 1, secs(1));
}

#[test]
fn large_changes_of_all_members_at_once_need_few_pulls() {
    let mut net = Net::complete(30, Config::lan(), false, 1);
    (0..30).for_each(|i| fill(&mut net, i, 20));
    converge(&mut net, ms(300));
    assert!(pulls(&net) < 30 * 12, "{}", pulls(&net));
}

#[test]
fn the_member_states_agree_two_seconds_after_the_views_whatever_the_length_of_a_partition() {
    for (length, side) in [(1, 4), (3, 1), (3, 4), (8, 4), (20, 4), (60, 4), (60, 1), (400, 4)] {
        let mut net = filled(8, Config::lan(), length);
        net.lose(move |from, to, _| (from < side) != (to < side));
        for i in 0..8 {
            let batch = StateBatch::new().delete("k5").set("new", "value");
            net.call(i, |machine, now| machine.update_state(&batch, now)).unwrap();
        }
        net.run(secs(length));
        net.lose_nothing();
        net.until(secs(120), |net| net.agree_on(&[0, 1, 2, 3, 4, 5, 6, 7])).unwrap();
        converge(&mut net, secs(2));
    }
}

#[test]
fn a_map_goes_with_its_member_and_a_restart_replaces_it() {
    let mut net = filled(5, Config::lan(), 1);
    net.restart(1);
    set(&mut net, 1, "second run", 1);
    net.call(1, |machine, _| machine.join(peer(0)));
    converge(&mut net, secs(1));
    assert_eq!(copy(&net, 4, 1).len(), 1);

    net.call(2, |machine, now| machine.leave(now));
    net.crash(3);
    net.until(secs(30), |net| net.state(0, 3) == Some(NodeState::Dead)).unwrap();
    assert_eq!([2, 3].map(|of| copy(&net, 0, of).version()), [0, 0]);
    set(&mut net, 2, "after the leave", 1);
    net.call(2, |machine, _| machine.join(peer(0)));
    net.run(secs(1));
    assert_eq!(copy(&net, 4, 2).len(), 21);
}

#[test]
fn digests_alone_spread_changes_without_gossip_or_with_lost_pushes() {
    let mut silent = Config::lan();
    silent.gossip_nodes = 0;
    for config in [Config::lan(), silent] {
        let mut net = Net::complete(8, config, false, 1);
        net.lose(|_, _, kind| kind == Kind::Packet(MessageKind::MemberState));
        set(&mut net, 0, "key", 1);
        converge(&mut net, secs(15));
    }
}

#[test]
fn a_flood_of_changes_keeps_to_its_budget_and_costs_no_probe() {
    let mut net = filled(8, Config::lan(), 1);
    net.log.clear();
    for step in 0..2000 {
        set(&mut net, step % 8, &format!("k{}", step % 7), 200 + step % 100);
        net.run(ms(1));
    }
    let pushes = net
        .log
        .iter()
        .filter(|(from, sent)| *from == 0 && sent.kinds()[0] == MessageKind::MemberState);
    assert!(pushes.map(|(_, sent)| sent.bytes.len()).sum::<usize>() < 2 * 270_000);
    converge(&mut net, secs(1));
    assert!(net.hosts.iter().all(|host| host.machine.stats().probes_unanswered_direct == 0));
}

#[test]
fn old_nodes_get_no_member_state_and_do_not_hold_it_up() {
    let mut net = Net::separate(12, Config::lan(), 1);
    net.without_extensions = (0..12).step_by(2).collect();
    for i in 1..12 {
        if i % 2 == 1 {
            fill(&mut net, i, 20);
        }
        net.call(i, |machine, _| machine.join(peer(0)));
        net.run(secs(2));
    }
    converge(&mut net, secs(20));
    set(&mut net, 1, "key", 1);
    converge(&mut net, ms(100));
    let is_for_old = |sent: &Sent| net.without_extensions.iter().any(|i| sent.to.addr == addr(*i));
    let mut for_old = net.log.iter().filter(|(_, sent)| is_for_old(sent));
    assert!(for_old.all(|(_, sent)| !sent.kinds().contains(&MessageKind::MemberState)));
}

#[test]
fn the_total_limit_rejects_growth_and_bounds_concurrent_writers() {
    let mut config = Config::lan();
    config.max_member_state_bytes = 10_000;
    let mut net = Net::complete(6, config, false, 1);
    (0..6).for_each(|i| set(&mut net, i, "k", 5991));
    net.run(secs(30));
    let reader = &net.hosts[0];
    assert_eq!(reader.machine.gauges(net.now).member_state_bytes, 18_000);
    assert!(reader.machine.stats().drops(DropReason::MemberStateLimit) > 0);
    assert!(reader.events.iter().any(|(_, event)| matches!(event, Event::MemberStateRejected(_))));
    let before = pulls(&net);
    net.run(secs(60));
    assert!(pulls(&net) - before <= 6 * 12, "the pulls back off");

    let batch = StateBatch::new().set("l", "");
    let grown = net.call(0, |machine, now| machine.update_state(&batch, now));
    assert_eq!(grown, Err(StateError::TotalTooLarge { size: 18_009, limit: 10_000 }));
    (0..6).for_each(|i| set(&mut net, i, "k", 1000));
    converge(&mut net, secs(10));
}

#[test]
fn a_node_in_the_format_of_go_has_no_state() {
    let mut config = Config::lan();
    config.wire_format = crate::WireFormat::Hashicorp;
    let mut one = SingleNode::new(config);
    let batch = StateBatch::new().set("k", "v");
    assert_eq!(one.machine.update_state(&batch, one.now), Err(StateError::WireFormat));
}
