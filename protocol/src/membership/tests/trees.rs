//! Broadcasts along trees, whole and in fragments.

use std::sync::atomic::Ordering::Relaxed;

use super::catch_up::{Inbox, node, pull_by, with_members};
use super::*;
use crate::message::{Broadcast, BroadcastKind, Fragment};
use crate::{Capability, Extensions, Priority, Relation, RunId};

/// The numbers of members and zones, and whether they use a mesh.
const SHAPES: [(usize, usize, bool); 7] = [
    (3, 0, false),
    (4, 0, false),
    (12, 0, true),
    (40, 0, false),
    (40, 0, true),
    (30, 3, false),
    (40, 5, true),
];

fn settled((size, zones, has_mesh): (usize, usize, bool)) -> Net {
    let config = Config { compression: false, ..Config::lan() };
    let mut net = Net::zoned_with_mesh(size, zones, has_mesh, config);
    for host in &mut net.hosts {
        host.machine.set_outer_layers(ROOM.head + ROOM.tail, false);
    }
    net.run(secs(10));
    net
}

/// Returns a payload without repetitions, so that misplaced fragments would show.
fn payload(len: usize) -> Vec<u8> {
    (0..len as u32).flat_map(u32::to_le_bytes).take(len).collect()
}

/// Broadcasts, and runs until packets have reached everyone but no pull has begun.
fn send(net: &mut Net, origin: usize, len: usize) {
    net.log.clear();
    net.hosts.iter_mut().for_each(|host| host.events.clear());
    let sent = net.call(origin, |machine, now| {
        machine.broadcast(&payload(len), Relation::Unique, Priority::Normal, now)
    });
    sent.unwrap();
    net.run(ms(300));
}

fn receivers(net: &Net, len: usize) -> usize {
    let expected = payload(len);
    let events = net.hosts.iter().flat_map(|host| &host.events);
    events
        .filter(|(_, it)| matches!(it, Event::UserMessage { payload, .. } if *payload == expected))
        .count()
}

/// Returns the sender and receiver of each copy of a whole broadcast.
fn copies(net: &Net) -> Vec<(usize, usize)> {
    let logged = net.log.iter().filter(|(_, sent)| sent.kinds().contains(&MessageKind::Broadcast));
    logged.map(|(from, sent)| (*from, sent.to_name()[1..].parse().unwrap())).collect()
}

fn pulls(net: &Net) -> u64 {
    net.hosts.iter().map(|host| host.machine.stats().broadcast_pulls).sum()
}

#[test]
fn each_member_and_each_other_zone_gets_two_copies_from_partners() {
    for shape @ (size, zones, has_mesh) in SHAPES {
        let mut net = settled(shape);
        for origin in 0..size.min(10) {
            send(&mut net, origin, 100);
            assert_eq!(receivers(&net, 100), size - 1, "{shape:?}");

            let copies = copies(&net);
            let copies_to = |member| copies.iter().filter(|(_, to)| *to == member).count();
            assert!((0..size).all(|member| copies_to(member) <= 2), "{shape:?}: {copies:?}");
            let far = copies.iter().filter(|(from, to)| from % zones.max(1) != to % zones.max(1));
            assert_eq!(far.count(), 2 * zones.saturating_sub(1), "{shape:?}");
            for (from, to) in copies.into_iter().filter(|_| has_mesh && size > 16) {
                let has =
                    |at: usize, of| net.hosts[at].machine.partners().unwrap().contains(&addr(of));
                assert!(has(from, to) || has(to, from), "{shape:?}: {from} to {to}");
            }
        }
    }
}

#[test]
fn no_single_member_cuts_another_off() {
    for shape @ (size, ..) in SHAPES {
        let mut net = settled(shape);
        for silent in 1..size {
            net.lose(move |from, _, kind| {
                from == silent && kind == Kind::Packet(MessageKind::Broadcast)
            });
            send(&mut net, 0, 100);
            assert_eq!(receivers(&net, 100), size - 1, "{shape:?} without {silent}");
        }
        assert_eq!(pulls(&net), 0, "{shape:?}");
    }
}

#[test]
fn the_trees_follow_joins_and_leaves() {
    let mut net = settled((12, 0, false));
    send(&mut net, 0, 50);
    net.call(5, |machine, now| machine.leave(now));
    net.add_hosts(1);
    net.call(12, |machine, _| machine.join(peer(0)));
    net.run(ms(500));
    net.crash(5);

    // Members may still disagree, so the broadcast gets a round.
    send(&mut net, 0, 100);
    assert_eq!(receivers(&net, 100), 11);
    assert!(copies(&net).len() > 2 * 11);
    net.run(secs(10));
    send(&mut net, 0, 100);
    assert_eq!(receivers(&net, 100), 11);
    assert!(copies(&net).len() <= 2 * 11);
}

