//! Members get the broadcasts that they have missed, and large ones, in virtual time.

mod leave;
mod load;
mod trees;
mod world;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use memberlist::memory::LinkConfig;
use memberlist::{BroadcastError, Config, Finding, Priority, Relation, SendError, WireFormat};
use memberlist_tests::cluster::addr;
use tokio::time::{Instant, sleep};

use self::world::{SECOND, SMALL, STATELESS, STEP, Setup, THREE, World, payload};

const LARGEST: usize = 64 << 10;

#[tokio::test(start_paused = true)]
async fn repeated_cuts_converge_without_a_whole_state() {
    // A zone, a cut across the zones, and one flapping member.
    let sides: [fn(usize) -> bool; 3] = [|it| it % 3 == 0, |it| it == 1 || it > 8, |it| it == 2];
    for setup in THREE.variants() {
        let mut world = setup.start().await;
        for (side, seconds) in sides.into_iter().zip([10, 10, 6]).cycle().take(6) {
            world.write_for(20 * SECOND).await;
            world.cut_off(side);
            world.write_for(seconds * SECOND).await;
            world.converge().await;
        }
        assert_eq!(world.states().await, 0, "{setup:?}");
        assert!(world.total(|stats| stats.broadcasts_pulled).await > 0, "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_were_declared_dead_get_even_the_oldest_broadcasts() {
    for setup in STATELESS.variants() {
        let mut world = setup.start().await;
        world.cut_off(|number| number % 3 == 0);
        world.write_for(5 * SECOND).await;
        sleep(200 * SECOND).await;
        assert!(world.members[1].0.member_count() < setup.size);
        world.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_member_catches_up_without_a_whole_state() {
    for setup in THREE.variants() {
        let mut world = setup.start().await;
        world.write_for(10 * SECOND).await;
        world.away = Some(2);
        world.cluster.network().freeze(addr(2));
        world.write_for(8 * SECOND).await;
        world.cluster.network().thaw(addr(2));
        world.away = None;
        world.converge().await;
        sleep(20 * SECOND).await;
        assert_eq!(world.states().await, 0, "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_broadcast_survives_a_cut_that_fails_no_probe() {
    for setup in STATELESS.variants() {
        let mut world = setup.start().await;
        world.cut_off(|number| number == 2);
        world.write(0, SMALL).await;
        sleep(4 * SECOND).await;
        world.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn broadcasts_outlive_their_origin() {
    for setup in STATELESS.variants() {
        let mut world = setup.start().await;
        world.cut_off(|number| number == 2);
        world.write(0, SMALL).await;
        world.write(0, 3000).await;
        sleep(3 * SECOND).await;
        world.cluster.network().crash(addr(0));
        world.away = Some(0);
        sleep(4 * SECOND).await;
        world.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_that_starts_during_a_cut_gets_the_state_but_no_old_broadcast() {
    for setup in THREE.variants() {
        let mut world = setup.start().await;
        world.write_for(10 * SECOND).await;
        world.cluster.network().partition(
            &[addr(2), addr(setup.size)],
            &Vec::from_iter((0..setup.size).filter(|number| *number != 2).map(addr)),
        );
        world.write(0, SMALL).await;
        sleep(6 * SECOND).await;
        let joiner = world.add_member(2).await;
        sleep(3 * SECOND).await;

        world.converge().await;
        sleep(10 * SECOND).await;
        assert_eq!(world.messages(joiner), [0; 0], "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_joiner_needs_no_second_state_for_earlier_broadcasts() {
    for (setup, quiet_seconds) in THREE.variants().into_iter().flat_map(|it| [(it, 3), (it, 310)]) {
        let mut world = setup.start().await;
        world.write_for(5 * SECOND).await;
        sleep(quiet_seconds * SECOND).await;
        let joiner = world.add_member(1).await;
        sleep(10 * SECOND).await;

        let first = world.written;
        for number in 0..3 {
            world.write(number, SMALL).await;
            sleep(5 * SECOND).await;
        }
        assert_eq!(world.messages(joiner), [first, first + 1, first + 2], "{setup:?}");
        assert_eq!(world.states().await, 0, "{setup:?} after {quiet_seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_value_never_follows_its_replacement() {
    for setup in [STATELESS, Setup { size: 12, ..STATELESS }] {
        let mut world = setup.start().await;
        world.cut_off(|number| number == 2);
        for pair in 0..8 {
            if pair == 7 {
                sleep(5 * SECOND).await;
                world.cluster.network().heal();
            }
            world.write_with(0, SMALL, Relation::Named("key".into())).await;
            world.write_with(1, SMALL, Relation::Invalidating(Box::new(|_| true))).await;
            sleep(SECOND).await;
        }
        sleep(10 * SECOND).await;
        assert_eq!(BTreeSet::from_iter(world.messages(2)), [14, 15].into(), "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_from_before_a_restart_never_follows_its_replacement() {
    let mut world = STATELESS.start().await;
    world.cut_off(|number| number == 2);
    world.write_with(0, SMALL, Relation::Named("key".into())).await;
    sleep(3 * SECOND).await;
    world.cluster.network().crash(addr(0));
    world.members[0].0.shutdown().await;
    world.members[0] = world.start(0, 1, |_| {}).await;

    world.cluster.network().heal();
    world.write_with(0, SMALL, Relation::Named("key".into())).await;
    sleep(20 * SECOND).await;
    assert_eq!(world.messages(2).last(), Some(&1));
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_with_a_small_queue_gets_a_whole_missed_burst() {
    let mut world = Setup { size: 2, ..STATELESS }.start().await;
    let member = world.start(2, 0, |config| config.message_capacity = 8).await;
    member.1.read_millis.store(5, Relaxed);
    world.members.push(member);
    sleep(10 * SECOND).await;

    world.cut_off(|number| number == 2);
    for _ in 0..3000 {
        world.write(0, SMALL).await;
    }
    sleep(8 * SECOND).await;
    world.cluster.network().heal();
    sleep(60 * SECOND).await;
    assert_eq!(world.messages(2), Vec::from_iter(0..3000));
}

#[tokio::test(start_paused = true)]
async fn one_whole_state_covers_what_no_log_holds() {
    for setup in [THREE, Setup { is_quic: true, ..THREE }] {
        let mut world = setup.start().await;
        world.cut_off(|number| number == 2);
        for _ in 0..70 {
            world.write(0, LARGEST).await;
        }
        sleep(2 * SECOND).await;
        world.converge().await;
        sleep(20 * SECOND).await;
        assert!(!world.messages(2).contains(&0), "the log holds more than its limit");
        assert_eq!(world.total(|stats| stats.broadcast_state_fetches).await, 1, "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_streams_are_reported_and_only_delay_a_large_broadcast() {
    let mut world = STATELESS.start().await;
    let open = LinkConfig { delay: STEP / 2, ..LinkConfig::default() };
    world.cluster.network().set_default_link(LinkConfig { streams_ok: false, ..open });
    world.write(0, 2600).await;
    world.write(0, SMALL).await;
    sleep(60 * SECOND).await;
    for number in [1, 2] {
        assert_eq!(world.messages(number), [1]);
        let findings = world.members[number].0.health().await.unwrap().findings;
        assert!(findings.contains(&Finding::StreamsBlocked("n0".parse().unwrap())), "{findings:?}");
    }

    world.cluster.network().set_default_link(open);
    world.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_keeps_its_newest_large_broadcasts_for_the_first_joiner() {
    let mut world = Setup { size: 1, ..STATELESS }.start().await;
    for _ in 0..200 {
        world.write(0, LARGEST).await;
    }
    sleep(600 * SECOND).await;
    let joiner = world.add_member(0).await;
    sleep(30 * SECOND).await;
    // The queue holds the bytes of 4,096 packets.
    assert_eq!(world.messages(joiner), Vec::from_iter(113..200));
}

#[tokio::test(start_paused = true)]
async fn the_rate_limit_applies_to_large_broadcasts() {
    let mut world = Setup { size: 12, ..STATELESS }.start().await;
    let began = Instant::now();
    for _ in 0..30 {
        world.write(0, LARGEST).await;
    }
    // At 1 MB/s, the copies for at least five receivers take 0.33 s.
    assert!(began.elapsed() > 8 * SECOND, "{:?}", began.elapsed());
    world.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_large_broadcast_is_refused_with_the_member_that_cannot_pull_it() {
    let world = STATELESS.start().await;
    let node = &world.members[0].0;
    let too_large = |result| match result {
        Err(SendError::Broadcast(BroadcastError::TooLarge { limit, .. })) => limit,
        other => panic!("{other:?}"),
    };
    assert_eq!(too_large(node.broadcast(payload(0, LARGEST + 1)).await), LARGEST);
    let relation = Relation::Invalidating(Box::new(|_| false));
    let invalidating = node.broadcast_with(payload(0, 2600), relation, Priority::Normal).await;
    let limit = too_large(invalidating);

    let mixed = |config: &mut Config| config.protocol.wire_format = WireFormat::Mixed;
    let (other, _) = world.start(3, 3, mixed).await;
    node.join(other.addr()).await.unwrap();
    let refused = SendError::LargeBroadcastUnsupported { member: "n3".into(), len: 2600, limit };
    assert_eq!(node.broadcast(payload(0, 2600)).await, Err(refused));

    other.leave(5 * SECOND).await.unwrap();
    sleep(5 * SECOND).await;
    node.broadcast(payload(0, 2600)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn copies_are_halved_only_while_every_member_can_catch_up() {
    let mut world = Setup { size: 0, ..STATELESS }.start().await;
    let without_zones = |config: &mut Config| config.protocol.zone.clear();
    for number in 0..12 {
        let member = world.start(number, 0, without_zones).await;
        world.members.push(member);
    }
    let copies = async |world: &mut World, relation| {
        sleep(20 * SECOND).await;
        let before = world.total(|stats| stats.broadcasts_repeated).await;
        world.write_with(0, SMALL, relation).await;
        sleep(20 * SECOND).await;
        1 + (world.total(|stats| stats.broadcasts_repeated).await - before) / 12
    };

    assert!(copies(&mut world, Relation::Unique).await <= 6);
    assert!(copies(&mut world, Relation::Invalidating(Box::new(|_| false))).await >= 10);

    let mixed = |config: &mut Config| config.protocol.wire_format = WireFormat::Mixed;
    let (other, _) = world.start(12, 12, mixed).await;
    world.members[0].0.join(other.addr()).await.unwrap();
    assert!(copies(&mut world, Relation::Unique).await >= 10);
}

#[tokio::test(start_paused = true)]
async fn traffic_is_idle_again_thirty_seconds_after_the_last_broadcast() {
    let mut world = Setup { size: 12, ..STATELESS }.start().await;
    let before = world.bytes_sent_in(60 * SECOND).await;
    world.write_for(10 * SECOND).await;
    world.write(0, LARGEST).await;
    sleep(30 * SECOND).await;
    let after = world.bytes_sent_in(60 * SECOND).await;
    // A few old heads keep travelling with the pings.
    assert!(after * 100 <= before * 112, "{before} B, then {after} B");
}

#[tokio::test(start_paused = true)]
async fn an_occasional_broadcaster_keeps_the_repair_of_its_other_changes() {
    for setup in THREE.variants() {
        let mut world = setup.start().await;
        world.write(0, SMALL).await;
        sleep(3 * SECOND).await;
        world.cut_off(|number| number % 3 == 0);
        world.members[1].1.add(world.written);
        world.written += 1;
        sleep(10 * SECOND).await;
        world.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn supplied_broadcasts_are_repaired_after_cuts_and_cheaply_after_a_pause() {
    for setup in (Setup { is_supplied: true, ..THREE }).variants() {
        let mut world = setup.start().await;
        world.away = Some(2);
        world.cluster.network().freeze(addr(2));
        world.write_for(8 * SECOND).await;
        world.cluster.network().thaw(addr(2));
        world.away = None;
        world.converge().await;
        sleep(20 * SECOND).await;
        assert!(world.states().await < setup.size as u64, "{setup:?}");

        for _ in 0..2 {
            world.cut_off(|number| number % 3 == 0);
            world.write_for(10 * SECOND).await;
            world.converge().await;
            sleep(20 * SECOND).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn queued_broadcasts_are_sent_after_rounds_are_disabled() {
    let mut world = Setup { size: 1, ..STATELESS }.start().await;
    world.write(0, SMALL).await;
    world.write(0, SMALL).await;
    let mut protocol = Config::wan("n0").protocol;
    protocol.zone = "z0".into();
    protocol.user_broadcast_bytes_per_second = 0;
    world.members[0].0.reconfigure(protocol).await.unwrap();
    world.add_member(0).await;
    world.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_asks_a_second_log_if_the_first_is_a_newcomers() {
    for heal_delay in 0..8 {
        let mut world = STATELESS.start().await;
        world.cut_off(|number| number == 2);
        world.write_for(SECOND / 2).await;
        sleep(3 * SECOND).await;
        world.members[1].0.leave(5 * SECOND).await.unwrap();
        world.members[1].0.shutdown().await;
        world.members[1] = world.start(1, 0, |_| {}).await;

        // The new process isn't meant to get the old broadcasts.
        world.members[1].1.items.lock().unwrap().extend(0..world.written);
        sleep(3 * SECOND + heal_delay * STEP).await;
        world.converge().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_missed_broadcast_is_found_among_more_origins_than_a_ping_holds() {
    // Smaller packets hold fewer heads.
    for (size, packet_bytes, phase) in [(90, 1400, 0), (46, 1024, 0), (46, 1024, 5)] {
        let mut world = Setup { size: 0, ..STATELESS }.start().await;
        for number in 0..size {
            let limit = |config: &mut Config| config.protocol.max_packet_bytes = packet_bytes;
            let member = world.start(number, 0, limit).await;
            world.members.push(member);
        }
        sleep(40 * SECOND + phase * STEP).await;

        world.cut_off(|number| number == 2);
        world.write(0, SMALL).await;
        sleep(SECOND / 2).await;
        world.cluster.network().heal();
        for number in 1..size {
            world.write(number, SMALL).await;
        }
        world.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn constant_replacements_cause_no_duplicates_of_other_broadcasts() {
    let mut world = STATELESS.start().await;
    for _ in 0..12 {
        for _ in 0..5000 {
            world.write_with(0, SMALL, Relation::Named("hot".into())).await;
        }
        world.write_with(0, SMALL, Relation::Invalidating(Box::new(|_| false))).await;
        sleep(STEP / 5).await;
    }
    sleep(10 * SECOND).await;
    let messages = world.messages(1);
    assert_eq!(messages.iter().filter(|item| *item % 5001 == 5000).count(), 12);
}

#[tokio::test(start_paused = true)]
async fn a_burst_in_rounds_passes_lost_members_without_a_pull() {
    let mut world = Setup { size: 0, ..STATELESS }.start().await;
    for number in 0..20 {
        // Without delta sync, there are no trees. With one random receiver in a round, members
        // depend on their predecessors.
        let change = |config: &mut Config| {
            config.protocol.delta_sync = false;
            config.protocol.zone.clear();
            config.protocol.gossip_nodes = 1;
        };
        let member = world.start(number, 0, change).await;
        world.members.push(member);
    }
    sleep(40 * SECOND).await;
    let lost = [2, 5, 8, 12, 16];
    world.cut_off(|number| lost.contains(&number));

    for _ in 0..5 {
        world.write(0, 800).await;
        world.write(0, 800).await;
        sleep(3 * SECOND).await;
    }
    for number in (1..20).filter(|number| !lost.contains(number)) {
        assert_eq!(world.messages(number).len(), 10);
    }
    assert_eq!(world.total(|stats| stats.broadcasts_pulled).await, 0);
}
