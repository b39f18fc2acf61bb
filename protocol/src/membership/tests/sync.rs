//! Syncs between members whose tables differ, and the cost of forged digests.

use super::net::{Kind, Net};
use super::*;
use crate::error::ExchangeError;
use crate::membership::{StreamRequestKind, StreamResponse};
use crate::message::View;
use crate::wire::WireFormat;
use crate::wire::sync::{self, Mark, Partitioning, SyncBody, SyncLimits, SyncStep};

fn limits() -> SyncLimits {
    Config::lan().sync_limits()
}

/// Settings in which only digests and syncs correct the tables.
fn syncing() -> Config {
    let mut config = quiet();
    config.delta_sync = true;
    config
}

/// Returns a cluster in which one node has missed an update, a death and a new member.
fn with_one_behind(n: usize, config: Config, seed: u64) -> Net {
    let mut net = Net::cluster(n, config, seed);
    let now = net.now;
    for i in 0..n - 1 {
        net.call(i, |machine, _| {
            machine.testing_alive(&alive("n2", 2, 2), now);
            machine.testing_alive(&alive("n99", 99, 1), now);
            machine.testing_clear();
        });
    }
    net
}

fn views(net: &Net) -> Vec<u64> {
    net.hosts.iter().map(|host| host.machine.testing_view()).collect()
}

fn view<'a>(node: &'a str, digest: u64) -> Message<'a> {
    Message::View(View { digest, node, ask: false })
}

fn sync_step(sent: &Sent) -> Option<SyncStep> {
    sent.messages().iter().find_map(|message| match message {
        Message::Sync(body) => Some(sync::read(body, &limits()).unwrap()),
        _ => None,
    })
}

#[test]
fn a_sync_corrects_a_member_without_gossip_or_whole_states() {
    for seed in 0..5 {
        let mut net = with_one_behind(8, syncing(), seed);
        net.lose(|_, to, kind| to == 7 && matches!(kind, Kind::Packet(MessageKind::Alive)));
        let agreed = |net: &Net| net.hosts[7].machine.member("n99").is_some();
        let took = net.until(secs(4), agreed);
        assert!(took.is_some(), "seed {seed}: {:?}", views(&net));
        let machine = &net.hosts[7].machine;
        // n2 received the update about itself too, and refuted it.
        assert!(machine.member("n2").unwrap().incarnation >= 2);
        assert_eq!(machine.stats().push_pulls, 0);
    }
}

#[test]
fn equal_digests_start_no_sync() {
    let mut net = Net::cluster(8, syncing(), 1);
    net.run(secs(30));
    let syncs: u64 = net.hosts.iter().map(|host| host.machine.stats().syncs).sum();
    let equal: u64 = net.hosts.iter().map(|host| host.machine.stats().views_equal).sum();
    assert_eq!(syncs, 0);
    assert!(equal > 200, "{equal}");
}

#[test]
fn a_sync_uses_a_stream_if_its_packets_are_lost() {
    let mut net = with_one_behind(8, syncing(), 3);
    net.lose(|_, _, kind| {
        matches!(kind, Kind::Packet(MessageKind::View | MessageKind::Alive | MessageKind::Suspect))
    });
    let took = net.until(secs(5), |net| net.hosts[7].machine.member("n99").is_some());
    assert!(took.is_some());
}

#[test]
fn a_sync_turns_a_missed_death_into_a_suspicion() {
    let mut net = Net::cluster(5, syncing(), 4);
    net.crash(4);
    let now = net.now;
    for i in 0..3 {
        net.call(i, |machine, _| {
            machine.proven_dead(&Dead { incarnation: 1, node: "n4", from: "n0" }, None, now);
            machine.testing_clear();
        });
    }
    net.lose(|_, to, kind| to == 3 && matches!(kind, Kind::Packet(MessageKind::Dead)));
    let took = net.until(secs(20), |net| net.state(3, 4) != Some(NodeState::Alive));
    assert!(took.is_some());
    for i in 0..3 {
        assert_eq!(net.state(i, 4), Some(NodeState::Dead));
    }
}

/// Two nodes that have missed the leave confirm each other's view, and no probe goes to the member.
#[test]
fn a_sync_reports_a_member_that_the_others_have_reaped() {
    let mut net = Net::cluster(6, syncing(), 4);
    net.crash(5);
    for i in 0..3 {
        net.call(i, |machine, now| {
            machine.dead(&Dead { incarnation: 1, node: "n5", from: "n5" }, now);
            machine.members.reap(|record| record.state().is_gone(), now);
            machine.testing_clear();
        });
    }
    let is_known = |net: &Net| (0..5).all(|i| net.state(i, 5) != Some(NodeState::Alive));
    assert!(net.until(secs(20), is_known).is_some(), "{:?}", views(&net));
}

