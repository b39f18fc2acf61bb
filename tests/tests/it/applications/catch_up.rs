//! Members get the broadcasts that they have missed, and large ones, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{
    BroadcastError, Builder, Bytes, Config, Delegate, LeaveError, Priority, Relation, SendError,
    Stats, WireFormat,
};
use memberlist_tests::cluster::addr;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

use crate::transports::quic_links;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(250);
const SMALL: usize = 60;
const LARGEST: usize = 64 << 10;

/// A set of numbers that only grows. Its encoding never repeats, as if it changed constantly.
#[derive(Default)]
struct Replica {
    items: Mutex<BTreeSet<u32>>,
    /// The items that arrived as messages, in order.
    messages: Mutex<Vec<u32>>,
    encodings: AtomicU32,
    read_millis: AtomicU64,
    has_state: bool,
    /// If the delegate supplies the broadcasts, the remaining transmissions of each.
    supplied: Option<Mutex<BTreeMap<u32, u32>>>,
}

fn payload(item: u32, len: usize) -> Bytes {
    let mut bytes = item.to_be_bytes().to_vec();
    bytes.resize(len, 0);
    bytes.into()
}

fn item_of(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes[..4].try_into().unwrap())
}

impl Replica {
    fn add(&self, item: u32) {
        let is_new = self.items.lock().unwrap().insert(item);
        if is_new && let Some(supplied) = &self.supplied {
            supplied.lock().unwrap().insert(item, 8);
        }
    }
}

impl Delegate for Replica {
    fn local_state(&self, _: bool) -> Bytes {
        if !self.has_state {
            return Bytes::new();
        }
        let nonce = self.encodings.fetch_add(1, Relaxed);
        let items = self.items.lock().unwrap();
        [&nonce].into_iter().chain(&*items).flat_map(|it| it.to_be_bytes()).collect()
    }

    fn merge_remote_state(&self, state: Bytes, _: bool) {
        self.items.lock().unwrap().extend(state.chunks(4).skip(1).map(item_of));
    }

    fn has_broadcasts(&self) -> bool {
        self.supplied.as_ref().is_some_and(|supplied| !supplied.lock().unwrap().is_empty())
    }

    fn broadcasts(&self, overhead: usize, limit: usize) -> Vec<Bytes> {
        let Some(supplied) = &self.supplied else { return Vec::new() };
        let mut supplied = supplied.lock().unwrap();
        let mut taken = Vec::new();
        for (item, left) in supplied.iter_mut().take(limit / (overhead + SMALL)) {
            *left -= 1;
            taken.push(payload(*item, SMALL));
        }
        supplied.retain(|_, left| *left > 0);
        taken
    }
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    size: usize,
    is_quic: bool,
    has_state: bool,
    is_supplied: bool,
}

const THREE: Setup = Setup { size: 3, is_quic: false, has_state: true, is_supplied: false };
const STATELESS: Setup = Setup { has_state: false, ..THREE };

impl Setup {
    /// Returns this setup with three and twelve members, and over QUIC.
    fn variants(self) -> [Self; 3] {
        [self, Self { size: 12, ..self }, Self { is_quic: true, ..self }]
    }

    async fn start(self) -> World {
        let cluster = if self.is_quic { quic_links::cluster() } else { Cluster::in_memory(1) };
        let delay = Duration::from_millis(75);
        cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });

        let mut world = World { setup: self, cluster, members: Vec::new(), away: None, written: 0 };
        for number in 0..self.size {
            let member = world.start(number, 0, |_| {}).await;
            world.members.push(member);
        }
        sleep(40 * SECOND).await;
        world
    }
}

struct World {
    setup: Setup,
    cluster: Cluster,
    members: Vec<(TestNode, Arc<Replica>)>,
    /// A member that is paused or gone.
    away: Option<usize>,
    written: u32,
}

impl World {
    async fn start(
        &self,
        number: usize,
        seed: usize,
        change: impl FnOnce(&mut Config),
    ) -> (TestNode, Arc<Replica>) {
        let Setup { is_quic, has_state, is_supplied, .. } = self.setup;
        let supplied = is_supplied.then(Mutex::default);
        let replica = Arc::new(Replica { has_state, supplied, ..Replica::default() });
        let mut config = Config::wan(format!("n{number}"));
        config.protocol.zone = format!("z{}", number % 3);
        // No periodic exchange may stand in for catch-up.
        config.protocol.push_pull_interval = 86_400 * SECOND;
        change(&mut config);

        let (builder, mut messages) =
            Builder::new(config).shared_delegate(replica.clone()).messages();
        let node = if is_quic {
            let transport = Inner::Quic(quic_links::bind(&self.cluster, number));
            self.cluster.start_over(transport, builder).await
        } else {
            self.cluster.start_at(addr(number), builder).await
        };
        if number != seed {
            node.join(addr(seed)).await.unwrap();
        }

        let (reader, own) = (Arc::clone(&replica), node.clone());
        tokio::spawn(async move {
            while let Some(message) = messages.next().await {
                reader.add(item_of(&message.payload));
                if is_supplied {
                    own.broadcasts_available().await.unwrap();
                } else {
                    reader.messages.lock().unwrap().push(item_of(&message.payload));
                }
                if let millis @ 1.. = reader.read_millis.load(Relaxed) {
                    sleep(Duration::from_millis(millis)).await;
                }
            }
        });
        (node, replica)
    }

