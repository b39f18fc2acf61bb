//! Heads and pulls of broadcasts: their limits, and input that is malformed or from strangers.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::membership::user::log::run_key;
use crate::message::{Broadcast, BroadcastKind};
use crate::wire::catch_up::{self, Head, Heads, Pull, PulledEntry, PulledGap, PulledRun};
use crate::{
    Capability, ExchangeError, Extensions, Priority, Relation, RunId, StreamRequest,
    StreamRequestKind, StreamResponse,
};

/// Has the members `n1` to `n6`, which can all catch up.
pub(super) fn node() -> SingleNode {
    with_members(SingleNode::new(quiet()))
}

pub(super) fn with_members(mut one: SingleNode) -> SingleNode {
    one.add_members(1..=6);
    let extensions = Extensions::own(&[], false, "", RunId::new(1), None)
        .with(Capability::CatchesUp, true)
        .with(Capability::ForwardsAlongTrees, true);
    for i in 1..=6 {
        one.receive(i, &[Message::announcement(alive(&name(i), i, 2), extensions.as_bytes())]);
    }
    one.events();
    one
}

pub(super) fn broadcast(sequence: u64, kind: BroadcastKind, payload: &[u8]) -> Message<'_> {
    let (origin, epoch) = ("n1", 1);
    Message::Broadcast(Broadcast {
        origin,
        epoch,
        sequence,
        hops: 0,
        priority: 1,
        payload,
        kind,
        fanout: 0,
    })
}

pub(super) fn heads_of(sender: &str) -> Vec<u8> {
    let heads = vec![Head { run: run_key("n1", 1), through: 3 }];
    catch_up::encode(&Heads { sender, flags: catch_up::SAMPLE, heads })
}

pub(super) fn pull_by(client: &str) -> Vec<u8> {
    catch_up::encode(&Pull {
        client,
        flags: catch_up::SAMPLE,
        max_age: secs(300),
        max_bytes: u64::MAX,
        runs: vec![],
    })
}

pub(super) fn response(gap: Option<PulledGap>, entries: Vec<PulledEntry<'_>>) -> Vec<u8> {
    let run = PulledRun { origin: "n1", epoch: 1, head: 3, through: 3, gap, entries };
    catch_up::encode(&vec![run])
}

pub(super) fn take_requests(one: &mut SingleNode) -> Vec<StreamRequest> {
    std::iter::from_fn(|| one.machine.poll_stream_request()).collect()
}

pub(super) fn answer(one: &mut SingleNode, request: &StreamRequest, response: StreamResponse) {
    one.machine.handle_stream_response(request.id, response, one.now);
    one.drain();
}

pub(super) fn fail(one: &mut SingleNode, request: &StreamRequest) {
    let error = ExchangeError::Timeout { peer: request.to.clone(), timeout: secs(1) };
    answer(one, request, StreamResponse::Failed(error));
}

#[test]
fn only_members_may_pull_and_only_under_their_own_name() {
    let mut one = node();
    let mut serve =
        |from: Peer, client| one.machine.serve_catch_up(&from, &pull_by(client), one.now);
    assert!(serve(peer(1), "n1").is_ok());
    assert!(serve(addr(9).into(), "n9").is_err());
    assert!(serve(Peer::named(addr(2), id(2)), "n1").is_err());
    assert_eq!(one.drops(DropReason::NotAMember), 2);
}

#[test]
fn heads_start_a_pull_only_if_a_member_sends_them() {
    let mut one = node();
    one.receive_from(&addr(9).into(), &[Message::Heads(&heads_of("n1"))]);
    one.receive(1, &[Message::Heads(&heads_of("n9"))]);
    assert_eq!(take_requests(&mut one), []);
    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    assert_eq!(take_requests(&mut one).len(), 1);
}