#[test]
fn periodic_exchanges_are_rare_with_members_that_show_their_view() {
    let exchanges = |delta_sync: bool| {
        let mut config = Config::lan();
        config.delta_sync = delta_sync;
        let mut net = Net::cluster(6, config, 5);
        net.run(secs(1200));
        net.hosts.iter().map(|host| host.machine.stats().push_pulls).sum::<u64>() as f64
    };
    let ratio = exchanges(false) / exchanges(true);
    assert!((8.0..13.0).contains(&ratio), "{ratio}");
}

#[test]
fn a_member_that_sends_no_digest_gets_whole_states() {
    let mut config = Config::lan();
    config.push_pull_interval = secs(10);
    let mut one = SingleNode::with_members(config, 1);
    // Acks have no digest, like those of Go nodes.
    one.healthy = true;
    one.advance(secs(65));
    let requests = std::iter::from_fn(|| one.machine.poll_stream_request());
    let whole = requests
        .filter(|request| matches!(request.kind, StreamRequestKind::PushPull { join: false }));
    assert!(whole.count() >= 5);
}

#[test]
fn forged_digests_cost_a_bounded_number_of_syncs_and_are_reported() {
    let mut one = SingleNode::with_members(syncing(), 1);
    one.healthy = true;
    let (mut syncs, mut reported, seconds) = (0, 0, 600);
    for second in 0..seconds * 10 {
        one.receive(1, &[view("n1", u64::from(second))]);
        one.advance(ms(100));
        for sent in one.sent() {
            // The member answers that nothing but its digest differs.
            let Some(SyncStep::Digests(digests)) = sync_step(&sent) else { continue };
            syncs += 1;
            let mut body = Vec::new();
            let bucket = vec![Mark { mark: 1, incarnation: 1 }];
            sync::write_listing(digests.partitioning, &[(0, bucket)], &mut body);
            one.receive(1, &[view("n1", 0), Message::Sync(&body)]);
        }
        let reports = one.event_names().into_iter().filter(|event| event == "disagreement with n1");
        reported += reports.count() as u64;
    }
    let most = most_syncs(seconds);
    assert!((5..=most).contains(&syncs), "{syncs} of {most}");
    assert!(reported >= 1);
    assert_eq!(one.machine.stats().disagreements, reported);
}

/// Returns the maximum number of syncs. Normally they start at most every sixteen gossip times of
/// 300 ms. The first ones, and those that follow a large difference, start earlier.
fn most_syncs(seconds: u32) -> u32 {
    8 + 5 + seconds * 1000 / 4800 + 1
}

#[test]
fn a_forged_digest_among_true_ones_starts_no_sync() {
    let mut one = SingleNode::with_members(syncing(), 10);
    one.healthy = true;
    for step in 0..600 {
        one.receive(1, &[view("n1", step)]);
        let own = one.machine.testing_view();
        let honest = 2 + step as usize % 9;
        one.receive(honest, &[view(&name(honest), own)]);
        one.advance(ms(100));
    }
    assert_eq!(one.machine.stats().syncs, 0);
}

#[test]
fn digests_of_non_members_and_from_other_addresses_do_not_count() {
    let mut one = SingleNode::with_members(syncing(), 3);
    one.receive(9, &[view("n1", 1)]);
    one.receive(9, &[view("n9", 1)]);
    one.receive(0, &[view("n0", 1)]);
    let stats = one.machine.stats();
    assert_eq!((stats.views_equal, stats.views_different), (0, 0));
    assert_eq!(stats.views_of_strangers, 3);
}

#[test]
fn malformed_sync_steps_and_those_of_non_members_are_dropped_and_counted() {
    let mut one = SingleNode::with_members(syncing(), 3);
    let partitioning = Partitioning { salt: 5, order: 2 };
    let mut body = Vec::new();
    sync::write_digests(partitioning, &[0; 4], &mut body);
    one.receive(9, &[Message::Sync(&body)]);
    one.receive(1, &[Message::Sync(&body)]);
    assert_eq!(one.drops(DropReason::UnexpectedSync), 2, "steps without a sender are unexpected");
    one.sent();
    one.receive(1, &[view("n1", 1), Message::Sync(&body)]);
    let answers: Vec<_> = one.sent().iter().filter_map(sync_step).collect();
    assert!(matches!(&answers[..], [SyncStep::Listing(listing)] if !listing.buckets.is_empty()));
    let before = one.visible_members();
    // These answers belong to no sync.
    let mut listing = Vec::new();
    sync::write_listing(partitioning, &[], &mut listing);
    one.receive(1, &[view("n1", 1), Message::Sync(&listing)]);
    assert_eq!(one.drops(DropReason::UnexpectedSync), 3);
    one.receive(1, &[view("n1", 1), Message::Sync(&[1, 2, 3])]);
    assert_eq!(one.drops(DropReason::Truncated), 1);
    assert_eq!(one.visible_members(), before);
}

