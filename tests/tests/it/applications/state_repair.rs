//! Application state converges within seconds after a cut or a merge, in virtual time.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Builder, Bytes, Config, Delegate, Member};
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

use crate::transports::quic_links;

const SECOND: Duration = Duration::from_secs(1);
const REGIONS: usize = 3;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Encoding {
    Exact,
    /// Each encoding differs, as with a timestamp.
    Noisy,
    Padded(usize),
    Empty,
}

/// A set that only grows. Nothing broadcasts it, so only exchanges spread a change.
struct Set {
    entries: Mutex<BTreeSet<u8>>,
    encoding: Encoding,
    nonces: Arc<AtomicU32>,
}

impl Delegate for Set {
    fn local_state(&self, _: bool) -> Bytes {
        let tail = match self.encoding {
            Encoding::Exact => Vec::new(),
            Encoding::Noisy => self.nonces.fetch_add(1, Relaxed).to_le_bytes().to_vec(),
            Encoding::Padded(len) => vec![0; len],
            Encoding::Empty => return Bytes::new(),
        };
        let entries = Vec::from_iter(self.entries.lock().unwrap().clone());
        [vec![entries.len().try_into().unwrap()], entries, tail].concat().into()
    }

    fn merge_remote_state(&self, state: Bytes, _: bool) {
        self.entries.lock().unwrap().extend(&state[1..][..state[0].into()]);
    }
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    size: usize,
    is_quic: bool,
    is_wan: bool,
    has_zones: bool,
    encoding: Encoding,
    seed: u64,
}

const NINE: Setup = Setup {
    size: 9,
    is_quic: false,
    is_wan: true,
    has_zones: true,
    encoding: Encoding::Exact,
    seed: 1,
};

struct Regions {
    cluster: Cluster,
    nodes: Vec<TestNode>,
    sets: Vec<Arc<Set>>,
}

impl Setup {
    /// Starts the members. If `is_split`, the first region forms a cluster of its own.
    async fn start(self, is_split: bool) -> Regions {
        self.start_for(is_split, 70 * SECOND).await
    }

    async fn start_for(self, is_split: bool, time: Duration) -> Regions {
        let cluster =
            if self.is_quic { quic_links::cluster() } else { Cluster::in_memory(self.seed) };
        let delay = Duration::from_millis(if self.is_wan { 60 } else { 1 });
        cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });

        let (mut nodes, mut sets, nonces) = (Vec::new(), Vec::new(), Arc::default());
        for number in 0..self.size {
            let nonces = Arc::clone(&nonces);
            let set = Arc::new(Set { entries: Mutex::default(), encoding: self.encoding, nonces });
            let builder = Builder::new(self.config(number)).shared_delegate(set.clone());
            let node = if self.is_quic {
                cluster.start_over(Inner::Quic(quic_links::bind(&cluster, number)), builder).await
            } else {
                cluster.start_at(addr(number), builder).await
            };
            cluster.network().set_bandwidth(node.addr(), Some(12_500_000));

            let seed = usize::from(is_split && number % REGIONS != 0);
            if number != seed {
                node.join(addr(seed)).await.unwrap();
            }
            nodes.push(node);
            sets.push(set);
        }
        sleep(time).await;
        Regions { cluster, nodes, sets }
    }

    fn config(self, number: usize) -> Config {
        let name = format!("n{number}");
        let mut config = if self.is_wan { Config::wan(name) } else { Config::lan(name) };
        config.protocol.compression = false;
        if self.has_zones {
            config.protocol.zone = format!("z{}", number % REGIONS);
        }
        config
    }
}

impl Regions {
    /// Gives the first region one entry and the others another, as broadcasts would in a cut.
    fn write_on_both_sides(&self) {
        for (number, set) in self.sets.iter().enumerate() {
            set.entries.lock().unwrap().insert(u8::from(number % REGIONS != 0));
        }
    }

    /// Cuts off the first region, while each side writes.
    async fn cut(&self, time: Duration) {
        let (region, others): (Vec<_>, Vec<_>) =
            (0..self.nodes.len()).partition(|number| number % REGIONS == 0);
        let addrs = |side: Vec<usize>| Vec::from_iter(side.into_iter().map(addr));
        self.cluster.network().partition(&addrs(region), &addrs(others));
        self.write_on_both_sides();
        sleep(time).await;
        self.cluster.network().heal();
    }

    /// Returns how long after the members' reunion every set has this many entries.
    async fn lag(&self, entries: usize) -> Duration {
        let (began, mut reunited) = (Instant::now(), Instant::now());
        while self.sets.iter().any(|set| set.entries.lock().unwrap().len() < entries) {
            assert!(began.elapsed() < 3600 * SECOND, "the states never converge");
            let is_apart = self.nodes.iter().any(|node| node.member_count() < self.nodes.len());
            sleep(SECOND / 10).await;
            if is_apart {
                reunited = Instant::now();
            }
        }
        reunited.elapsed()
    }

