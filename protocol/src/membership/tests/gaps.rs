//! What a node does about broadcasts that a peer's log can't supply, and the limits of pulls.

use super::catch_up::{answer, broadcast, fail, heads_of, response, take_requests, with_members};
use super::*;
use crate::membership::user::log::run_key;
use crate::message::{Broadcast, BroadcastKind};
use crate::wire::catch_up::{self, Heads, Pull, PulledEntry, PulledGap, PulledRun, SAMPLE};
use crate::wire::stream::Busy;
use crate::{Priority, Relation, StreamRequest, StreamRequestKind, StreamResponse};

const UNIQUE: BroadcastKind = BroadcastKind::Unique;

/// Returns a node whose members ack every ping.
fn node() -> SingleNode {
    SingleNode { healthy: true, ..super::catch_up::node() }
}

fn only_request(one: &mut SingleNode) -> StreamRequest {
    let mut requests = take_requests(one);
    assert_eq!(requests.len(), 1, "{requests:?}");
    requests.remove(0)
}

fn answer_with_gap(one: &mut SingleNode, request: &StreamRequest, age: Duration) {
    let body = response(Some(PulledGap { last: 3, age }), Vec::new());
    answer(one, request, StreamResponse::CatchUp(body.into()));
}

/// Returns a node that joined 100 s ago, and has learned from `n2` of a gap in the run of `n1`.
fn node_with_gap(age: Duration) -> SingleNode {
    let mut one = node();
    one.advance(secs(100));
    one.receive(2, &[Message::Heads(&heads_of("n2"))]);
    let pull = only_request(&mut one);
    answer_with_gap(&mut one, &pull, age);
    one
}

fn is_told(one: &mut SingleNode) -> bool {
    one.advance(secs(1));
    one.events().contains(&Event::BroadcastsMissed)
}

/// Answers every pull with the gap, and every state fetch.
fn close_gap(one: &mut SingleNode, age: Duration) {
    while let Some(request) = one.machine.poll_stream_request() {
        match request.kind {
            StreamRequestKind::FetchUserState => answer(one, &request, StreamResponse::UserState),
            _ => answer_with_gap(one, &request, age),
        }
    }
}

fn serve(one: &mut SingleNode, max_bytes: u64) -> Bytes {
    let pull = Pull { client: "n2", flags: SAMPLE, max_age: secs(300), max_bytes, runs: vec![] };
    one.machine.serve_catch_up(&peer(2), &catch_up::encode(&pull), one.now).unwrap()
}

fn runs_in(body: &[u8]) -> Vec<PulledRun<'_>> {
    catch_up::decode(body).unwrap()
}

#[test]
fn only_a_gap_from_after_the_join_is_reported() {
    for (age, is_owed) in [(secs(99), true), (secs(102), false)] {
        let mut one = node_with_gap(age);
        close_gap(&mut one, age);
        assert_eq!(one.machine.stats().broadcast_state_fetches, 1);
        assert_eq!(is_told(&mut one), is_owed, "{age:?}");
        assert_eq!(one.machine.stats().broadcast_losses, u64::from(is_owed));

        // Members that joined earlier must not take the older gap for a new one.
        let gap_age = runs_in(&serve(&mut one, 1)).remove(0).gap.unwrap().age;
        assert_eq!(gap_age > secs(100), !is_owed);
    }
}

#[test]
fn what_a_peer_got_just_after_our_join_is_no_loss_if_its_origin_has_left() {
    for (age, is_owed) in [(secs(98), false), (secs(80), true)] {
        let mut one = node();
        one.advance(secs(100));
        one.receive(1, &[Message::Dead(Dead { incarnation: 2, node: "n1", from: "n1" })]);
        one.receive(2, &[Message::Heads(&heads_of("n2"))]);
        close_gap(&mut one, age);
        assert_eq!(is_told(&mut one), is_owed, "{age:?}");
    }
}

#[test]
fn what_a_peer_got_just_after_our_join_is_no_loss_if_its_origin_leaves_while_we_ask() {
    for (age, is_owed) in [(secs(98), false), (secs(80), true)] {
        let mut one = node_with_gap(age);
        let pull = only_request(&mut one);
        one.receive(1, &[Message::Dead(Dead { incarnation: 2, node: "n1", from: "n1" })]);
        fail(&mut one, &pull);
        close_gap(&mut one, age);
        assert_eq!(is_told(&mut one), is_owed, "{age:?}");
    }
}

