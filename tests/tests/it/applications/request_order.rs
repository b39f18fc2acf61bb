//! A workload that would complete in arrival order completes, whichever other calls are cancelled,
//! lose their caller or get stuck.
//!
//! Each seed draws a workload, and a first-in, first-out model gives it the shortest timeout under
//! which it completes. Real nodes then run it in virtual time, while some of the calls go wrong.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use memberlist::{Builder, Config, IncomingRequests};
use memberlist_tests::cluster::addr;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::transports::quic_links;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fate {
    Ordinary,
    /// The caller stops waiting after this share of the timeout.
    Cancelled(f64),
    /// The handler takes it, and never responds.
    Stuck,
    /// It comes from the node that fails during the first burst.
    Orphaned,
}

struct Call {
    at: Duration,
    work: Duration,
    fate: Fate,
}

struct Workload {
    calls: Vec<Call>,
    workers: usize,
    round_trip: Duration,
    /// When the orphans' node fails.
    failure_at: Duration,
}

impl Workload {
    /// Draws a steady load with three bursts.
    fn new(seed: u64, round_trip: Duration) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let workers = rng.random_range(1..=4);
        // The handler serves 20 requests per second.
        let mean_work = 50 * MS * workers as u32;
        let spread = *[0.0, 0.5].choose(&mut rng).unwrap();
        let faulty_share = *[0.02, 0.3].choose(&mut rng).unwrap();

        let steady = rng.random_range(100..500);
        let mut times =
            Vec::from_iter((0..steady).map(|_| SECOND.mul_f64(rng.random_range(0.0..30.0))));
        for burst in 0..3 {
            times.extend(vec![(1 + 10 * burst) * SECOND; rng.random_range(20..60)]);
        }
        times.sort();

        let failure_at = SECOND.mul_f64(rng.random_range(1.2..2.5));
        let mut call_at = |at| {
            let faults = [Fate::Cancelled(rng.random()), Fate::Stuck, Fate::Orphaned];
            let fate = match *faults.choose(&mut rng).unwrap() {
                _ if !rng.random_bool(faulty_share) => Fate::Ordinary,
                Fate::Orphaned if at >= failure_at => Fate::Ordinary,
                fault => fault,
            };
            Call { at, work: mean_work.mul_f64(1.0 + spread * rng.random_range(-1.0..1.0)), fate }
        };
        Self {
            calls: times.into_iter().map(&mut call_at).collect(),
            workers,
            round_trip,
            failure_at,
        }
    }

    /// Returns the longest time that a call is queued, if all are served in arrival order.
    fn longest_wait(&self) -> Duration {
        let mut free_at = BinaryHeap::from(vec![Reverse(Duration::ZERO); self.workers]);
        let mut longest = Duration::ZERO;
        for call in &self.calls {
            let taken_at = free_at.pop().unwrap().0.max(call.at);
            // Timers round up to the next millisecond.
            free_at.push(Reverse(taken_at + call.work + MS));
            longest = longest.max(taken_at - call.at);
        }
        longest
    }

    /// The calls of one instant may arrive in any order, so this allows for one more call ahead.
    fn shortest_timeout(&self) -> Duration {
        let longest_work = self.calls.iter().map(|call| call.work).max().unwrap();
        self.longest_wait() + longest_work * 2 + self.round_trip
    }
}

/// A request's payload is its work in microseconds, or empty if it gets stuck.
async fn serve(mut requests: IncomingRequests, workers: usize) {
    let free = Arc::new(Semaphore::new(workers));
    let mut stuck = Vec::new();
    loop {
        let worker = Arc::clone(&free).acquire_owned().await.unwrap();
        let Some(request) = requests.next().await else { return };
        let Ok(micros) = request.payload[..].try_into().map(u64::from_be_bytes) else {
            stuck.push(request);
            continue;
        };
        tokio::spawn(async move {
            sleep(Duration::from_micros(micros)).await;
            request.respond("done");
            drop(worker);
        });
    }
}