#[test]
fn the_answers_to_sync_steps_are_limited() {
    let mut one = SingleNode::with_members(syncing(), 3);
    let mut body = Vec::new();
    sync::write_digests(Partitioning { salt: 5, order: 2 }, &[0; 4], &mut body);
    for _ in 0..200 {
        one.receive(1, &[view("n1", 1), Message::Sync(&body)]);
    }
    let answers = one.sent().iter().filter(|sent| sync_step(sent).is_some()).count();
    assert_eq!(answers, 64);
    assert_eq!(one.drops(DropReason::TooManySyncs), 136);
    assert!(one.machine.serve_sync(&peer(1), SyncBody::read(&body, &limits()), one.now).is_err());
}

#[test]
fn an_answer_never_exceeds_a_packet() {
    let mut one = SingleNode::with_members(syncing(), 400);
    let mut body = Vec::new();
    sync::write_digests(Partitioning { salt: 5, order: 2 }, &[0; 4], &mut body);
    one.receive(1, &[view("n1", 1), Message::Sync(&body)]);
    let steps: Vec<_> = one.sent().iter().filter_map(sync_step).collect();
    assert_eq!(steps, [SyncStep::Listing(read_listing(&one, &body))]);
    let mut one = SingleNode::with_members(syncing(), 1000);
    one.receive(1, &[view("n1", 1), Message::Sync(&body)]);
    let steps: Vec<_> = one.sent().iter().filter_map(sync_step).collect();
    assert_eq!(steps, [SyncStep::TooLarge { salt: 5 }]);
}

#[cfg(feature = "compression")]
#[test]
fn records_on_a_stream_are_compressed_although_application_data_is_not() {
    use crate::membership::{StreamAnswer, StreamQuestion};
    use crate::wire::{Compression, Dialect};

    let mut body = Vec::new();
    sync::write_records(Partitioning { salt: 5, order: 2 }, &[(0, vec![true; 50])], [], &mut body);
    let len_under = |compression| {
        let mut one = SingleNode::with_members(syncing(), 400);
        let question = StreamQuestion::Sync(SyncBody::read(&body, &limits()));
        let answer = one.machine.answer_stream(&peer(1), Dialect::Native, question, one.now);
        let StreamAnswer::Send(message) = answer else { panic!("no response") };

        let mut message = message.with_compression(compression);
        let mut bytes = Vec::new();
        while message.next_record(&mut Default::default(), &mut bytes) {}
        bytes.len()
    };
    assert!(len_under(Compression::ProtocolOnly) < len_under(Compression::Off));
}

