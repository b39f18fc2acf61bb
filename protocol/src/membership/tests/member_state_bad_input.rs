//! Member state that is outdated, malformed or too much.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::wire::member_state::{
    self, Compare, Delta, Entry, Field, Head, LargeChanges, Pull, Push, Span,
};
use crate::{
    Extensions, MemberState, OperationId, RunId, StateBatch, StreamRequestKind, StreamResponse,
};

const RUN: RunId = RunId([0, 0, 0, 1]);

/// Announces `n1`. Without a run, the record has no extensions.
fn announce(one: &mut SingleNode, incarnation: u32, run: Option<RunId>) {
    let extensions = run.map(|run| Extensions::own(&[], false, "", run, None)).unwrap_or_default();
    one.receive(2, &[Message::announcement(alive("n1", 1, incarnation), extensions.as_bytes())]);
}

/// Returns a push by `n2` that sets one key in a member's map.
fn push_of(member: &str, run: RunId, since: u64, version: u64) -> Vec<u8> {
    let mut entry = Vec::new();
    Entry { key: "k", version, value: Some(b"v") }.write(&mut entry);
    let changes = (Span { since, version, floor: 0 }, [&*entry].into_iter());
    let mut deltas = Vec::new();
    assert!(Delta::write((member, run), changes, 1000, &mut deltas));
    push_with(&deltas)
}

fn push_with(deltas: &[u8]) -> Vec<u8> {
    Push { digest: [0; 3], compare: Compare::No, sender: "n2" }.encode(deltas)
}

fn notice(member: &str) -> Vec<u8> {
    Head { member, run: RUN, version: 9 }.notice()
}

/// Returns a stream request that replaces the map of `n1` by this many of the longest values.
fn delivery(version: u64, values: usize) -> Vec<u8> {
    let value = vec![7; MemberState::MAX_VALUE_BYTES];
    let mut entries = Vec::new();
    for key in 0..values {
        Entry { key: &format!("{key:02}"), version, value: Some(&value) }.write(&mut entries);
    }
    let pull =
        Pull { wants_all: false, delivers: true, large: LargeChanges::IfNoSmall, server: "n0" };
    let mut body = pull.encode(std::iter::empty());
    let changes = (Span { since: 0, version, floor: 0 }, [&*entries].into_iter());
    assert!(Delta::write(("n1", RUN), changes, usize::MAX, &mut body));
    body
}

/// Runs for 100 ms, and returns the new pulls with the maps that they list.
fn pulls(one: &mut SingleNode) -> (Vec<OperationId>, Vec<Vec<String>>) {
    one.advance(ms(100));
    let requests = std::iter::from_fn(|| one.machine.poll_stream_request());
    let pulls = requests.filter_map(|request| {
        let StreamRequestKind::MemberState { body } = &request.kind else { return None };
        let heads = member_state::read_heads(Pull::read(body).unwrap().1);
        Some((request.id, heads.map(|head| head.unwrap().member.to_owned()).collect::<Vec<_>>()))
    });
    pulls.unzip()
}

/// Responds to a pull that the changes of `n1` are too large to include.
fn omit_changes(one: &mut SingleNode, pull: OperationId) {
    let body = [vec![member_state::NO_FLAGS], notice("n1")].concat();
    one.machine.handle_stream_response(pull, StreamResponse::MemberState(body.into()), one.now);
}

/// Pushes a version of the map of `n1`, and returns the stored version.
fn push(one: &mut SingleNode, run: RunId, since: u64, version: u64) -> u64 {
    one.receive(2, &[Message::MemberState(&push_of("n1", run, since, version))]);
    one.machine.member_state("n1").version()
}

fn with_map() -> SingleNode {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.healthy = true;
    announce(&mut one, 1, Some(RUN));
    assert_eq!(push(&mut one, RUN, 0, 5), 5);
    one
}

#[test]
fn only_the_next_changes_of_the_current_run_are_applied() {
    let mut one = with_map();
    assert_eq!(push(&mut one, RUN, 0, 4), 5);
    assert_eq!(push(&mut one, RUN, 6, 7), 5);
    assert_eq!(push(&mut one, RunId::new(2), 0, 9), 5);
    assert_eq!(push(&mut one, RUN, 3, 7), 7);
    let own = push_of("n0", one.machine.local.run(), 0, 1);
    one.receive(2, &[Message::MemberState(&own)]);
    assert!(one.machine.member_state("n0").is_empty(), "only the owner writes");
}

