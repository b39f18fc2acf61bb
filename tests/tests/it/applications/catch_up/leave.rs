//! A member's last broadcasts arrive although it leaves, or its leave fails.

use std::fmt::Debug;
use std::time::Duration;

use futures::future::join_all;
use memberlist::LeaveError;
use tokio::time::{Instant, sleep};

use super::LARGEST;
use super::world::{SECOND, SMALL, STATELESS, STEP, Setup, World};
use crate::transports::quic_links::set_round_trip;

#[tokio::test(start_paused = true)]
async fn large_broadcasts_reach_a_joiner_and_survive_their_origins_leave() {
    for setup in STATELESS.variants() {
        let mut world = setup.start().await;
        world.add_member(world.last()).await;
        world.write(world.last(), 2600).await;
        world.converge().await;

        world.write(1, LARGEST).await;
        world.members[1].0.leave(5 * SECOND).await.unwrap();
        world.members[1].0.shutdown().await;
        world.away = Some(1);
        world.converge().await;
        // Each member has pulled one copy of each, and the origins none.
        let copies = world.total(|stats| stats.broadcasts_pulled + stats.broadcasts_repeated).await;
        assert_eq!(copies, 2 * setup.size as u64 - 1, "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leave_fails_if_no_member_has_pulled_a_large_broadcast() {
    let mut world = STATELESS.start().await;
    world.cut_off(|number| number == 0);
    world.write(0, 2600).await;
    let left = world.members[0].0.leave(5 * SECOND).await;
    assert!(matches!(left, Err(LeaveError::BroadcastsUnsent { unsent: 1, .. })), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn broadcasts_just_before_a_leave_survive_a_brief_outage() {
    for setup in STATELESS.variants() {
        let mut world = setup.start().await;
        world.cut_off(|number| number == 0);
        for _ in 0..20 {
            world.write(0, SMALL).await;
        }
        let leaving = world.members[0].0.clone();
        tokio::spawn(async move {
            leaving.leave(10 * SECOND).await.unwrap();
            leaving.shutdown().await;
        });
        world.away = Some(0);
        sleep(STEP).await;
        world.converge().await;
    }
}

/// Lets all but the first `staying` members broadcast, and leave together after `delay`. Returns
/// how long the leaves took.
async fn leave_together(
    world: &mut World,
    staying: usize,
    len: usize,
    delay: Duration,
) -> Duration {
    for number in staying..world.members.len() {
        world.write(number, len).await;
    }
    sleep(delay).await;

    let began = Instant::now();
    let leaves = world.members[staying..].iter().map(async |(node, _)| {
        node.leave(20 * SECOND).await.unwrap();
        node.shutdown().await;
    });
    join_all(leaves).await;
    began.elapsed()
}

async fn assert_the_first_member_gets_all(world: &World, case: impl Debug) {
    sleep(5 * SECOND).await;
    let mut messages = world.messages(0);
    messages.sort_unstable();
    assert_eq!(messages, Vec::from_iter(0..world.written), "{case:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn small_broadcasts_reach_the_only_member_that_stays_if_all_others_leave_at_once() {
    for (size, is_quic) in [(3, false), (24, false), (10, true)] {
        let mut world = Setup { size, is_quic, ..STATELESS }.start().await;
        set_round_trip(&world.cluster, 2 * SECOND);
        leave_together(&mut world, 1, SMALL, Duration::ZERO).await;
        assert_the_first_member_gets_all(&world, size).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn large_broadcasts_survive_the_leave_of_the_members_that_have_confirmed_them() {
    for (size, is_quic) in [(3, false), (24, false), (10, true)] {
        for delay in [Duration::ZERO, 2 * STEP] {
            let mut world = Setup { size, is_quic, ..STATELESS }.start().await;
            leave_together(&mut world, 1, 2600, delay).await;
            assert_the_first_member_gets_all(&world, (size, delay)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_cluster_leaves_quickly_after_broadcasting() {
    for (len, limit) in [(SMALL, 3 * SECOND), (2600, 5 * SECOND)] {
        let mut world = Setup { size: 12, ..STATELESS }.start().await;
        let elapsed = leave_together(&mut world, 0, len, Duration::ZERO).await;
        assert!(elapsed < limit, "{elapsed:?} with {len} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_members_confirm_a_leavers_last_broadcast_without_a_second_request() {
    for phase in 0..8 {
        let mut world = STATELESS.start().await;
        world.write(0, SMALL).await;
        sleep(40 * SECOND).await;
        for number in [1, 2] {
            world.members[number].0.leave(5 * SECOND).await.unwrap();
            world.members[number].0.shutdown().await;
            world.members[number] = world.start(number, 0, |_| {}).await;
        }
        sleep(10 * SECOND + phase * STEP).await;

        world.write(0, SMALL).await;
        let began = Instant::now();
        world.members[0].0.leave(10 * SECOND).await.unwrap();
        assert!(began.elapsed() < SECOND, "{:?} in phase {phase}", began.elapsed());
        assert_eq!([1, 2].map(|number| world.messages(number)), [[1], [1]]);
    }
}
