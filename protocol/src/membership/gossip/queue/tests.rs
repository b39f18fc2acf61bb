//! The queue of broadcasts without a state machine.

use proptest::prelude::*;

use super::*;

type Queue = BroadcastQueue<String, usize>;
const NATIVE: Dialect = Dialect::Native;

fn bytes<'p>(part: &Part<'p>) -> &'p [u8] {
    match part {
        Part::Encoded(bytes) => bytes,
        Part::Alive(..) => unreachable!("none is queued"),
    }
}

fn native(bytes: impl AsRef<[u8]>) -> Encoded {
    Encoded::new(NATIVE, bytes.as_ref())
}

fn named(queue: &mut Queue, name: &str, len: usize, tag: usize) -> Vec<usize> {
    let mut replaced = Vec::new();
    let relation = Relation::Named(name.to_owned());
    queue.push(native(vec![tag as u8; len]), relation, tag, |tag| replaced.push(tag));
    replaced
}

fn take(queue: &mut Queue, budget: usize, limit: u32) -> (Vec<usize>, Vec<usize>) {
    let (mut got, mut done) = (Vec::new(), Vec::new());
    let take = |part: Part<'_>, _: &usize| {
        got.push(bytes(&part)[0] as usize);
        true
    };
    let space = Space { dialect: NATIVE, overhead: 2, budget };
    queue.take(space, (u32::MAX, |_: &_| true), |_| Some(limit), take, |tag| done.push(tag));
    (got, done)
}

#[test]
fn least_transmitted_then_largest_then_newest() {
    let mut queue = Queue::new(0);
    named(&mut queue, "a", 10, 0);
    named(&mut queue, "b", 20, 1);
    named(&mut queue, "c", 20, 2);
    assert_eq!(take(&mut queue, 1000, 9).0, [2, 1, 0]);
    named(&mut queue, "d", 5, 3);
    assert_eq!(take(&mut queue, 30, 9).0, [3, 2]);
    assert_eq!(take(&mut queue, 30, 9).0, [1, 3]);
}

#[test]
fn an_item_is_sent_as_often_as_the_limit_says() {
    let mut queue = Queue::new(0);
    named(&mut queue, "a", 10, 7);
    assert_eq!(take(&mut queue, 100, 3), (vec![7], vec![]));
    assert_eq!(take(&mut queue, 100, 3), (vec![7], vec![]));
    assert_eq!(take(&mut queue, 100, 3), (vec![7], vec![7]));
    assert_eq!(take(&mut queue, 100, 3), (vec![], vec![]));
    assert_eq!((queue.len(), queue.bytes()), (0, 0));
}

#[test]
fn the_queue_frees_memory_after_a_burst_even_if_it_is_never_empty() {
    let mut queue = Queue::new(0);
    for i in 0..10_000 {
        named(&mut queue, &i.to_string(), 10, i % 200);
    }
    assert!(queue.items.capacity() >= 10_000);
    while queue.len() > 1 {
        take(&mut queue, 1000, 1);
        named(&mut queue, "another", 10, 1);
    }
    assert!(queue.items.capacity() <= 4 + KEPT_PLACES, "{}", queue.items.capacity());
}

#[test]
fn a_newer_update_replaces_the_older_one_of_its_name() {
    let mut queue = Queue::new(0);
    assert!(named(&mut queue, "a", 10, 1).is_empty());
    assert_eq!(named(&mut queue, "a", 30, 2), [1]);
    assert_eq!(take(&mut queue, 1000, 3).0, [2]);
    assert_eq!(named(&mut queue, "a", 5, 3), [2]);
    assert_eq!((queue.len(), queue.bytes()), (1, 5));
}

#[test]
fn unique_broadcasts_stay_and_invalidating_ones_are_compared() {
    let mut queue = Queue::new(0);
    let mut replaced = Vec::new();
    queue.push(native(b"x1".as_slice()), Relation::Unique, 1, |_| unreachable!());
    named(&mut queue, "x", 2, 2);
    let same_first = |first: u8| Relation::Invalidating(Box::new(move |b: &[u8]| b[0] == first));
    queue.push(native(b"x3".as_slice()), same_first(b'x'), 3, |_| unreachable!());
    queue.push(native(b"y4".as_slice()), same_first(b'y'), 4, |_| unreachable!());
    queue.push(native(b"x5".as_slice()), same_first(b'x'), 5, |tag| replaced.push(tag));
    assert_eq!((replaced, queue.len()), (vec![3], 4));
}