#[test]
fn a_list_ends_at_the_second_delta_for_one_member() {
    let mut one = with_map();
    let second = push_of("n1", RUN, 6, 7);
    let body = [&push_of("n1", RUN, 5, 6), Push::read(&second).unwrap().1].concat();
    one.receive(2, &[Message::MemberState(&body)]);
    assert_eq!(
        (one.machine.member_state("n1").version(), one.drops(DropReason::Malformed)),
        (6, 1)
    );
}

#[test]
fn a_list_ends_after_max_members_member_states() {
    for (others, expected) in [(2, (5, 0)), (3, (0, 1))] {
        let mut one = SingleNode::with_members(Config { max_members: 3, ..quiet() }, 2);
        announce(&mut one, 1, Some(RUN));
        let mut deltas: Vec<u8> = (0..others).flat_map(|i| notice(&name(10 + i))).collect();
        deltas.extend(Push::read(&push_of("n1", RUN, 0, 5)).unwrap().1);
        one.receive(2, &[Message::MemberState(&push_with(&deltas))]);
        let version = one.machine.member_state("n1").version();
        assert_eq!((version, one.drops(DropReason::Malformed)), expected, "after {others} maps");
    }
}

#[test]
fn a_received_map_above_one_mib_is_rejected() {
    for (values, expected) in [(15, (6, 0)), (17, (5, 1))] {
        let mut one = with_map();
        one.machine.serve_member_state(&peer(1), &delivery(6, values), one.now).unwrap();
        let version = one.machine.member_state("n1").version();
        assert_eq!((version, one.drops(DropReason::MemberStateLimit)), expected, "{values} values");
    }
}

#[test]
fn a_large_change_does_not_share_its_pull_with_a_small_one() {
    let mut one = with_map();
    let extensions = Extensions::own(&[], false, "", RUN, None);
    one.receive(2, &[Message::announcement(alive("n3", 3, 1), extensions.as_bytes())]);
    one.receive(2, &[Message::MemberState(&push_with(&notice("n1")))]);
    let (first, _) = pulls(&mut one);

    one.receive(2, &[Message::MemberState(&push_with(&notice("n3")))]);
    omit_changes(&mut one, first[0]);
    let (_, mut maps) = pulls(&mut one);
    maps.sort();
    assert_eq!(maps, [["n1"], ["n3"]]);
}

#[test]
fn a_map_does_not_return_at_an_older_version() {
    let mut one = with_map();
    one.receive(1, &[dead("n1", 1, "n1")]);
    assert_eq!(push(&mut one, RUN, 0, 6), 0);
    announce(&mut one, 2, Some(RUN));
    assert_eq!([4, 5].map(|version| push(&mut one, RUN, 0, version)), [0, 5]);
}

#[test]
fn a_record_without_extensions_keeps_the_map_for_five_minutes() {
    let mut one = with_map();
    announce(&mut one, 2, None);
    one.advance(secs(299));
    announce(&mut one, 2, Some(RUN));
    one.advance(secs(100));
    announce(&mut one, 3, None);
    one.advance(secs(299));
    assert_eq!(push(&mut one, RUN, 5, 6), 6);
    one.advance(secs(1));
    assert!(one.machine.member_state("n1").is_empty());
}

#[test]
fn a_push_of_an_unknown_sender_or_with_a_false_name_changes_nothing() {
    let mut one = with_map();
    let body = push_of("n1", RUN, 5, 6);
    one.receive_from(&addr(9).into(), &[Message::MemberState(&body)]);
    one.receive_from(&Peer::named(addr(1), id(1)), &[Message::MemberState(&body)]);
    assert_eq!(one.machine.member_state("n1").version(), 5);
    assert_eq!(one.drops(DropReason::IdentityMismatch), 1);
}

#[test]
fn only_members_can_deliver_a_map() {
    let mut one = with_map();
    for (from, version) in [(peer(9), 5), (Peer::named(addr(1), id(9)), 5), (peer(1), 6)] {
        let result = one.machine.serve_member_state(&from, &delivery(6, 1), one.now);
        assert_eq!(result.is_ok(), version == 6, "{from}");
        assert_eq!(one.machine.member_state("n1").version(), version, "{from}");
    }
}

