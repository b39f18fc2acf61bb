//! Eager rounds: new updates are sent and forwarded at once, within a budget.

use super::*;
use crate::membership::{Priority, Relation};
use crate::wire::WireFormat;

const SPACING: Duration = Duration::from_millis(10);

fn gossip(sent: Vec<Sent>) -> Vec<Sent> {
    let probes = [MessageKind::Ping, MessageKind::Ack];
    sent.into_iter().filter(|sent| !probes.contains(&sent.kinds()[0])).collect()
}

/// Returns a node with that many members, all of which answer its probes.
fn with_members(others: usize) -> SingleNode {
    let mut one = SingleNode::with_members(quiet(), others);
    one.healthy = true;
    one
}

#[test]
fn updates_are_forwarded_at_once_to_the_fan_out() {
    let mut one = with_members(50);
    one.advance(secs(2));
    one.sent();
    let at = one.elapsed();
    one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
    one.advance(Duration::ZERO);
    let sent = gossip(one.sent());
    assert_eq!(sent.len(), quiet().gossip_nodes);
    assert!(sent.iter().all(|sent| sent.at == at && sent.kinds() == [MessageKind::Alive]));
}

#[test]
fn updates_within_the_spacing_share_a_packet() {
    let mut one = with_members(50);
    one.advance(secs(2));
    one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
    one.advance(ms(1));
    one.sent();
    for i in 3..8 {
        one.receive(1, &[Message::Alive(alive(&name(i), i, 2))]);
        one.advance(ms(1));
    }
    assert_eq!(gossip(one.sent()), []);
    one.advance(SPACING - ms(6));
    let sent = gossip(one.sent());
    assert_eq!(sent.len(), quiet().gossip_nodes);
    assert!(sent.iter().all(|sent| sent.kinds() == [MessageKind::Alive; 6]));
}

#[test]
fn rounds_and_ticks_together_keep_to_the_retransmit_limit() {
    for (others, limit) in [(3, 4), (50, 8), (200, 12)] {
        let mut one = with_members(others);
        one.advance(secs(2));
        one.sent();
        let began = one.elapsed();
        one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
        one.advance(secs(5));
        let alive = MessageKind::Alive;
        let sent: Vec<_> =
            one.sent().into_iter().filter(|sent| sent.kinds().contains(&alive)).collect();
        let counted = gossip(sent);
        assert!(counted.len() as u32 <= limit, "{} of {limit}", counted.len());
        let eager = counted.iter().filter(|sent| sent.at - began < ms(90)).count() as u32;
        // One transmission may have gone with a ping.
        assert!(eager >= limit - limit / 4 - 1, "{eager} of {limit} at once");
        assert!(one.machine.gossip.updates().is_empty());
    }
}

#[test]
fn known_updates_are_not_forwarded() {
    let mut one = with_members(50);
    one.advance(secs(2));
    one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
    one.advance(secs(5));
    one.sent();
    for _ in 0..100 {
        one.receive(3, &[Message::Alive(alive("n2", 2, 2)), Message::Alive(alive("n3", 3, 1))]);
        one.advance(ms(10));
    }
    assert_eq!(gossip(one.sent()), []);
}

#[test]
fn without_a_spacing_only_ticks_carry_updates() {
    let mut config = quiet();
    config.eager_gossip_spacing = Duration::ZERO;
    let mut one = SingleNode::with_members(config, 50);
    one.healthy = true;
    one.advance(secs(2));
    one.sent();
    one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
    let tick = quiet().gossip_interval;
    one.advance(tick * 2);
    let times: std::collections::BTreeSet<_> =
        gossip(one.sent()).iter().map(|sent| sent.at).collect();
    assert!((1..=2).contains(&times.len()), "{times:?}");
}

/// A member produces updates continuously. On top of the gossip ticks, eager rounds send no more
/// than their budget.
#[test]
fn a_burst_of_updates_costs_no_more_than_the_bound() {
    let bytes_of = |config: Config, seconds: u32| {
        let mut one = SingleNode::with_members(config, 100);
        one.healthy = true;
        one.advance(secs(2));
        one.sent();
        for step in 0..seconds * 500 {
            let who = 2 + step as usize % 99;
            let incarnation = 2 + step / 99;
            one.receive(1, &[Message::Alive(alive(&name(who), who, incarnation))]);
            one.advance(ms(2));
        }
        let sent = gossip(one.sent());
        sent.iter().map(|sent| sent.bytes.len() + 28).sum::<usize>() as f64
    };
    let mut ticks = quiet();
    ticks.eager_gossip_spacing = Duration::ZERO;
    let full_tick = (ticks.gossip_nodes * (ticks.max_packet_bytes + 28)) as f64;
    for seconds in [1, 4] {
        let eager = bytes_of(quiet(), seconds) - bytes_of(ticks.clone(), seconds);
        let bound = full_tick * (f64::from(seconds) + 2.0) + 1428.0;
        // A second has five ticks, and eager rounds get a fifth of the bytes of a tick.
        assert!(eager <= bound, "{seconds} s: {eager} of {bound} bytes");
    }
}

