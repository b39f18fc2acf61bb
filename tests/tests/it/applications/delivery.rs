//! What a call reports as delivered arrives, and overload only slows a node. Each test runs in
//! virtual time with default settings, on a LAN and over QUIC with WAN delays.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use memberlist::protocol::Finding;
use memberlist::{Delegate, LeaveError, Member};
use memberlist_tests::TestNode;
use memberlist_tests::cluster::addr;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::site::{MS, SECOND, Site, read};
use crate::applications::requests::noise;

/// Starts a request to the first member at each of these times from now, and returns which succeed.
async fn ask_at(node: &TestNode, times: Vec<Duration>, timeout: Duration) -> Vec<bool> {
    let began = Instant::now();
    let mut calls = Vec::new();
    for time in times {
        sleep_until(began + time).await;
        let node = node.clone();
        calls.push(tokio::spawn(async move { node.request("n0", "", timeout).await.is_ok() }));
    }
    try_join_all(calls).await.unwrap()
}

fn evenly(count: u32, time: Duration) -> Vec<Duration> {
    (0..count).map(|number| time * number / count).collect()
}

fn randomly(count: u32, time: Duration) -> Vec<Duration> {
    let mut random = StdRng::seed_from_u64(count.into());
    let mut times: Vec<_> = (0..count).map(|_| time.mul_f64(random.random())).collect();
    times.sort();
    times
}