#[test]
fn members_that_doubt_the_trees_still_serve_their_children() {
    let mut net = settled((40, 0, false));
    send(&mut net, 0, 100);
    let tree = copies(&net);
    for host in &mut net.hosts[1..] {
        host.machine.members.changed_at = Some(net.now);
    }

    send(&mut net, 0, 100);
    let all = copies(&net);
    // A member doesn't send a copy back to where its first one came from.
    let is_served = |&(from, to): &(_, _)| all.contains(&(from, to)) || all.contains(&(to, from));
    assert!(tree.iter().all(is_served) && all.len() > 2 * tree.len());
}

#[test]
fn members_with_other_settings_follow_the_origins_tree() {
    let mut net = settled((40, 0, false));
    for member in 1..40 {
        let config = Config { gossip_nodes: 1 + member % 6, compression: false, ..Config::lan() };
        net.call(member, |machine, now| machine.reconfigure(config, now)).unwrap();
    }
    send(&mut net, 0, 100);
    assert!(receivers(&net, 100) == 39 && copies(&net).len() <= 2 * 39);
}

#[test]
fn one_member_without_the_capability_keeps_trees_and_fragments_off() {
    let mut one = with_members(SingleNode::new(Config { delta_sync: true, ..quiet() }));
    one.healthy = true;
    for (incarnation, has_fragments) in [(3, false), (4, true)] {
        let own = Extensions::own(&[], false, "", RunId::new(1), None);
        let own = own.with(Capability::CatchesUp, true);
        let own = own.with(Capability::ForwardsAlongTrees, has_fragments);
        let extensions = own.as_bytes();
        one.receive(6, &[Message::announcement(alive("n6", 6, incarnation), extensions)]);
        one.machine.members.changed_at = None;
        one.machine.testing_mark_confirmed();
        one.machine.broadcast(&[1; 5000], Relation::Unique, Priority::Normal, one.now).unwrap();
        one.advance(ms(100));
        assert_eq!(one.machine.stats().sent(MessageKind::Fragment) > 0, has_fragments);
    }
}

#[test]
fn a_node_that_forwards_nothing_does_not_offer_to_be_a_parent() {
    let without_budget = Config { user_broadcast_bytes_per_second: 0, ..quiet() };
    for config in [without_budget, Config { max_user_broadcasts: 0, ..quiet() }] {
        let mut one = SingleNode::new(config);
        let own = one.machine.own().node;
        assert!(own.supports(Capability::CatchesUp));
        assert!(!own.supports(Capability::ForwardsAlongTrees));

        one.machine.reconfigure(quiet(), one.now).unwrap();
        assert!(one.machine.own().node.supports(Capability::ForwardsAlongTrees));
    }
}

#[test]
fn forwarding_for_heavy_senders_starves_no_member() {
    let mut net = settled((10, 0, false));
    let mut accepted = [0; 10];
    for _ in 0..100 {
        for (member, accepted) in accepted.iter_mut().enumerate() {
            let sent = net.call(member, |machine, now| {
                machine.broadcast(&payload(8000), Relation::Unique, Priority::Normal, now)
            });
            *accepted += u32::from(sent.is_ok());
        }
        net.run(ms(100));
        net.log.clear();
    }
    // An equal share of the budget is about 60 each.
    assert!(accepted.iter().all(|count| *count >= 30), "{accepted:?}");
    let oldest = |host: &net::Host| host.machine.user.oldest().map_or(ms(0), |at| net.now - at);
    assert!(net.hosts.iter().all(|host| oldest(host) < secs(1)));
}

#[test]
fn a_fragment_that_exceeds_our_packets_is_kept_but_not_forwarded() {
    let mut one = node();
    one.receive(1, &[fragment(1, (0, 2), &[1; 1500]), fragment(1, (1, 2), b"b")]);
    assert_eq!(one.event_names(), ["user message"]);
    assert_eq!((one.machine.user.fresh(), one.machine.stats().drops_total()), (1, 0));
}

#[test]
fn up_to_16_kib_arrive_without_a_pull() {
    for shape @ (size, ..) in [(3, 0, false), (20, 0, true), (12, 3, false)] {
        let mut net = settled(shape);
        for len in [1400, 8000, 16 << 10] {
            send(&mut net, 1, len);
            assert_eq!((receivers(&net, len), pulls(&net)), (size - 1, 0), "{shape:?}, {len} B");
        }
        send(&mut net, 1, (16 << 10) + 1);
        assert!(net.log.iter().all(|(_, sent)| !sent.kinds().contains(&MessageKind::Fragment)));
    }
}