#[test]
fn a_node_relays_broadcasts_after_a_leave() {
    let mut one = node();
    one.machine.leave(one.now);
    one.receive(1, &[broadcast(1, BroadcastKind::Unique, b"small")]);
    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    assert_eq!(one.machine.queued_broadcasts().1, 1);
    assert_eq!(take_requests(&mut one).len(), 1);
}

#[test]
fn a_node_that_has_lost_its_name_retries_no_pull() {
    let mut one = node();
    one.healthy = true;
    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    let pull = take_requests(&mut one).remove(0);

    let twin = Extensions::own(&[], false, "", RunId([u8::MAX; 4]), None);
    one.receive(1, &[Message::announcement(alive("n0", 9, 1), twin.as_bytes())]);
    one.advance(secs(12));
    assert!(one.machine.has_lost_name());

    fail(&mut one, &pull);
    assert_eq!(one.machine.stats().broadcast_pulls_failed, 1);
    assert_eq!(one.machine.stats().broadcast_pulls, 1);
}

#[test]
fn a_pulled_broadcast_stays_on_offer_for_one_probe_timeout() {
    let mut one = node();
    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    assert!(!one.machine.is_handing_over(one.now));

    let request = take_requests(&mut one).remove(0);
    let entry = PulledEntry { sequence: 3, kind: BroadcastKind::Unique, age: ms(0), payload: b"x" };
    answer(&mut one, &request, StreamResponse::CatchUp(response(None, vec![entry]).into()));
    assert!(one.machine.is_handing_over(one.now + ms(499)));
    assert!(!one.machine.is_handing_over(one.now + ms(500)));
}

#[test]
fn pulls_that_bring_nothing_back_off() {
    for is_failure in [true, false] {
        let mut one = node();
        for _ in 0..1000 {
            one.receive(1, &[Message::Heads(&heads_of("n1"))]);
            for request in take_requests(&mut one) {
                if is_failure {
                    fail(&mut one, &request);
                } else {
                    answer(&mut one, &request, StreamResponse::CatchUp(vec![0].into()));
                }
            }
            one.advance(ms(10));
        }
        // The delay doubles from 200 ms to 1.6 s.
        let stats = one.machine.stats();
        assert!((8..=11).contains(&stats.broadcast_pulls), "{}", stats.broadcast_pulls);
        assert_eq!(stats.broadcast_pulls_failed > 0, is_failure);
    }
}

#[test]
fn a_further_pull_starts_only_if_the_others_are_stalled() {
    let mut one = node();
    let steps = [(0, 1), (400, 0), (100, 1), (500, 1), (500, 1), (500, 0)];
    for (i, (wait, expected)) in (1..).zip(steps) {
        one.advance(ms(wait));
        one.receive(i, &[Message::Heads(&heads_of(&name(i)))]);
        let is_pull = |it: &&StreamRequest| matches!(it.kind, StreamRequestKind::CatchUp { .. });
        let pulls = take_requests(&mut one).iter().filter(is_pull).count();
        assert_eq!(pulls, expected, "after {:?}", one.elapsed());
    }
}

#[test]
fn a_state_that_never_arrives_is_requested_three_times() {
    let mut one = node();
    for _ in 0..20 {
        one.receive(1, &[Message::Heads(&heads_of("n1"))]);
        for request in take_requests(&mut one) {
            if request.kind == StreamRequestKind::FetchUserState {
                fail(&mut one, &request);
            } else {
                let body = response(Some(PulledGap { last: 3, age: secs(1) }), Vec::new());
                answer(&mut one, &request, StreamResponse::CatchUp(body.into()));
            }
        }
    }
    assert_eq!(one.machine.stats().broadcast_state_fetches, 3);
}

