//! A WAN cluster whose members replicate a set through broadcasts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Builder, Bytes, Config, Delegate, Priority, Relation, Stats};
use memberlist_tests::cluster::addr;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

use crate::transports::quic_links;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const STEP: Duration = Duration::from_millis(250);
pub(super) const SMALL: usize = 60;

/// A set of numbers that only grows. Its encoding never repeats, as if it changed constantly.
#[derive(Default)]
pub(super) struct Replica {
    pub(super) items: Mutex<BTreeSet<u32>>,
    /// The items that arrived as messages, in order.
    messages: Mutex<Vec<u32>>,
    encodings: AtomicU32,
    pub(super) read_millis: AtomicU64,
    has_state: bool,
    /// If the delegate supplies the broadcasts, the remaining transmissions of each.
    supplied: Option<Mutex<BTreeMap<u32, u32>>>,
}

pub(super) fn payload(item: u32, len: usize) -> Bytes {
    let mut bytes = item.to_be_bytes().to_vec();
    bytes.resize(len, 0);
    bytes.into()
}

fn item_of(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes[..4].try_into().unwrap())
}

impl Replica {
    pub(super) fn add(&self, item: u32) {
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
pub(super) struct Setup {
    pub(super) size: usize,
    pub(super) is_quic: bool,
    pub(super) has_state: bool,
    pub(super) is_supplied: bool,
}

pub(super) const THREE: Setup =
    Setup { size: 3, is_quic: false, has_state: true, is_supplied: false };
pub(super) const STATELESS: Setup = Setup { has_state: false, ..THREE };

impl Setup {
    /// Returns this setup with three and twelve members, and over QUIC.
    pub(super) fn variants(self) -> [Self; 3] {
        [self, Self { size: 12, ..self }, Self { is_quic: true, ..self }]
    }

    pub(super) async fn start(self) -> World {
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

pub(super) struct World {
    setup: Setup,
    pub(super) cluster: Cluster,
    pub(super) members: Vec<(TestNode, Arc<Replica>)>,
    /// A member that is paused or gone.
    pub(super) away: Option<usize>,
    pub(super) written: u32,
}

impl World {
    pub(super) async fn start(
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
        // A periodic exchange would hide a failure of catch-up.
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

        let reader = Arc::clone(&replica);
        let own = node.clone();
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

    pub(super) async fn add_member(&mut self, seed: usize) -> usize {
        let member = self.start(self.members.len(), seed, |_| {}).await;
        self.members.push(member);
        self.members.len() - 1
    }

    pub(super) fn last(&self) -> usize {
        self.setup.size - 1
    }

    pub(super) async fn write_with(
        &mut self,
        number: usize,
        len: usize,
        relation: Relation<Arc<str>>,
    ) {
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

    pub(super) async fn write(&mut self, number: usize, len: usize) {
        self.write_with(number, len, Relation::Unique).await;
    }

    /// Lets the members write in turn, four times a second.
    pub(super) async fn write_for(&mut self, time: Duration) {
        for step in 0..time.div_duration_f64(STEP) as usize {
            let number = step % self.members.len();
            if self.away != Some(number) {
                self.write(number, SMALL).await;
            }
            sleep(STEP).await;
        }
    }

    pub(super) fn cut_off(&self, is_cut: impl Fn(usize) -> bool) {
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
    pub(super) async fn converge(&self) {
        self.cluster.network().heal();
        let began = Instant::now();
        let mut reunited = began;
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

    pub(super) fn messages(&self, number: usize) -> Vec<u32> {
        self.members[number].1.messages.lock().unwrap().clone()
    }

    pub(super) async fn total(&self, figure: impl Fn(&Stats) -> u64) -> u64 {
        let mut total = 0;
        for (node, _) in self.present() {
            total += figure(&node.stats().await.unwrap());
        }
        total
    }

    /// Counts the whole states that were exchanged or fetched.
    pub(super) async fn states(&self) -> u64 {
        self.total(|stats| stats.user_state_exchanges).await
    }

    pub(super) async fn bytes_sent_in(&self, time: Duration) -> u64 {
        let before = self.total(|stats| stats.bytes_sent).await;
        sleep(time).await;
        self.total(|stats| stats.bytes_sent).await - before
    }
}
