//! Checks the table of failure timings in the manual, with encrypted nodes in virtual time.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{BoxFuture, pending, ready};
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Encryption};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::keyring;
use memberlist_tests::transport::{Hooks, Inner};
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

const PAGE: &str = include_str!("../../../../memberlist/src/guide/failures.md");
const SIZES: [usize; 3] = [3, 9, 40];
/// A cell may extend beyond its runs by this factor. Below 2, a doubled figure fails.
const SLACK: f64 = 1.6;

const SURVIVED: &str = "longest partition without a death";
const CRASH: &str = "a crashed process";
const LOST_HOST: &str = "a lost host";
const MAJORITY: &str = "a partitioned third, seen by the majority";
const MINORITY: &str = "the majority, seen by that third";
const CUT_OFF: &str = "all others, seen by one cut-off member";
const REUNION: &str = "reunion after a long partition";

#[derive(Clone, Copy, Debug)]
struct Column {
    is_wan: bool,
    size: usize,
}

impl Column {
    /// Returns a cell's bounds in seconds. It reads "4–7 s", "2–4 min", "up to 40 s" or "30 s".
    fn cell(self, row: &str) -> (Option<f64>, f64) {
        let line = PAGE.lines().find(|line| line.starts_with(&format!("| {row} |"))).expect(row);
        let position = SIZES.iter().position(|size| *size == self.size).unwrap();
        let cell = line.split('|').nth(2 + 3 * usize::from(self.is_wan) + position).unwrap();

        let (range, unit) = cell.trim().trim_start_matches("up to ").split_once(' ').unwrap();
        let seconds = |text: &str| {
            let scale = [("s", 1.0), ("min", 60.0)].into_iter().find(|(name, _)| *name == unit);
            text.parse::<f64>().unwrap() * scale.unwrap().1
        };
        match range.split_once('–') {
            Some((low, high)) => (Some(seconds(low)), seconds(high)),
            None => (None, seconds(range)),
        }
    }

    fn seeds(self) -> std::ops::Range<u64> {
        0..(60 / self.size as u64).clamp(2, 12)
    }

    fn third(self) -> usize {
        self.size / 3
    }
}

/// The smaller side of a partition. Dials that begin across it never finish, whereas the in-memory
/// network would complete them as soon as it heals, and so reunite the sides sooner than TCP does.
#[derive(Default)]
struct Side(Mutex<Vec<SocketAddr>>);

impl Hooks for Side {
    fn before_dial(&self, from: SocketAddr, to: SocketAddr) -> BoxFuture<'_, ()> {
        let side = self.0.lock().unwrap();
        if side.contains(&from) == side.contains(&to) {
            Box::pin(ready(()))
        } else {
            Box::pin(pending())
        }
    }
}

struct Run {
    cluster: Cluster,
    side: Arc<Side>,
    nodes: Vec<TestNode>,
}

impl Run {
    async fn start(Column { is_wan, size }: Column, seed: u64) -> Self {
        let cluster = Cluster::in_memory(seed);
        let delay = Duration::from_millis(if is_wan { 40 } else { 1 });
        cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });
        cluster.network().set_shows_crashes(true);

        let side = Arc::<Side>::default();
        let mut nodes = Vec::new();
        for number in 0..size {
            let name = format!("n{number}");
            let mut config = if is_wan { Config::wan(name) } else { Config::lan(name) };
            config.encryption = Some(Encryption::new(keyring(&[1])));
            let transport = Inner::Memory(cluster.network().bind(addr(number)).unwrap());
            let transport = transport.with_hooks(side.clone());
            nodes.push(cluster.try_start(Builder::new(config), transport).await.unwrap());
            if number > 0 {
                nodes[number].join(addr(0)).await.unwrap();
            }
        }
        sleep(Duration::from_millis(20_000 + 370 * seed)).await;
        Self { cluster, side, nodes }
    }

    /// Separates the first `count` members from the others.
    fn cut(&self, count: usize) {
        let addrs: Vec<_> = self.nodes.iter().map(TestNode::addr).collect();
        self.cluster.network().partition(&addrs[..count], &addrs[count..]);
        *self.side.0.lock().unwrap() = addrs[..count].to_vec();
    }

    fn heal(&self) {
        self.cluster.network().heal();
        self.side.0.lock().unwrap().clear();
    }

    async fn has_death_within(&self, time: Duration) -> bool {
        let began = Instant::now();
        while began.elapsed() < time {
            sleep(Duration::from_millis(50)).await;
            if self.nodes.iter().any(|node| node.member_count() < self.nodes.len()) {
                return true;
            }
        }
        false
    }
}