#[test]
fn a_duplicate_is_logged_if_the_log_lacks_it() {
    let mut one = node();
    one.receive(2, &[broadcast(1, BroadcastKind::Unlogged, b"x")]);
    one.receive(1, &[broadcast(1, BroadcastKind::Unique, b"x")]);
    assert_eq!(one.event_names(), ["user message"]);

    one.advance(secs(1));
    let body = one.machine.serve_catch_up(&peer(2), &pull_by("n2"), one.now).unwrap();
    assert_eq!(catch_up::decode::<Vec<PulledRun<'_>>>(&body).unwrap()[0].entries.len(), 1);
}

#[test]
fn an_overtaken_value_is_not_delivered() {
    let mut one = node();
    let [a, b] = [[1; 5], [2; 5]].map(BroadcastKind::Named);
    one.receive(1, &[broadcast(3, a, b"new"), broadcast(1, a, b"old"), broadcast(2, b, b"other")]);
    assert_eq!(one.event_names(), ["user message"; 2]);
}

#[test]
fn a_named_broadcast_replaces_one_of_another_priority() {
    let mut one = node();
    for priority in [Priority::Low, Priority::High] {
        one.machine.broadcast(b"x", Relation::Named("a".into()), priority, one.now).unwrap();
    }
    assert_eq!(one.machine.queued_broadcasts().1, 1);
}

fn serve(one: &mut SingleNode) -> Bytes {
    one.machine.serve_catch_up(&peer(2), &pull_by("n2"), one.now).unwrap()
}

#[test]
fn a_response_has_about_one_mebibyte_whatever_the_pull_allows() {
    let mut one = node();
    for sequence in 1..=2000 {
        one.receive(1, &[broadcast(sequence, BroadcastKind::Unique, &[0; 1000])]);
    }
    one.advance(secs(1));
    let body = serve(&mut one);
    let run = catch_up::decode::<Vec<PulledRun<'_>>>(&body).unwrap().remove(0);
    assert_eq!((run.head, run.through), (2000, (1_u64 << 20).div_ceil(1000 + 512)));
}

#[test]
fn a_value_from_an_earlier_run_does_not_follow_its_replacement() {
    let mut one = node();
    let kind = BroadcastKind::Named([1; 5]);
    one.receive(1, &[broadcast(1, kind, b"new")]);
    assert_eq!(one.event_names(), ["user message"]);

    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    let entries = vec![PulledEntry { sequence: 7, kind, age: secs(5), payload: b"old" }];
    let run = PulledRun { origin: "n1", epoch: 2, head: 7, through: 7, gap: None, entries };
    let request = take_requests(&mut one).remove(0);
    answer(&mut one, &request, StreamResponse::CatchUp(catch_up::encode(&vec![run]).into()));
    assert_eq!(one.event_names(), [""; 0]);
}

/// An application with this much room for messages.
#[derive(Clone, Default)]
pub(super) struct Inbox(pub(super) Arc<AtomicUsize>);

impl Application for Inbox {
    fn message_room(&self) -> usize {
        self.0.load(Relaxed)
    }
}

#[test]
fn a_pull_waits_for_room_in_the_inbox() {
    let inbox = Inbox::default();
    let mut one = with_members(SingleNode::with_app(quiet(), inbox.clone()));
    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    assert_eq!(take_requests(&mut one), []);

    inbox.0.store(700, Relaxed);
    one.machine.catch_up_tick(one.now);
    let StreamRequestKind::CatchUp { body } = take_requests(&mut one).remove(0).kind else {
        panic!("the request is no pull");
    };
    assert_eq!(catch_up::decode::<Pull<'_>>(&body).unwrap().max_bytes, 700);
}

#[test]
fn confirmations_count_against_the_replies_to_one_packet() {
    let mut one = node();
    let heads = vec![Head { run: run_key("n1", 1), through: 0 }];
    let body = catch_up::encode(&Heads { sender: "n1", flags: catch_up::CONFIRM, heads });
    one.sent.clear();
    one.receive(1, &[Message::Heads(&body); 50]);
    let replies = one.sent.iter().filter(|sent| sent.kinds().contains(&MessageKind::Heads)).count();
    assert_eq!(replies as u64 + one.drops(DropReason::TooManyAnswers), 50);
    assert!((1..50).contains(&replies), "{replies}");
}

#[test]
fn a_head_confirms_no_broadcast_that_is_yet_to_be_sent() {
    let mut one = with_members(SingleNode::new(Config::lan()));
    let heads = vec![Head { run: one.machine.own_run(), through: 9 }];
    one.receive(1, &[Message::Heads(&catch_up::encode(&Heads { sender: "n1", flags: 0, heads }))]);

    one.machine.broadcast(&[0; 5000], Relation::Unique, Priority::Normal, one.now).unwrap();
    one.advance(ms(300));
    assert_eq!(one.machine.unsent_broadcasts(), 1);
}

#[test]
fn heads_show_a_leave_only_if_they_come_from_the_listed_process() {
    let elsewhere = Peer::from(peer(9).addr);
    // The members are listed with the epoch 1, so the epoch 7 belongs to a predecessor.
    for (from, epoch, flags, has_left) in [
        (&peer(1), 7, catch_up::NO_FLAGS, true),
        (&elsewhere, 1, catch_up::CONFIRM, true),
        (&elsewhere, 7, catch_up::CONFIRM, false),
        (&elsewhere, 1, catch_up::SAMPLE, false),
    ] {
        let mut one = node();
        one.machine.accept_source(elsewhere.addr);
        one.machine.leave(one.now);

        let heads = vec![Head { run: run_key("n1", epoch), through: 1 }];
        let body = catch_up::encode(&Heads { sender: "n1", flags: flags | catch_up::LEFT, heads });
        one.receive_from(from, &[Message::Heads(&body)]);
        let state = one.machine.member("n1").unwrap().state;
        assert_eq!(state == NodeState::Left, has_left, "{from}, epoch {epoch}, flags {flags}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(500)
    })]

    #[test]
    fn damaged_heads_pulls_and_responses_cause_no_panic(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in 0..4_usize,
    ) {
        let damage = |mut bytes: Vec<u8>| {
            for (at, byte) in &changes {
                *at.get_mut(&mut bytes) = *byte;
            }
            bytes.truncate(bytes.len() - cut);
            bytes
        };
        let mut one = node();
        one.receive(1, &[Message::Heads(&heads_of("n1"))]);
        one.receive(1, &[Message::Heads(&damage(heads_of("n1")))]);
        let request = take_requests(&mut one).remove(0);
        let kind = BroadcastKind::Named([1; 5]);
        let entry = PulledEntry { sequence: u64::MAX, kind, age: secs(1), payload: b"x" };
        let body = damage(response(Some(PulledGap { last: 1, age: secs(900) }), vec![entry]));
        answer(&mut one, &request, StreamResponse::CatchUp(body.into()));

        let before = one.machine.stats().drops_total();
        let served = one.machine.serve_catch_up(&peer(2), &damage(pull_by("n2")), one.now);
        prop_assert_eq!(one.machine.stats().drops_total() - before, u64::from(served.is_err()));
    }
}

#[test]
fn a_node_that_rejoins_long_after_its_leave_continues_its_numbers() {
    let mut net = Net::cluster(3, Config::lan(), 1);
    let send = |net: &mut Net, len| {
        let payload = vec![1; len];
        let sent = net.call(0, |machine, now| {
            machine.broadcast(&payload, Relation::Unique, Priority::Normal, now)
        });
        sent.unwrap();
        net.run(secs(5));
    };
    send(&mut net, 10);
    net.call(0, |machine, now| machine.leave(now));
    net.run(secs(700));
    net.call(0, |machine, _| machine.join(peer(1)));
    net.run(secs(5));

    send(&mut net, 5000);
    let is_large = |(_, event): &(_, Event)| matches!(event, Event::UserMessage { payload, .. } if payload.len() == 5000);
    assert!(net.hosts[1..].iter().all(|host| host.events.iter().any(is_large)));
}
