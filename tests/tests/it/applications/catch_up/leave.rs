//! A member's last broadcasts arrive although it leaves, or its leave fails.

use std::fmt::Debug;
use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, LeaveError};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr;
use tokio::time::{Instant, sleep, timeout};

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

fn assert_unconfirmed(left: Result<(), LeaveError>, case: impl Debug) {
    let is_unconfirmed = matches!(left, Err(LeaveError::BroadcastsUnconfirmed(1..)));
    assert!(is_unconfirmed, "{left:?}, {case:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leave_fails_until_a_member_has_confirmed_the_last_broadcast() {
    for (len, is_quic) in [(SMALL, false), (2600, false), (SMALL, true)] {
        let mut world = Setup { is_quic, ..STATELESS }.start().await;
        world.cut_off(|number| number == 0);
        world.write(0, len).await;
        assert_unconfirmed(world.members[0].0.leave(10 * SECOND).await, (len, is_quic));

        world.cluster.network().heal();
        world.members[0].0.leave(30 * SECOND).await.unwrap();
        world.members[0].0.shutdown().await;
        world.away = Some(0);
        world.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_are_cut_off_together_do_not_confirm_each_others_broadcasts() {
    // During the pause, the members confirm each other's broadcasts before either has left.
    for pause in [Duration::ZERO, 6 * SECOND] {
        let mut world = Setup { size: 5, ..STATELESS }.start().await;
        world.cut_off(|number| number < 2);
        for number in 0..2 {
            world.write(number, 2600).await;
        }
        sleep(pause).await;
        for left in join_all(world.members[..2].iter().map(|it| it.0.leave(10 * SECOND))).await {
            assert_unconfirmed(left, pause);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_from_a_member_that_is_cut_off_too_lasts_only_until_its_leave() {
    let [near, far] = [Duration::from_millis(150), 2 * SECOND];
    for case in [(3, false, near), (12, false, near), (3, true, near), (3, true, far)] {
        let (size, is_quic, round_trip) = case;
        let mut world = Setup { size, is_quic, ..STATELESS }.start().await;
        set_round_trip(&world.cluster, round_trip);
        world.cut_off(|number| number < 2);
        world.write(0, 2600).await;
        sleep(33 * SECOND).await;
        assert!(world.members[0].0.member_count() > 2);
        assert_eq!(world.messages(1), [0]);

        world.members[1].0.leave(10 * SECOND).await.unwrap();
        world.members[1].0.shutdown().await;
        assert_unconfirmed(world.members[0].0.leave(10 * SECOND).await, case);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_undo_the_confirmation_of_a_broadcast_that_has_spread() {
    // Among three, the second peer's confirmation is final. Among five, only time makes it so. In
    // the pair, the outage begins at once, but only the confirmer is missing.
    for (size, pause, is_leave) in [(3, 30, true), (5, 60, true), (2, 2, false)] {
        let mut world = Setup { size, ..STATELESS }.start().await;
        // Make sure that the second member confirms first.
        world.cut_off(|number| number >= 2);
        world.write(0, 2600).await;
        sleep(2 * SECOND).await;
        world.converge().await;
        sleep(pause * SECOND).await;

        world.cut_off(|number| number >= 2 || number == size - 1);
        sleep(if is_leave { 20 * SECOND } else { 300 * SECOND }).await;
        if is_leave {
            world.members[1].0.leave(10 * SECOND).await.unwrap();
        }
        assert_eq!(world.members[0].0.leave(10 * SECOND).await, Ok(()), "{size} members");
    }
}

#[tokio::test(start_paused = true)]
async fn two_members_stop_without_an_error_after_the_crash_of_a_third_that_had_everything() {
    for phase in 0..4 {
        let mut world = STATELESS.start().await;
        sleep(2 * phase * STEP).await;
        for number in 0..3 {
            world.write(number, SMALL).await;
        }
        sleep(12 * SECOND).await;
        world.cluster.network().vanish(addr(2));
        sleep(20 * SECOND).await;

        for left in join_all(world.members[..2].iter().map(|it| it.0.leave(10 * SECOND))).await {
            assert_eq!(left, Ok(()), "phase {phase}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_earlier_scale_down_does_not_look_like_a_cluster_that_stops() {
    let mut world = Setup { size: 7, ..STATELESS }.start().await;
    for (node, _) in &world.members[3..] {
        node.leave(5 * SECOND).await.unwrap();
        node.shutdown().await;
    }
    sleep(10 * SECOND).await;
    world.cut_off(|number| number == 0);
    world.write(0, SMALL).await;
    assert_unconfirmed(world.members[0].0.leave(10 * SECOND).await, ());
}

#[tokio::test(start_paused = true)]
async fn the_last_member_tells_one_that_waits_for_it_of_its_leave() {
    let mut world = Setup { size: 2, ..STATELESS }.start().await;
    world.write(0, 2600).await;
    let [first, last] = [0, 1].map(|number| &world.members[number].0);
    let stop_last = async {
        sleep(STEP / 2).await;
        last.leave(SECOND).await.unwrap();
        last.shutdown().await;
    };
    tokio::join!(biased; first.leave(20 * SECOND), stop_last).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leave_without_a_timeout_ends_although_no_member_responds() {
    let mut world = STATELESS.start().await;
    world.cut_off(|number| number == 0);
    world.write(0, SMALL).await;
    let leaving = timeout(400 * SECOND, world.members[0].0.leave(Duration::MAX));
    assert_unconfirmed(leaving.await.unwrap(), ());
}

#[tokio::test(start_paused = true)]
async fn a_leave_after_the_crash_of_all_peers_gives_that_cause() {
    // The second broadcast has dropped out of the log by the time of the leave.
    for wait in [120, 900] {
        let mut world = STATELESS.start().await;
        world.cut_off(|number| number == 0);
        world.write(0, SMALL).await;
        sleep(wait * SECOND).await;
        assert_eq!(world.members[0].0.member_count(), 1);

        let left = world.members[0].0.leave(10 * SECOND).await;
        let text = left.clone().unwrap_err().to_string();
        assert!(text.contains("crashed") && !text.contains("join"), "{text}");
        assert_unconfirmed(left, wait);
    }
}

#[tokio::test(start_paused = true)]
async fn no_leave_fails_when_a_whole_cluster_stops() {
    for (size, is_quic) in [(2, false), (3, false), (20, false), (6, true)] {
        for (len, pause) in [(SMALL, Duration::ZERO), (2600, Duration::ZERO), (2600, SECOND)] {
            let mut world = Setup { size, is_quic, ..STATELESS }.start().await;
            for number in 0..size {
                world.write(number, len).await;
            }
            sleep(pause).await;
            let stops = world.members.iter().map(async |(node, _)| {
                let left = node.leave(20 * SECOND).await;
                node.shutdown().await;
                assert_eq!(left, Ok(()), "{size} members, {len} B, QUIC: {is_quic}, {pause:?}");
            });
            join_all(stops).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_pair_that_stops_under_packet_loss_reports_no_error() {
    let lossy = LinkConfig { delay: Duration::from_millis(1), loss: 0.05, ..LinkConfig::default() };
    for seed in 0..100 {
        let cluster = Cluster::in_memory(seed);
        let first = cluster.start_at(addr(0), Builder::new(Config::lan("a"))).await;
        let second = cluster.start_at(addr(1), Builder::new(Config::lan("b"))).await;
        second.join(addr(0)).await.unwrap();
        sleep(5 * SECOND).await;

        cluster.network().set_default_link(lossy);
        let stops = [first, second].map(async |node| {
            node.broadcast("last").await.unwrap();
            assert_eq!(node.leave(10 * SECOND).await, Ok(()), "seed {seed}");
            node.shutdown().await;
        });
        join_all(stops).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_leaves_each_keep_their_timeout() {
    let mut world = STATELESS.start().await;
    world.cut_off(|number| number == 0);
    world.write(0, SMALL).await;
    let began = Instant::now();
    let leaves = [20, 10, 15].map(async |seconds| {
        assert_unconfirmed(world.members[0].0.leave(seconds * SECOND).await, seconds);
        assert_eq!(began.elapsed().as_secs(), u64::from(seconds));
    });
    join_all(leaves).await;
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

/// Lets all members but the first broadcast, and leave together after `delay`.
async fn leave_with_broadcasts(world: &mut World, len: usize, delay: Duration) {
    for number in 1..world.members.len() {
        world.write(number, len).await;
    }
    sleep(delay).await;

    let leaves = world.members[1..].iter().map(async |(node, _)| {
        node.leave(20 * SECOND).await.unwrap();
        node.shutdown().await;
    });
    join_all(leaves).await;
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
        leave_with_broadcasts(&mut world, SMALL, Duration::ZERO).await;
        assert_the_first_member_gets_all(&world, size).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn large_broadcasts_survive_the_leave_of_the_members_that_have_confirmed_them() {
    for (size, is_quic) in [(3, false), (24, false), (10, true)] {
        for delay in [Duration::ZERO, 2 * STEP] {
            let mut world = Setup { size, is_quic, ..STATELESS }.start().await;
            leave_with_broadcasts(&mut world, 2600, delay).await;
            assert_the_first_member_gets_all(&world, (size, delay)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_leaving_members_wait_for_the_third_while_it_is_briefly_cut_off() {
    for (len, is_quic) in [(SMALL, false), (2600, false), (2600, true)] {
        let mut world = Setup { is_quic, ..STATELESS }.start().await;
        world.cut_off(|number| number == 0);
        let network = world.cluster.network().clone();
        tokio::spawn(async move {
            sleep(5 * STEP).await;
            network.heal();
        });
        leave_with_broadcasts(&mut world, len, Duration::ZERO).await;
        assert_the_first_member_gets_all(&world, (len, is_quic)).await;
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