#[test]
fn an_origin_that_says_to_wait_is_asked_until_it_responds() {
    let mut one = node_with_gap(secs(10));
    for _ in 0..200 {
        let pull = only_request(&mut one);
        assert_eq!(pull.to.name, Some(id(1)));
        answer(&mut one, &pull, StreamResponse::Busy(Busy::default()));
        one.advance(ms(200));
    }
    // One failure after all that is not yet `stream_timeout` of silence.
    let pull = only_request(&mut one);
    fail(&mut one, &pull);

    let pull = only_request(&mut one);
    let entry = |sequence| PulledEntry { sequence, kind: UNIQUE, age: secs(50), payload: b"x" };
    let body = response(None, (1..=3).map(entry).collect());
    answer(&mut one, &pull, StreamResponse::CatchUp(body.into()));
    assert!(!is_told(&mut one));
    let stats = one.machine.stats();
    assert_eq!((stats.broadcasts_pulled, stats.broadcast_pulls_failed), (3, 1));
}

#[test]
fn an_origin_that_does_not_show_its_broadcasts_yet_is_asked_again() {
    let mut one = node_with_gap(ms(300));
    let pull = only_request(&mut one);
    let nothing = catch_up::encode(&Vec::<PulledRun<'_>>::new());
    answer(&mut one, &pull, StreamResponse::CatchUp(nothing.into()));

    let pull = only_request(&mut one);
    assert!(matches!(pull.kind, StreamRequestKind::CatchUp { .. }) && pull.to.name == Some(id(1)));
}

#[test]
fn a_silent_origin_is_given_up_after_the_stream_timeout() {
    let mut one = node_with_gap(secs(10));
    let pull = only_request(&mut one);
    one.advance(one.machine.config.stream_timeout);
    fail(&mut one, &pull);

    let fetch = only_request(&mut one);
    assert_eq!((&fetch.kind, &fetch.to.name), (&StreamRequestKind::FetchUserState, &Some(id(2))));
    answer(&mut one, &fetch, StreamResponse::UserState);
    assert!(is_told(&mut one));
}

#[test]
fn another_member_is_asked_if_the_origin_leaves_before_it_responds() {
    let mut one = node_with_gap(secs(50));
    // A second failure in a row would normally delay the next pull.
    let pull = only_request(&mut one);
    fail(&mut one, &pull);
    let pull = only_request(&mut one);
    one.receive(1, &[Message::Dead(Dead { incarnation: 2, node: "n1", from: "n1" })]);
    fail(&mut one, &pull);

    let pull = only_request(&mut one);
    assert!(matches!(pull.kind, StreamRequestKind::CatchUp { .. }) && pull.to.name == Some(id(2)));
    answer_with_gap(&mut one, &pull, secs(50));

    let pull = only_request(&mut one);
    assert!([3, 4, 5, 6].map(|number| Some(id(number))).contains(&pull.to.name));
    let entry = |sequence| PulledEntry { sequence, kind: UNIQUE, age: secs(50), payload: b"x" };
    let body = response(None, (1..=3).map(entry).collect());
    answer(&mut one, &pull, StreamResponse::CatchUp(body.into()));
    assert!(!is_told(&mut one));
    assert_eq!(one.machine.stats().broadcasts_pulled, 3);
}

#[test]
fn a_slow_pull_is_repeated_for_what_was_sent_just_after_the_join() {
    let mut one = node();
    one.advance(secs(5));
    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    let pull = only_request(&mut one);
    one.advance(secs(3));
    answer_with_gap(&mut one, &pull, secs(7));

    let StreamRequestKind::CatchUp { body } = only_request(&mut one).kind else {
        panic!("the request is no pull");
    };
    assert!(catch_up::decode::<Pull<'_>>(&body).unwrap().max_age >= secs(11));
}

#[test]
fn pulls_that_fail_for_as_long_as_logs_reach_are_a_loss() {
    let mut one = node();
    for second in 0..310 {
        one.receive(1, &[Message::Heads(&heads_of("n1"))]);
        for pull in take_requests(&mut one) {
            fail(&mut one, &pull);
        }
        assert!(!is_told(&mut one) || second >= 300, "after {second} s");
    }
    assert_eq!(one.machine.stats().broadcast_losses, 1);
}

#[test]
fn two_pulls_never_run_from_one_peer() {
    let mut one = node();
    for _ in 0..5 {
        one.receive(1, &[Message::Heads(&heads_of("n1"))]);
        one.advance(secs(1));
    }
    only_request(&mut one);
}

#[test]
fn a_response_beyond_the_pull_or_the_size_limit_is_rejected() {
    let large = vec![0; (64 << 10) + 1];
    let limit = &large[1..];
    for (count, payload, is_valid) in [(16, limit, true), (17, limit, false), (1, &large, false)] {
        let mut one = node();
        one.receive(1, &[Message::Heads(&heads_of("n1"))]);
        let pull = only_request(&mut one);
        let entry = |sequence| PulledEntry { sequence, kind: UNIQUE, age: ms(0), payload };
        let body = response(None, (1..=count).map(entry).collect());
        answer(&mut one, &pull, StreamResponse::CatchUp(body.into()));
        assert_eq!(one.machine.stats().broadcasts_pulled, if is_valid { count } else { 0 });
        assert_eq!(one.drops(DropReason::Malformed), u64::from(!is_valid));
    }
}

#[test]
fn an_oversized_pull_is_rejected() {
    let mut one = node();
    let mut body = super::catch_up::pull_by("n2");
    body.resize(catch_up::MAX_BODY_BYTES + 1, 0);
    assert!(one.machine.serve_catch_up(&peer(2), &body, one.now).is_err());
    assert_eq!(one.drops(DropReason::Malformed), 1);
}

#[test]
fn the_oldest_broadcasts_of_all_origins_are_served_and_delivered_first() {
    let mut server = node();
    for number in 0..9 {
        let (origin, sequence) = (name(1 + number % 3), 1 + number as u64 / 3);
        let (origin, payload) = (origin.as_str(), &[number as u8][..]);
        let message = Broadcast {
            origin,
            epoch: 1,
            sequence,
            hops: 0,
            priority: 1,
            payload,
            kind: UNIQUE,
            fanout: 0,
        };
        server.receive(1, &[Message::Broadcast(message)]);
        server.advance(secs(1));
    }

    let mut client = node();
    client.advance(secs(20));
    client.receive(2, &[Message::Heads(&heads_of("n2"))]);
    let pull = only_request(&mut client);
    answer(&mut client, &pull, StreamResponse::CatchUp(serve(&mut server, 5 * 513)));
    let numbers = client.events().into_iter().filter_map(|event| match event {
        Event::UserMessage { payload, .. } => Some(payload[0]),
        _ => None,
    });
    assert_eq!(numbers.collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
}

#[test]
fn other_members_broadcasts_displace_neither_our_own_nor_the_numbers_after_a_hole() {
    let mut one = with_members(SingleNode::new(Config { max_user_broadcasts: 8, ..Config::lan() }));
    one.healthy = true;
    one.machine.broadcast(b"own", Relation::Unique, Priority::Low, one.now).unwrap();
    // These overflow both the queue and the log. The first one comes last.
    for sequence in (2..=5000).chain([1]) {
        one.receive(1, &[broadcast(sequence, UNIQUE, &[0; 1000])]);
        one.events();
    }
    one.advance(secs(1));

    let body = serve(&mut one, 2000);
    let runs = runs_in(&body);
    let [own, other] = ["n0", "n1"].map(|name| runs.iter().find(|it| it.origin == name).unwrap());
    assert!(own.head == 1 && own.gap.is_none());
    assert!(other.head == 5000 && other.gap.is_some());
}

#[test]
fn a_flood_of_empty_broadcasts_waits_for_silent_receivers() {
    let mut one = with_members(SingleNode::new(Config::lan()));
    one.healthy = true;
    for _ in 0..50 {
        while one.machine.broadcast(b"", Relation::Unique, Priority::Normal, one.now).is_ok() {}
        if one.machine.awaits_receivers(Priority::Normal, one.now) {
            return;
        }
        one.advance(ms(100));
    }
    panic!("the sender never waits");
}

#[test]
fn a_suspension_ages_the_log_and_the_join() {
    let mut one = node();
    one.receive(1, &[broadcast(1, UNIQUE, b"old")]);
    one.advance(secs(1));
    one.machine.note_suspension(secs(900));
    let body = serve(&mut one, 2000);
    let run = runs_in(&body).remove(0);
    assert!(run.entries.is_empty() && run.gap.unwrap().age > secs(900));

    one.receive(1, &[Message::Heads(&heads_of("n1"))]);
    close_gap(&mut one, secs(600));
    assert!(is_told(&mut one));
}

#[test]
fn old_heads_are_shown_a_few_at_a_time_until_each_has_had_its_turn() {
    let mut one = with_members(SingleNode::new(Config::lan()));
    one.healthy = true;
    for epoch in 10..40 {
        let message = Broadcast {
            origin: "gone",
            epoch,
            sequence: 1,
            hops: 0,
            priority: 1,
            payload: b"",
            kind: UNIQUE,
            fanout: 0,
        };
        one.receive(1, &[Message::Broadcast(message)]);
    }
    one.advance(secs(1000));
    one.sent.clear();
    one.advance(secs(400));

    let mut unseen: Vec<_> = (10..40).map(|epoch| run_key("gone", epoch)).collect();
    let mut packets = 0;
    for message in one.sent.iter().flat_map(Sent::messages) {
        let Message::Heads(body) = message else { continue };
        let heads = catch_up::decode::<Heads<'_>>(body).unwrap().heads;
        assert!(heads.len() <= 4);
        unseen.retain(|run| heads.iter().all(|head| head.run != *run));
        packets += 1;
    }
    assert!(unseen.is_empty() && packets * 10 < one.sent.len(), "{unseen:?}, {packets}");
}