#[test]
fn a_node_that_has_just_lost_a_fragment_lets_members_pull() {
    let mut net = settled((4, 0, false));
    let sends_fragments = |net: &mut Net| {
        send(net, 1, 8000);
        net.log.iter().any(|(_, sent)| sent.kinds().contains(&MessageKind::Fragment))
    };
    // Each parent's first packet is lost.
    let mut has_sent = [false; 4];
    net.lose(move |from, to, kind| {
        let is_fragment = to == 1 && kind == Kind::Packet(MessageKind::Fragment);
        is_fragment && !std::mem::replace(&mut has_sent[from], true)
    });
    send(&mut net, 0, 8000);
    net.lose_nothing();
    assert!(sends_fragments(&mut net), "the second copy may still be on its way");
    assert!(!sends_fragments(&mut net));

    net.run(secs(11));
    assert!(sends_fragments(&mut net));
}

#[test]
fn an_origin_whose_fragments_were_lost_lets_members_pull_for_a_minute() {
    let mut net = settled((3, 0, false));
    net.lose(|_, _, kind| kind == Kind::Packet(MessageKind::Fragment));
    send(&mut net, 0, 8000);
    net.lose_nothing();
    for (seconds, has_fragments) in [(5, false), (45, false), (15, true)] {
        net.run(secs(seconds));
        let before = net.hosts[0].machine.stats().sent(MessageKind::Fragment);
        send(&mut net, 0, 8000);
        let sent = net.hosts[0].machine.stats().sent(MessageKind::Fragment) - before;
        assert_eq!((sent > 0, receivers(&net, 8000)), (has_fragments, 2), "after {seconds} s");

        // A late pull of the lost broadcast must not renew the pause.
        let pull = pull_by("n1");
        net.call(0, |machine, now| machine.serve_catch_up(&peer(1), &pull, now)).unwrap();
    }
}

fn fragment(sequence: u64, (index, count): (u8, u8), payload: &[u8]) -> Message<'_> {
    let (origin, kind) = ("n1", BroadcastKind::Unique);
    let part =
        Broadcast { origin, epoch: 1, sequence, hops: 0, priority: 1, payload, kind, fanout: 5 };
    Message::Fragment(Fragment { index, count, part })
}

#[test]
fn fragments_may_be_reordered_and_repeated() {
    let mut one = node();
    for (index, piece) in
        [(2, b"c"), (0, b"a"), (2, b"c"), (1, b"b"), (0, b"a"), (1, b"b"), (2, b"c")]
    {
        one.receive(1, &[fragment(1, (index, 3), piece)]);
    }
    let events = one.events();
    assert!(matches!(&events[..], [Event::UserMessage { payload, .. }] if payload == "abc"));
    assert_eq!((one.machine.user.fresh(), one.machine.stats().drops_total()), (3, 0));
}

#[test]
fn malformed_fragments_are_counted_and_not_forwarded() {
    let mut one = node();
    one.receive(1, &[fragment(1, (0, 2), b"a")]);
    let Message::Fragment(mut unlogged) = fragment(2, (0, 1), b"b") else { unreachable!() };
    unlogged.part.kind = BroadcastKind::Unlogged;
    let malformed = [
        fragment(1, (2, 2), b"b"),
        fragment(1, (1, 3), b"b"),
        fragment(1, (1, 2), b""),
        fragment(1, (1, 2), &[1; 16 << 10]),
        fragment(3, (0, 0), b"b"),
        Message::Fragment(unlogged),
    ];
    one.receive(1, &malformed);
    assert_eq!((one.drops(DropReason::Malformed), one.machine.user.fresh()), (6, 1));
    assert_eq!(one.events(), []);
}

#[test]
fn incomplete_broadcasts_are_limited_in_number_and_age() {
    let mut one = node();
    one.healthy = true;
    for sequence in 1..=129 {
        one.receive(1, &[fragment(sequence, (0, 2), b"a")]);
        one.advance(ms(1));
    }
    let is_completed = |one: &mut SingleNode, sequence| {
        one.receive(1, &[fragment(sequence, (1, 2), b"b")]);
        one.event_names().contains(&"user message".to_owned())
    };
    assert!(is_completed(&mut one, 2) && !is_completed(&mut one, 1));
    one.advance(secs(12));
    assert!(!is_completed(&mut one, 129));
}

#[test]
fn a_broadcast_in_fragments_is_left_to_a_pull_if_the_inbox_is_full() {
    let inbox = Inbox::default();
    let mut one = with_members(SingleNode::with_app(quiet(), inbox.clone()));
    inbox.0.store(1, Relaxed);
    one.receive(1, &[fragment(1, (0, 2), b"a"), fragment(1, (1, 2), b"b")]);
    assert_eq!((one.events(), one.machine.user.fresh()), (vec![], 2));
}