#[test]
fn a_map_that_a_pull_lists_many_times_is_sent_once() {
    let mut one = with_map();
    let pull = Pull { wants_all: false, delivers: false, large: LargeChanges::Never, server: "n0" };
    let body = pull.encode([Head { member: "n1", run: RUN, version: 0 }; 10].into_iter());
    let response = one.machine.serve_member_state(&peer(2), &body, one.now).unwrap();
    let deltas = member_state::read_answer(&response).unwrap();
    assert_eq!(member_state::read_deltas(deltas, 10).count(), 1);
}

#[test]
fn a_member_that_never_sends_its_large_change_causes_two_pulls() {
    let mut one = with_map();
    one.receive(2, &[Message::MemberState(&push_with(&notice("n1")))]);
    let mut count = 0;
    for _ in 0..10 {
        let (ids, maps) = pulls(&mut one);
        count += maps.len();
        for pull in ids {
            omit_changes(&mut one, pull);
        }
    }
    assert_eq!(count, 2);
}

#[test]
fn a_node_delivers_only_its_own_map_of_this_run() {
    for (member, is_this_run, expected) in [("n0", true, 1), ("n0", false, 0), ("n1", true, 0)] {
        let mut one = with_map();
        one.machine.update_state(&StateBatch::new().set("own", "v"), one.now).unwrap();
        let run = if is_this_run { one.machine.local.run() } else { RUN };
        let request = Push { digest: [0; 3], compare: Compare::Deliver, sender: "n2" };
        let body = request.encode(&Head { member, run, version: 0 }.notice());
        one.sent();
        one.receive(2, &[Message::MemberState(&body)]);
        assert_eq!(one.sent_first(MessageKind::MemberState).len(), expected, "{member}, {run:?}");
    }
}

#[test]
fn forged_versions_of_the_own_map_start_at_most_one_run_per_probe_interval() {
    let mut one = with_map();
    for _ in 0..2 {
        for _ in 0..5 {
            let forged = push_of("n0", one.machine.local.run(), 0, 9);
            one.receive(2, &[Message::MemberState(&forged)]);
        }
        assert_eq!(one.events().iter().filter(|event| **event == Event::Restored).count(), 1);
        one.advance(quiet().probe_interval);
    }
}

#[test]
fn pulls_for_another_node_and_above_the_rate_are_rejected() {
    let mut one = with_map();
    let mut serve = |server, now| {
        let body =
            Pull { wants_all: true, delivers: false, large: LargeChanges::IfNoSmall, server }
                .encode(std::iter::empty());
        one.machine.serve_member_state(&peer(2), &body, now).is_ok()
    };
    let now = Instant::now();
    assert!(!serve("n1", now));
    let served = (0..2000).filter(|_| serve("n0", now)).count();
    assert!((1000..1024).contains(&served), "{served}");
    assert!(serve("n0", now + secs(1)));
    assert_eq!(one.drops(DropReason::TooManyPulls), 2000 - served as u64);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(500)
    })]

    #[test]
    fn damaged_pushes_and_pulls_cause_no_panic(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in 0..6_usize,
    ) {
        let damage = |mut bytes: Vec<u8>| {
            for (at, byte) in &changes {
                *at.get_mut(&mut bytes) = *byte;
            }
            bytes.truncate(bytes.len() - cut);
            bytes
        };
        let mut one = with_map();
        one.machine.update_state(&StateBatch::new().set("own", "v"), one.now).unwrap();
        one.receive(2, &[Message::MemberState(&damage(push_of("n1", RUN, 5, u64::MAX)))]);
        let head = Head { member: "n1", run: RUN, version: 3 };
        let pull = Pull { wants_all: true, delivers: false, large: LargeChanges::IfNoSmall, server: "n0" }.encode([head].into_iter());
        let before = one.machine.stats().drops_total();
        let answer = one.machine.serve_member_state(&peer(2), &damage(pull), one.now);
        prop_assert_eq!(one.machine.stats().drops_total() - before, u64::from(answer.is_err()));
        one.advance(secs(2));
        prop_assert!(one.machine.member_state("n1").version() >= 5);
    }
}