    async fn add_member(&mut self, seed: usize) -> usize {
        let member = self.start(self.members.len(), seed, |_| {}).await;
        self.members.push(member);
        self.members.len() - 1
    }

    fn last(&self) -> usize {
        self.setup.size - 1
    }

    async fn write_with(&mut self, number: usize, len: usize, relation: Relation<Arc<str>>) {
        let (node, replica) = &self.members[number];
        replica.add(self.written);
        if self.setup.is_supplied {
            node.broadcasts_available().await.unwrap();
        } else {
            let payload = payload(self.written, len);
            node.broadcast_with(payload, relation, Priority::Normal).await.unwrap();
        }
        self.written += 1;
    }

    async fn write(&mut self, number: usize, len: usize) {
        self.write_with(number, len, Relation::Unique).await;
    }

    /// Lets the members write in turn, four times a second.
    async fn write_for(&mut self, time: Duration) {
        for step in 0..time.div_duration_f64(STEP) as usize {
            let number = step % self.members.len();
            if self.away != Some(number) {
                self.write(number, SMALL).await;
            }
            sleep(STEP).await;
        }
    }

    fn cut_off(&self, is_cut: impl Fn(usize) -> bool) {
        let side = |is| (0..self.members.len()).filter(|it| is_cut(*it) == is).map(addr).collect();
        let [inside, outside]: [Vec<_>; 2] = [true, false].map(side);
        self.cluster.network().partition(&inside, &outside);
    }

    fn present(&self) -> impl Iterator<Item = &(TestNode, Arc<Replica>)> {
        let numbered = self.members.iter().enumerate();
        numbered.filter(|(number, _)| self.away != Some(*number)).map(|(_, member)| member)
    }

    /// Heals the network. Within 5 s of their reunion, all members must have all items, and none
    /// twice.
    async fn converge(&self) {
        self.cluster.network().heal();
        let (began, mut reunited) = (Instant::now(), Instant::now());
        let count = |replica: &Replica| replica.items.lock().unwrap().len();
        while self.present().any(|(_, replica)| count(replica) < self.written as usize) {
            if self.present().any(|(node, _)| node.member_count() < self.present().count()) {
                reunited = Instant::now();
            }
            let counts = Vec::from_iter(self.present().map(|(_, replica)| count(replica)));
            let is_late = reunited.elapsed() > 5 * SECOND || began.elapsed() > 120 * SECOND;
            assert!(!is_late, "{counts:?} of {} items, {:?}", self.written, self.setup);
            sleep(STEP / 5).await;
        }
        for number in 0..self.members.len() {
            let messages = self.messages(number);
            assert_eq!(messages.len(), BTreeSet::from_iter(&messages).len(), "{:?}", self.setup);
        }
    }

    fn messages(&self, number: usize) -> Vec<u32> {
        self.members[number].1.messages.lock().unwrap().clone()
    }

    async fn total(&self, figure: impl Fn(&Stats) -> u64) -> u64 {
        let mut total = 0;
        for (node, _) in self.present() {
            total += figure(&node.stats().await.unwrap());
        }
        total
    }

    /// Counts the whole states that were exchanged or fetched.
    async fn states(&self) -> u64 {
        self.total(|stats| stats.user_state_exchanges).await
    }

    async fn bytes_sent_in(&self, time: Duration) -> u64 {
        let before = self.total(|stats| stats.bytes_sent).await;
        sleep(time).await;
        self.total(|stats| stats.bytes_sent).await - before
    }
}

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
        assert!(world.total(|stats| stats.broadcasts_pulled).await > 0 || setup.is_quic);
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
    assert!(after * 100 <= before * 103, "{before} B, then {after} B");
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

#[tokio::test(start_paused = true)]
async fn a_burst_passes_lost_members_without_a_pull() {
    let mut world = Setup { size: 0, ..STATELESS }.start().await;
    for number in 0..20 {
        // With one random receiver, members depend on their predecessors.
        let change = |config: &mut Config| {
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