    /// Returns the number of repairs, and of all exchanges.
    async fn exchanges(&self) -> (u64, u64) {
        let (mut repairs, mut all) = (0, 0);
        for node in &self.nodes {
            let stats = node.stats().await.unwrap();
            repairs += stats.user_state_repairs;
            all += stats.user_state_exchanges + stats.push_pulls;
        }
        (repairs, all)
    }
}

async fn assert_repairs(setup: Setup, cuts: &[u32]) {
    for &seconds in cuts {
        let regions = setup.start(false).await;
        regions.cut(seconds * SECOND).await;
        let lag = regions.lag(2).await;
        assert!(lag <= 5 * SECOND, "{lag:?} after a cut of {seconds} s, {setup:?}");
        sleep(5 * SECOND).await;
        assert!(regions.exchanges().await.0 > 0, "no repair after a cut of {seconds} s, {setup:?}");
    }

    let regions = setup.start(true).await;
    regions.write_on_both_sides();
    regions.nodes[0].join(addr(1)).await.unwrap();
    let lag = regions.lag(2).await;
    assert!(lag <= 5 * SECOND, "{lag:?} after a merge, {setup:?}");
}

#[tokio::test(start_paused = true)]
async fn small_clusters_converge_within_seconds_after_a_cut_or_a_merge() {
    for size in [3, 9] {
        for (is_quic, is_wan) in [(false, true), (true, true), (false, false)] {
            assert_repairs(Setup { size, is_quic, is_wan, ..NINE }, &[5, 10, 120]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a long run; `.ci/full simulate` includes it"]
async fn long_runs_of_large_clusters_converge_within_seconds_after_a_cut_or_a_merge() {
    assert_repairs(Setup { size: 100, ..NINE }, &[10]).await;
    assert_repairs(Setup { size: 40, is_quic: true, ..NINE }, &[10]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_merge_converges_within_seconds_if_only_one_side_has_news() {
    for (seed, size) in (0..).zip([12, 16, 20, 24, 30]) {
        let regions = Setup { size, seed, has_zones: false, ..NINE }.start(true).await;
        for (_, set) in regions.sets.iter().enumerate().filter(|(at, _)| at % REGIONS != 0) {
            set.entries.lock().unwrap().insert(1);
        }
        regions.nodes[0].join(addr(1)).await.unwrap();
        let lag = regions.lag(1).await;
        assert!(lag <= 5 * SECOND, "{lag:?} among {size}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_continues_through_members_that_have_just_received_the_state() {
    for last in [2, 4, 5, 7] {
        let regions = Setup { size: 18, has_zones: false, ..NINE }.start(true).await;
        for set in regions.sets.iter().step_by(REGIONS).chain([&regions.sets[1]]) {
            set.entries.lock().unwrap().insert(1);
        }
        // These push/pulls simulate periodic exchanges that are ahead of the repair.
        for number in (2..18).filter(|number| number % REGIONS != 0 && *number != last) {
            regions.nodes[number].join(addr(1)).await.unwrap();
        }

        regions.nodes[0].join(addr(1)).await.unwrap();
        let lag = regions.lag(1).await;
        assert!(lag <= 5 * SECOND, "{lag:?} until n{last} had the state");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_and_one_without_a_state_repair_nothing() {
    let idle = NINE.start(false).await;
    sleep(600 * SECOND).await;
    assert_eq!(idle.exchanges().await.0, 0);

    let stateless = Setup { encoding: Encoding::Empty, ..NINE }.start(false).await;
    stateless.cut(10 * SECOND).await;
    sleep(60 * SECOND).await;
    assert_eq!(stateless.exchanges().await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn states_that_never_match_at_most_double_the_exchanges() {
    let regions = Setup { encoding: Encoding::Noisy, ..NINE }.start(false).await;
    let (_, before) = regions.exchanges().await;
    regions.cut(10 * SECOND).await;
    sleep(590 * SECOND).await;

    let (repairs, all) = regions.exchanges().await;
    assert!(repairs > 0 && 2 * repairs <= all - before, "{repairs} of {}", all - before);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_state_of_four_megabytes_converges_within_thirty_seconds() {
    let regions = Setup { encoding: Encoding::Padded(4_000_000), ..NINE }.start(false).await;
    regions.cut(10 * SECOND).await;
    let lag = regions.lag(2).await;
    assert!(lag <= 30 * SECOND, "{lag:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn zones_do_not_slow_a_change_without_a_broadcast() {
    let mut totals = [Duration::ZERO; 2];
    for (has_zones, total) in [false, true].into_iter().zip(&mut totals) {
        for seed in 0..20 {
            let regions = Setup { has_zones, seed, ..NINE }.start(false).await;
            regions.sets[0].entries.lock().unwrap().insert(0);
            *total += regions.lag(1).await;
        }
    }
    assert!(totals[1] <= totals[0].mul_f64(1.3), "{totals:?}");
}

#[tokio::test(start_paused = true)]
async fn a_paused_member_gets_the_state_without_a_wave() {
    for size in [3, 12] {
        let regions = Setup { size, encoding: Encoding::Noisy, ..NINE }.start(false).await;
        regions.cluster.network().freeze(addr(0));
        for set in &regions.sets[1..] {
            set.entries.lock().unwrap().insert(1);
        }
        sleep(8 * SECOND).await;
        regions.cluster.network().thaw(addr(0));

        let lag = regions.lag(1).await;
        assert!(lag <= 5 * SECOND, "{lag:?} among {size}");
        sleep(20 * SECOND).await;
        // Each member whose probe has failed asks once, and nobody passes a state on.
        let (repairs, _) = regions.exchanges().await;
        assert!(repairs < size as u64, "{repairs} repairs among {size}");
    }
}

#[tokio::test(start_paused = true)]
async fn starts_and_restarts_repair_nothing() {
    let setup = Setup { size: 12, encoding: Encoding::Noisy, ..NINE };
    let mut regions = setup.start(false).await;
    let builder = |number, set: &Arc<Set>| {
        let mut config = setup.config(number);
        config.seeds = Vec::from_iter((0..3).map(|seed| addr(seed).to_string()));
        Builder::new(config).shared_delegate(set.clone())
    };

    for number in 12..15 {
        let builder = builder(number, &regions.sets[0]);
        regions.nodes.push(regions.cluster.start_at(addr(number), builder).await);
    }
    sleep(10 * SECOND).await;
    assert_eq!(regions.exchanges().await.0, 0, "after three starts");

    for number in 4..12 {
        if number < 8 {
            regions.nodes[number].leave(5 * SECOND).await.unwrap();
        } else {
            regions.cluster.network().crash(addr(number));
        }
        regions.nodes[number].shutdown().await;
        sleep(3 * SECOND).await;
        let builder = builder(number, &regions.sets[number]);
        regions.nodes[number] = regions.cluster.start_at(addr(number), builder).await;
        sleep(10 * SECOND).await;
        assert_eq!(regions.exchanges().await.0, 0, "after restarting n{number}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_budget_holds_three_waves_and_then_counts_a_stopped_repair() {
    let regions = Setup { encoding: Encoding::Noisy, ..NINE }.start(false).await;
    // Practically no exchange is periodic, and the budget doesn't refill.
    for (number, node) in regions.nodes.iter().enumerate() {
        let mut protocol = NINE.config(number).protocol;
        protocol.push_pull_interval = 36_000 * SECOND;
        node.reconfigure(protocol).await.unwrap();
    }

    for cut in 1..=6 {
        regions.sets[1].entries.lock().unwrap().insert(1 + cut);
        regions.cut(10 * SECOND).await;
        if cut <= 3 {
            let lag = regions.lag(2 + usize::from(cut)).await;
            assert!(lag <= 5 * SECOND, "{lag:?} after cut {cut}");
        }
        sleep(30 * SECOND).await;

        let mut stopped = 0;
        for node in &regions.nodes {
            stopped += node.stats().await.unwrap().user_state_repairs_stopped;
        }
        assert!(cut > 1 || stopped == 0, "{stopped} stopped in the first cut");
        assert!(cut < 6 || (1..=9).contains(&stopped), "{stopped} stopped in all");
    }
}

/// Has one entry per member, and deletes it when the member is gone.
struct Owned(Mutex<BTreeSet<String>>);

impl Delegate for Owned {
    fn local_state(&self, _: bool) -> Bytes {
        Vec::from_iter(self.0.lock().unwrap().clone()).join(" ").into()
    }

    fn merge_remote_state(&self, state: Bytes, _: bool) {
        self.0.lock().unwrap().extend(str::from_utf8(&state).unwrap().split(' ').map(String::from));
    }

    fn notify_leave(&self, member: &Member) {
        self.0.lock().unwrap().remove(member.name());
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_was_deleted_with_its_member_returns_with_it() {
    let cluster = Cluster::in_memory(1);
    let (mut nodes, mut tables) = (Vec::new(), Vec::new());
    for number in 0..3 {
        let table = Arc::new(Owned(Mutex::new([format!("n{number}")].into())));
        nodes.push(
            cluster.start_and_join(number, builder(number).shared_delegate(table.clone())).await,
        );
        tables.push(table);
    }

    let sizes = || Vec::from_iter(tables.iter().map(|table| table.0.lock().unwrap().len()));
    for time in 0..4 {
        sleep(300 * SECOND).await;
        if time < 2 {
            cluster.network().partition(&[addr(0), addr(1)], &[addr(2)]);
        } else {
            cluster.network().freeze(addr(2));
        }
        sleep(40 * SECOND).await;
        assert_eq!(sizes()[..2], [2, 2]);

        cluster.network().heal();
        cluster.network().thaw(addr(2));
        while nodes.iter().any(|node| node.member_count() < 3) {
            sleep(SECOND / 10).await;
        }
        sleep(5 * SECOND).await;
        assert_eq!(sizes(), [3, 3, 3], "after return {time}");
    }
}

#[tokio::test(start_paused = true)]
async fn clusters_that_merge_just_after_their_start_converge_within_seconds() {
    let regions = Setup { size: 12, ..NINE }.start_for(true, SECOND).await;
    regions.write_on_both_sides();
    regions.nodes[0].join(addr(1)).await.unwrap();
    let lag = regions.lag(2).await;
    assert!(lag <= 5 * SECOND, "{lag:?}");
}