/// Returns the seconds until all `nodes` count this many members.
async fn until_count(nodes: &[TestNode], count: usize) -> f64 {
    let began = Instant::now();
    while nodes.iter().any(|node| node.member_count() != count) {
        assert!(began.elapsed() < Duration::from_secs(3600), "the count never becomes {count}");
        sleep((began.elapsed() / 100).max(Duration::from_millis(10))).await;
    }
    began.elapsed().as_secs_f64()
}

async fn measure(column: Column, seed: u64) -> [(&'static str, f64); 6] {
    let (size, third) = (column.size, column.third());
    let run = Run::start(column, seed).await;
    run.cluster.network().crash(addr(0));
    let crash = until_count(&run.nodes[1..], size - 1).await;

    let run = Run::start(column, seed).await;
    run.cut(1);
    let (lost_host, cut_off) =
        tokio::join!(until_count(&run.nodes[1..], size - 1), until_count(&run.nodes[..1], 1));

    let run = Run::start(column, seed).await;
    run.cut(third);
    let (small, large) = run.nodes.split_at(third);
    let (majority, minority) =
        tokio::join!(until_count(large, size - third), until_count(small, third));
    sleep(Duration::from_secs(70 + 7 * seed)).await;
    run.heal();
    let reunion = until_count(&run.nodes, size).await;

    [
        (CRASH, crash),
        (LOST_HOST, lost_host),
        (MAJORITY, majority),
        (MINORITY, minority),
        (CUT_OFF, cut_off),
        (REUNION, reunion),
    ]
}

async fn has_death(column: Column, seed: u64, seconds: f64) -> bool {
    let run = Run::start(column, seed).await;
    run.cut(column.third());
    if run.has_death_within(Duration::from_secs_f64(seconds)).await {
        return true;
    }
    run.heal();
    run.has_death_within(Duration::from_secs(if column.is_wan { 40 } else { 20 })).await
}

/// Gives each run its own runtime, which ends its nodes.
fn block_on<F: Future>(run: F) -> F::Output {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(run)
}

fn wrong_cells(column: Column) -> Vec<String> {
    let mut wrong = Vec::new();
    let runs: Vec<_> = column.seeds().map(|seed| block_on(measure(column, seed))).collect();
    for (index, (row, _)) in runs[0].into_iter().enumerate() {
        let times = || runs.iter().map(|run| run[index].1);
        let (min, max) = (times().fold(f64::MAX, f64::min), times().fold(0.0, f64::max));
        let (low, high) = column.cell(row);

        let fits_low = low.is_none_or(|low| low <= min && min <= low * SLACK);
        if !fits_low || max > high || max * SLACK < high {
            wrong.push(format!("{column:?}, {row}: the runs took {min:.2} to {max:.2} s"));
        }
    }

    let (_, survived) = column.cell(SURVIVED);
    let kills = |seconds| column.seeds().any(|seed| block_on(has_death(column, seed, seconds)));
    if kills(survived) {
        wrong.push(format!("{column:?}: a partition of {survived} s causes a death"));
    } else if !kills(survived * SLACK) {
        wrong
            .push(format!("{column:?}: a partition much longer than {survived} s causes no death"));
    }
    wrong
}

#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn long_runs_confirm_the_table_of_failure_timings() {
    let columns =
        [false, true].into_iter().flat_map(|is_wan| SIZES.map(|size| Column { is_wan, size }));
    let wrong: Vec<_> = columns.flat_map(wrong_cells).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