#[test]
fn user_broadcasts_go_out_at_once_too() {
    let mut one = with_members(50);
    one.advance(secs(2));
    one.sent();
    let now = one.now;
    one.machine.broadcast(b"fresh", Relation::Unique, Priority::Normal, now).unwrap();
    one.advance(Duration::ZERO);
    let sent = gossip(one.sent());
    assert_eq!(sent.len(), quiet().gossip_nodes + 2);
    assert!(sent.iter().all(|sent| sent.kinds() == [MessageKind::Broadcast]));
}

/// In Go's format, members do not forward broadcasts. The original sender has to send them to every
/// member itself.
#[test]
fn a_broadcast_for_every_member_skips_none() {
    let mut config = quiet();
    config.wire_format = WireFormat::Hashicorp;
    for seed in 0..20 {
        let mut one = SingleNode::seeded(config.clone(), (), seed);
        one.add_members(1..=40);
        let mut reached = std::collections::BTreeSet::new();
        let now = one.now;
        one.machine.broadcast(b"first", Relation::Unique, Priority::Normal, now).unwrap();
        for later in 0..200 {
            one.machine.handle_timeout(one.now);
            let mut packet = Vec::new();
            while let Some(sent) = one.machine.poll_transmit(&mut packet, &mut |_| ROOM) {
                if packet.windows(5).any(|bytes| bytes == b"first") {
                    reached.insert(sent.to.addr);
                }
            }
            if later % 7 == 0 {
                let (text, now) = (format!("later {later}"), one.now);
                let text = text.as_bytes();
                one.machine.broadcast(text, Relation::Unique, Priority::Normal, now).unwrap();
            }
            one.now += ms(10);
        }
        assert_eq!(reached.len(), 40, "seed {seed}");
    }
}

#[test]
fn a_lone_node_sends_nothing() {
    let mut one = SingleNode::new(quiet());
    one.machine.update_meta(Bytes::from_static(b"new"), one.now).unwrap();
    one.advance(secs(10));
    assert_eq!(one.sent(), []);
}

#[test]
fn suspicions_wait_for_the_tick_and_refutations_do_not() {
    let mut one = with_members(50);
    one.advance(secs(2));
    one.sent();
    one.receive(1, &[suspect("n2", 1, "n3")]);
    let tick = one.machine.config.gossip_interval;
    one.advance(Duration::ZERO);
    // Some nodes send the suspicion to its member at once, so that it can refute.
    assert!(gossip(one.sent()).iter().all(|sent| sent.to_name() == "n2"));
    let mut suspicions = 0;
    let began = one.now;
    while suspicions == 0 {
        one.advance(ms(1));
        suspicions = gossip(one.sent()).len();
        assert!(one.now - began <= tick, "the tick passes it on");
    }
    assert_eq!(suspicions, quiet().gossip_nodes);

    let mut one = with_members(50);
    one.advance(secs(2));
    one.receive(1, &[suspect("n2", 1, "n3")]);
    one.advance(Duration::ZERO);
    one.sent();
    one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
    one.advance(SPACING);
    let sent = gossip(one.sent());
    assert!(!sent.is_empty() && sent.iter().all(|sent| sent.kinds()[0] == MessageKind::Alive));
}

#[test]
fn updates_from_own_timers_wait_for_the_tick() {
    let mut one = with_members(50);
    one.advance(secs(2));
    one.receive(1, &[suspect("n2", 1, "n3")]);
    let (mut deaths, began) = (Vec::new(), one.now);
    while one.state(2) == Some(NodeState::Suspect) {
        one.advance(ms(1));
        assert!(one.now - began < secs(60), "it expires");
    }
    let died = one.now;
    one.sent();
    one.advance(Duration::ZERO);
    assert_eq!(gossip(one.sent()), []);
    // After the tick, eager rounds follow.
    for _ in 0..250 {
        one.advance(ms(1));
        deaths.extend(gossip(one.sent()));
    }
    assert!(deaths.iter().all(|sent| sent.kinds() == [MessageKind::Dead]));
    let first = deaths[0].at - (died - one.began);
    assert!(first <= one.machine.config.gossip_interval, "{first:?}");
    assert!(deaths[quiet().gossip_nodes].at - deaths[0].at <= SPACING, "the next round follows");
}

#[test]
fn suspect_members_get_updates_but_cause_no_further_rounds() {
    let mut one = with_members(2);
    one.healthy = false;
    one.advance(secs(2));
    for i in [1, 2] {
        one.receive(1, &[suspect(&name(i), 1, "n9")]);
    }
    assert_eq!((one.state(1), one.state(2)), (Some(NodeState::Suspect), Some(NodeState::Suspect)));
    one.sent();
    one.receive(1, &[Message::Alive(alive("n3", 3, 1))]);
    one.machine.testing_dead(&Dead { incarnation: 1, node: "n3", from: "n1" }, one.now);
    one.advance(ms(150));
    let reached: Vec<_> = gossip(one.sent()).iter().map(|sent| sent.to_name().to_owned()).collect();
    assert!(
        reached.contains(&"n1".to_owned()) && reached.contains(&"n2".to_owned()),
        "{reached:?}"
    );
    assert!(reached.len() <= 8, "two rounds, and perhaps a tick: {reached:?}");
}