#[test]
fn each_format_gets_its_own_bytes() {
    let mut queue = Queue::new(0);
    let both = Encoded::joined(&[[1; 20], [2; 20]].concat(), 10);
    queue.push(both, Relation::Unique, 0, |_| unreachable!());
    queue.push(native(vec![3; 20]), Relation::Unique, 1, |_| unreachable!());
    let mut taken = |dialect, budget, room: usize| {
        let mut got = Vec::new();
        let take = |part: Part<'_>, tag: &usize| {
            let fits = got.len() < room;
            if fits {
                got.push((*tag, bytes(&part).len()));
            }
            fits
        };
        let space = Space { dialect, overhead: 2, budget };
        let used =
            queue.take(space, (u32::MAX, |_: &_| true), |_| Some(9), take, |_| unreachable!());
        (got, used)
    };
    assert_eq!(taken(Dialect::Hashicorp, 1000, 9), (vec![(0, 30)], 32));
    // The first one fits and has not been sent. The second one does not fit.
    assert_eq!(taken(NATIVE, 1000, 1), (vec![(1, 20)], 22));
    assert_eq!(taken(NATIVE, 1000, 9), (vec![(0, 10), (1, 20)], 34));
    // An item is taken if it fits in the format of the packet.
    assert_eq!(taken(Dialect::Hashicorp, 31, 9), (vec![], 0));
}

#[test]
fn pruning_drops_the_most_transmitted() {
    let mut queue = Queue::new(0);
    named(&mut queue, "a", 10, 1);
    take(&mut queue, 100, 9);
    named(&mut queue, "b", 10, 2);
    named(&mut queue, "c", 10, 3);
    let mut dropped = Vec::new();
    queue.prune(1, |tag| dropped.push(tag));
    assert_eq!((dropped, take(&mut queue, 100, 9).0), (vec![1, 2], vec![3]));
}

#[test]
fn fresh_items_above_the_budget_wait_for_the_next_call() {
    let mut queue = Queue::new(0);
    for tag in 0..3 {
        named(&mut queue, &tag.to_string(), 10, tag);
    }
    let mut take_fresh = || {
        let mut got = Vec::new();
        queue.take_fresh(
            20,
            |_| true,
            9,
            |_, tag| {
                got.push(*tag);
                1
            },
        );
        got
    };
    assert_eq!(take_fresh(), [0, 1]);
    assert_eq!(take_fresh(), [2]);
}

proptest! {
    #[test]
    fn never_over_budget_never_twice_and_never_lost(
        items in prop::collection::vec((0u8..20, 1usize..60), 1..40),
        budgets in prop::collection::vec(0usize..150, 1..60),
        limit in 1u32..6,
    ) {
        let mut queue = BroadcastQueue::<u8, usize>::new(1);
        let (mut sent, mut ended) = (vec![0u32; items.len()], vec![false; items.len()]);
        for (tag, (name, len)) in items.iter().enumerate() {
            let mut bytes = vec![0; (*len).max(2)];
            bytes[..2].copy_from_slice(&(tag as u16).to_be_bytes());
            queue.push(native(bytes), Relation::Named(*name), tag, |old| ended[old] = true);
        }
        for budget in budgets {
            let mut got = Vec::new();
            let take = |part: Part<'_>, _: &usize| {
                let b = bytes(&part);
                got.push((u16::from_be_bytes([b[0], b[1]]) as usize, b.len()));
                true
            };
            let space = Space { dialect: NATIVE, overhead: 3, budget };
            let done = |tag: usize| ended[tag] = true;
            let used = queue.take(space, (u32::MAX, |_: &_| true), |_| Some(limit), take, done);
            prop_assert!(used <= budget);
            prop_assert_eq!(used, got.iter().map(|(_, len)| len + 3).sum::<usize>());
            for (tag, _) in &got {
                sent[*tag] += 1;
            }
            got.sort();
            got.dedup();
            prop_assert!(got.iter().all(|(tag, _)| sent[*tag] <= limit));
            let waiting = queue.iter().map(|(bytes, _)| bytes.len()).sum::<usize>();
            prop_assert_eq!(waiting, queue.bytes());
        }
        for (_, tag) in queue.iter() {
            prop_assert!(!ended[*tag]);
        }
        prop_assert_eq!(queue.len(), ended.iter().filter(|e| !**e).count());
    }
}