/// Returns the listing that this node sends over a stream.
fn read_listing(one: &SingleNode, body: &[u8]) -> sync::Listing {
    let mut machine = SingleNode::with_members(syncing(), one.machine.known_members() - 1).machine;
    let answer = machine.serve_sync(&peer(1), SyncBody::read(body, &limits()), one.now).unwrap();
    match sync::read(&answer, &limits()) {
        Ok(SyncStep::Listing(listing)) => listing,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_node_that_has_left_sends_no_digest_and_starts_no_sync() {
    let mut one = SingleNode::with_members(syncing(), 3);
    one.machine.leave(one.now);
    one.drain();
    one.sent();
    one.receive(1, &[ping(5, "n1", 1)]);
    let kinds: Vec<_> = one.sent().iter().flat_map(Sent::kinds).collect();
    assert!(kinds.contains(&MessageKind::Ack) && !kinds.contains(&MessageKind::View));
    let mut body = Vec::new();
    sync::write_digests(Partitioning { salt: 5, order: 2 }, &[0; 4], &mut body);
    assert!(one.machine.serve_sync(&peer(1), SyncBody::read(&body, &limits()), one.now).is_err());
}

/// In Go's format, or if no member sends a digest, the node must not request digests for ever.
#[test]
fn a_node_that_receives_no_digests_stops_asking_for_them() {
    let mut config = syncing();
    config.probe_interval = Duration::ZERO;
    config.wire_format = WireFormat::Hashicorp;
    let mut one = SingleNode::new(config.clone());
    let state = state_of(false, vec![record(1, 1, NodeState::Alive)]);
    one.machine.finish_push_pull(peer(1), Some(state), one.now);
    assert_eq!(one.machine.live_members(), 2);
    let mut packet = Vec::new();
    for _ in 0..600 {
        one.machine.handle_timeout(one.now);
        while one.machine.poll_transmit(&mut packet, &mut |_| ROOM).is_some() {}
        one.now += ms(100);
    }
    assert_eq!(one.machine.pending().timers, 0, "there is nothing to wait for");

    config.wire_format = WireFormat::Native;
    config.probe_interval = secs(1);
    let mut one = SingleNode::with_members(config, 3);
    // Acks have no digest, like those of Go nodes.
    one.healthy = true;
    one.advance(secs(5));
    one.sent();
    one.receive(1, &[Message::Alive(alive("n2", 2, 2))]);
    one.advance(secs(60));
    assert_eq!(one.sent_first(MessageKind::View), []);
}

/// The stream of an abandoned sync may fail while the next sync runs.
#[test]
fn the_end_of_an_abandoned_sync_ends_no_other_sync() {
    let mut one = SingleNode::with_members(syncing(), 3);
    one.healthy = true;
    let wait = |one: &mut SingleNode| {
        for _ in 0..2000 {
            one.receive(1, &[view("n1", 1)]);
            one.advance(ms(50));
            if let Some(request) = one.machine.poll_stream_request() {
                return (Some(request.id), None);
            }
            let steps = one.sent().into_iter().rev();
            if let Some(SyncStep::Digests(digests)) = steps.filter_map(|s| sync_step(&s)).next() {
                return (None, Some(digests.partitioning));
            }
        }
        panic!("no sync began");
    };
    assert!(wait(&mut one).1.is_some(), "first by packet");
    let first = wait(&mut one).0.expect("then over a stream");
    let second = wait(&mut one).1.expect("the next sync uses packets again");
    let failed = ExchangeError::Timeout { peer: peer(1), timeout: secs(10) };
    let failed = StreamResponse::Failed(failed);
    one.machine.handle_stream_response(first, failed, one.now);
    let mut body = Vec::new();
    sync::write_listing(second, &[], &mut body);
    one.receive(1, &[view("n1", 1), Message::Sync(&body)]);
    assert_eq!(one.drops(DropReason::UnexpectedSync), 0);
}

#[test]
fn any_step_can_be_taken() {
    use proptest::prelude::*;
    let step = (any::<u8>(), prop::collection::vec(any::<u8>(), 0..300));
    proptest!(|(steps in prop::collection::vec(step, 1..20))| {
        let mut one = SingleNode::with_members(syncing(), 20);
        for (kind, mut body) in steps {
            if let Some(first) = body.first_mut() {
                *first = kind % 5;
            }
            if let Some(order) = body.get_mut(9) {
                *order %= 12;
            }
            one.receive(1, &[view("n1", 1), Message::Sync(&body)]);
            let _ = one.machine.serve_sync(&peer(1), SyncBody::read(&body, &limits()), one.now);
            one.drain();
        }
        prop_assert_eq!(one.machine.live_members(), 21);
    });
}

#[test]
fn digests_agree_after_a_burst_of_updates_if_few_members_send_them() {
    for showing in 1..=5 {
        let mut net = Net::cluster(5, Config::lan(), 7);
        for silent in showing..5 {
            net.call(silent, |machine, now| {
                let config = Config { delta_sync: false, ..machine.config().clone() };
                machine.reconfigure(config, now).unwrap();
            });
        }
        net.run(secs(30));
        for change in 0..12 {
            net.call(change % 5, |machine, now| {
                machine.update_meta(vec![change as u8].into(), now).unwrap();
            });
            net.run(ms(5));
        }
        net.run(secs(60));
        let doubting = net.hosts.iter().filter(|host| host.machine.sync.differs_since().is_some());
        assert_eq!(doubting.count(), 0, "{showing} show theirs");
    }
}

#[test]
fn a_metadata_update_does_not_revive_the_confirmations_of_an_earlier_wait() {
    let mut net = Net::complete(4, Config::lan(), false, 1);
    let settles = |net: &mut Net| {
        (0..100).any(|_| {
            net.run(ms(10));
            net.call(0, |machine, now| machine.check_settled(now))
        })
    };
    net.run(secs(3));
    assert!(settles(&mut net));

    // Only one member can still confirm the view, and the earlier confirmations expire.
    net.run(secs(2));
    net.lose(|from, to, _| from > 1 || to > 1);
    assert!(!net.call(0, |machine, now| machine.check_settled(now)));
    net.call(0, |machine, now| machine.update_meta(vec![1].into(), now).unwrap());

    assert!(!settles(&mut net));
}