/// Starts the handler and two callers, whose streams are already open.
async fn start(cluster: &Cluster, is_wan: bool, workers: usize) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for number in 0..3 {
        let name = format!("n{number}");
        let config = if is_wan { Config::wan(name) } else { Config::lan(name) };
        let (builder, requests) = Builder::new(config).requests();
        tokio::spawn(serve(requests, workers));
        let node = if is_wan {
            cluster.start_over(Inner::Quic(quic_links::bind(cluster, number)), builder).await
        } else {
            cluster.start_at(addr(number), builder).await
        };
        node.join(addr(0)).await.unwrap();
        node.request("n0", vec![0; 8], 10 * SECOND).await.unwrap();
        nodes.push(node);
    }
    nodes
}

/// Returns how many ordinary calls fail.
async fn failures(seed: u64, is_wan: bool) -> usize {
    let workload = Workload::new(seed, if is_wan { 150 * MS } else { 2 * MS });
    let limit = workload.shortest_timeout();
    let cluster = if is_wan { quic_links::cluster() } else { Cluster::in_memory(seed) };
    quic_links::set_round_trip(&cluster, workload.round_trip);
    let nodes = start(&cluster, is_wan, workload.workers).await;

    let began = Instant::now();
    let network = cluster.network().clone();
    tokio::spawn(async move {
        sleep(workload.failure_at).await;
        // A crash closes the caller's streams, while a lost host just falls silent.
        if seed.is_multiple_of(2) { network.crash(addr(2)) } else { network.vanish(addr(2)) }
    });

    let mut calls = Vec::new();
    for Call { at, work, fate } in workload.calls {
        sleep_until(began + at).await;
        let caller = nodes[if fate == Fate::Orphaned { 2 } else { 1 }].clone();
        let micros = (work.as_micros() as u64).to_be_bytes();
        let payload = if fate == Fate::Stuck { Vec::new() } else { micros.to_vec() };
        let patience =
            if let Fate::Cancelled(share) = fate { limit.mul_f64(share) } else { limit * 2 };
        calls.push(tokio::spawn(async move {
            let result = timeout(patience, caller.request("n0", payload, limit)).await;
            fate == Fate::Ordinary && !matches!(result, Ok(Ok(_)))
        }));
    }
    try_join_all(calls).await.unwrap().into_iter().filter(|has_failed| *has_failed).count()
}

async fn assert_all_complete(seeds: Range<u64>, is_wan: bool) {
    for seed in seeds {
        assert_eq!(failures(seed, is_wan).await, 0, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn what_completes_in_arrival_order_completes_on_a_lan() {
    assert_all_complete(0..24, false).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn what_completes_in_arrival_order_completes_over_quic_with_wan_delays() {
    assert_all_complete(24..32, true).await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_completes_after_a_spike_of_impatient_callers() {
    let cluster = Cluster::in_memory(1);
    quic_links::set_round_trip(&cluster, 2 * MS);
    let nodes = start(&cluster, false, 10).await;
    let call = |patience| {
        let caller = nodes[1].clone();
        let request = async move {
            caller.request("n0", 100_000_u64.to_be_bytes().to_vec(), 5 * SECOND).await
        };
        tokio::spawn(async move { matches!(timeout(patience, request).await, Ok(Ok(_))) })
    };

    // The handler serves 100 requests a second.
    for _ in 0..500 {
        call(300 * MS);
        sleep(8 * MS).await;
    }
    // These callers hang up at an idle handler, which is no sign of overload.
    for _ in 0..5 {
        sleep(SECOND).await;
        call(50 * MS);
    }
    let mut calls = Vec::from_iter((0..300).map(|_| call(10 * SECOND)));
    for _ in 0..600 {
        calls.push(call(10 * SECOND));
        sleep(12 * MS).await;
    }
    assert_eq!(try_join_all(calls).await.unwrap().into_iter().filter(|is_ok| !is_ok).count(), 0);
}