fn successes(results: &[bool]) -> usize {
    results.iter().filter(|is_ok| **is_ok).count()
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_handler_keeps_most_of_its_capacity() {
    for (percent, timeout) in [(105, 100 * MS), (120, SECOND), (500, SECOND), (300, 30 * SECOND)] {
        for site in Site::both().into_iter().filter(|site| !site.is_wan || timeout >= SECOND) {
            let work = (timeout / 20).max(10 * MS);
            let nodes = site.three_with_handler(work).await;

            // The second half begins after the queue has grown to the timeout.
            let results = ask_at(&nodes[1], evenly(6 * percent, work * 600), timeout).await;
            let succeeded = successes(&results[results.len() / 2..]);
            assert!(succeeded >= 255, "{succeeded} of 300 at {percent} %, WAN: {}", site.is_wan);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_within_its_timeout_completes() {
    for site in Site::both() {
        let nodes = site.three_with_handler(10 * MS).await;
        let results = ask_at(&nodes[1], vec![Duration::ZERO; 1500], 20 * SECOND).await;
        assert_eq!(successes(&results), 1500);
    }
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_handler_keeps_its_capacity_if_a_round_trip_takes_most_of_the_timeout() {
    let [_, wan] = Site::both();
    let nodes = wan.three_with_handler(10 * MS).await;
    let results = ask_at(&nodes[1], evenly(2000, 10 * SECOND), 250 * MS).await;
    assert!(successes(&results[1000..]) >= 425, "{} of 500", successes(&results[1000..]));
}

#[tokio::test(start_paused = true)]
async fn an_impatient_call_does_not_reorder_a_burst() {
    let site = Site::lan();
    let nodes = site.three_with_handler(10 * MS).await;
    let (steady, burst, impatient) = tokio::join!(
        ask_at(&nodes[1], evenly(150, 3 * SECOND), SECOND),
        ask_at(&nodes[1], vec![SECOND; 80], SECOND),
        ask_at(&nodes[2], vec![SECOND + 5 * MS], 100 * MS),
    );
    assert_eq!([steady, burst, impatient].map(|results| successes(&results)), [150, 80, 0]);
}

#[tokio::test(start_paused = true)]
async fn goodput_survives_callers_that_enforce_their_deadline_by_cancelling() {
    for (limit, percent) in [(5 * SECOND, 120), (5 * SECOND, 300), (1010 * MS, 120)] {
        let nodes = Site::lan().three_with_handler(50 * MS).await;
        let began = Instant::now();
        let calls = randomly(8 * percent, 40 * SECOND).into_iter().map(async |at| {
            sleep_until(began + at).await;
            let call = tokio::time::timeout(SECOND, nodes[1].request("n0", "", limit));
            matches!(call.await, Ok(Ok(_)))
        });
        let succeeded = successes(&join_all(calls).await);
        assert!(succeeded >= 680, "{succeeded} of 800 at {percent} % within {limit:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn goodput_survives_a_handler_that_aborts_and_also_has_cheap_requests() {
    let site = Site::lan();
    let (builder, mut requests) = site.builder(0).requests();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let mut steps = request.payload.len();
            while steps > 0 && request.is_awaited() {
                sleep(10 * MS).await;
                steps -= 1;
            }
            request.respond("done");
        }
    });
    let nodes = site.three(builder).await;

    let began = Instant::now();
    let slow = evenly(240, 40 * SECOND).into_iter().map(async |at| {
        sleep_until(began + at).await;
        nodes[1].request("n0", vec![0; 20], SECOND).await.is_ok()
    });
    let cheap = ask_at(&nodes[2], evenly(240, 40 * SECOND), SECOND);
    let succeeded = successes(&tokio::join!(join_all(slow), cheap).0);
    assert!(succeeded >= 170, "{succeeded} of 200");
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_requests_starves_no_other_caller() {
    for timeout in [SECOND, 900 * MS, 500 * MS] {
        for site in Site::both() {
            let nodes = site.three_with_handler(50 * MS).await;
            let (_, modest) = tokio::join!(
                ask_at(&nodes[1], randomly(1200, 30 * SECOND), SECOND),
                ask_at(&nodes[2], randomly(97, 30 * SECOND), timeout),
            );
            // The handler can serve 46 % of all requests.
            assert!(successes(&modest) >= 25, "{} of 97 within {timeout:?}", successes(&modest));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_reader_rejects_reliable_messages_and_drops_no_broadcasts() {
    for site in Site::both() {
        let nodes = site.three(site.builder(0)).await;
        let error = nodes[1].send_reliable("n0", "order").await.unwrap_err();
        assert!(error.to_string().contains("does not accept messages"), "{error}");

        nodes[1].broadcast("news").await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(nodes[0].drops().messages, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_reliable_messages_displaces_no_broadcast() {
    for site in Site::both() {
        let (nodes, messages) = site.three_with_inbox().await;
        let counts = read(messages, 25 * MS);
        let backlog = try_join_all((0..2000).map(|_| nodes[1].send_reliable("n0", "row")));
        let broadcasts = async {
            for _ in 0..100 {
                sleep(100 * MS).await;
                nodes[2].broadcast("invalidate").await.unwrap();
            }
        };
        tokio::join!(backlog, broadcasts).0.unwrap();

        sleep(60 * SECOND).await;
        assert_eq!((counts.reliable.load(Relaxed), counts.others.load(Relaxed)), (2000, 100));
    }
}

#[tokio::test(start_paused = true)]
async fn a_graceful_stop_loses_no_acknowledged_message() {
    for site in Site::both() {
        let (nodes, messages) = site.three_with_inbox().await;
        let counts = read(messages, 3 * MS);
        // These exceed the queue, so some are still waiting at the stop.
        let sending = join_all((0..3000).map(|_| nodes[1].send_reliable("n0", "order")));
        let stopping = async {
            sleep(SECOND).await;
            nodes[0].leave(10 * SECOND).await.unwrap();
            nodes[0].shutdown().await;
            counts.reliable.load(Relaxed)
        };

        let (results, read_at_exit) = tokio::join!(sending, stopping);
        let acknowledged = results.iter().filter(|sent| sent.is_ok()).count();
        assert!((1024..3000).contains(&acknowledged), "{acknowledged}");
        assert_eq!(read_at_exit, acknowledged);
    }
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_before_the_join_survives_an_immediate_leave() {
    for site in Site::both() {
        let (_nodes, messages) = site.three_with_inbox().await;
        let counts = read(messages, Duration::ZERO);
        let short = site.start_with_seeds(3, &[0]).await;
        short.broadcast("deploy").await.unwrap();
        short.leave(5 * SECOND).await.unwrap();
        short.shutdown().await;

        sleep(10 * SECOND).await;
        assert_eq!(counts.others.load(Relaxed), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leave_reports_broadcasts_that_a_failed_join_has_stranded() {
    for (seeds, broadcasts, is_error) in [
        (&[9][..], true, true),
        (&[0, 9], true, true),
        (&[9], false, false),
        (&[0], true, false),
        (&[], true, false),
    ] {
        for site in Site::both() {
            let node = site.start_with_seeds(0, seeds).await;
            if broadcasts {
                node.broadcast("deploy").await.unwrap();
            }

            let began = Instant::now();
            let left = node.leave(60 * SECOND).await;
            let timeout = 60 * SECOND;
            let expected = is_error.then_some(LeaveError::BroadcastsUnsent { unsent: 1, timeout });
            assert_eq!(left.err(), expected, "{seeds:?}, WAN: {}", site.is_wan);
            assert_eq!(node.leave(timeout).await.err(), expected, "again, {seeds:?}");
            assert!(began.elapsed() < 10 * SECOND, "{:?}", began.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_member_to_leave_has_no_unsent_broadcasts() {
    let site = Site::lan();
    let seed = site.start(0, site.builder(0)).await;
    let last = site.start_with_seeds(1, &[0]).await;
    sleep(5 * SECOND).await;
    for node in [seed, last] {
        node.broadcast("goodbye").await.unwrap();
        node.leave(5 * SECOND).await.unwrap();
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_graceful_stop_finishes_an_earlier_send() {
    for site in Site::both() {
        let (nodes, messages) = site.three_with_inbox().await;
        let counts = read(messages, Duration::ZERO);
        nodes[1].leave(5 * SECOND).await.unwrap();

        let sending = nodes[1].send_reliable("n0", noise(0, 3000));
        tokio::join!(biased; sending, nodes[1].shutdown()).0.unwrap();
        sleep(SECOND).await;
        assert_eq!(counts.reliable.load(Relaxed), 1);
    }
}

/// Tracks the members as a delegate that was ported from Go does.
#[derive(Default)]
struct Roster(Mutex<BTreeSet<String>>);

impl Delegate for Roster {
    fn notify_join(&self, member: &Member) {
        assert!(self.0.lock().unwrap().insert(member.name().to_owned()));
    }

    fn notify_leave(&self, member: &Member) {
        assert!(self.0.lock().unwrap().remove(member.name()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_delegate_hears_of_each_member_although_its_queue_overflows() {
    for site in Site::both() {
        let _first = site.three(site.builder(0)).await;
        let mut others = Vec::new();
        for number in 3..12 {
            others.push(site.start_with_seeds(number, &[0]).await);
        }
        sleep(10 * SECOND).await;

        let roster = Arc::<Roster>::default();
        let mut builder = site.builder(12).shared_delegate(roster.clone());
        builder.config().event_capacity = 2;
        let node = site.start(12, builder).await;
        node.join(addr(0)).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(roster.0.lock().unwrap().len(), 13);

        try_join_all(others.iter().map(|other| other.leave(5 * SECOND))).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(roster.0.lock().unwrap().len(), 4);
        assert_eq!(node.drops().panicked, 0);
    }
}

async fn reports_unread_messages(node: &TestNode) -> bool {
    let health = node.health().await.unwrap();
    let is_reported = health.findings.contains(&Finding::MessagesUnread);
    assert_eq!(health.is_healthy(), !is_reported, "{health}");
    is_reported
}

#[tokio::test(start_paused = true)]
async fn a_full_inbox_that_nobody_reads_is_unhealthy() {
    for (count, is_full) in [(1000, false), (1100, true)] {
        for site in Site::both() {
            let (nodes, mut messages) = site.three_with_inbox().await;
            let mut sends = JoinSet::new();
            for node in vec![nodes[1].clone(); count] {
                sends.spawn(async move { node.send_reliable("n0", "ask").await });
            }
            sleep(55 * SECOND).await;
            assert!(!reports_unread_messages(&nodes[0]).await);
            sleep(10 * SECOND).await;
            assert_eq!(reports_unread_messages(&nodes[0]).await, is_full);

            messages.next().await.unwrap();
            assert!(!reports_unread_messages(&nodes[0]).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_messages_fill_an_inbox_before_its_slots_run_out() {
    let site = Site::lan();
    let (nodes, _unread) = site.three_with_inbox().await;
    let mut sends = JoinSet::new();
    for node in vec![nodes[1].clone(); 6] {
        sends.spawn(async move { node.send_reliable("n0", vec![7; 20 << 20]).await });
    }
    sleep(65 * SECOND).await;
    assert!(reports_unread_messages(&nodes[0]).await);
}
