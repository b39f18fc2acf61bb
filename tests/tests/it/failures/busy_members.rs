//! Faults of a member that publishes its load in its meta, in virtual time.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Event, NodeState, Subscription};
use memberlist_tests::cluster::{addr, state, until_state};
use memberlist_tests::{Cluster, TestNode, agree};
use tokio::time::{Instant, sleep, timeout, timeout_at};

const SECOND: Duration = Duration::from_secs(1);
const SICK: usize = 5;

fn healthy() -> Vec<SocketAddr> {
    (0..SICK).map(addr).collect()
}

async fn start(cluster: &Cluster) -> Vec<TestNode> {
    let nodes = cluster.numbered(SICK + 1).await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    sleep(10 * SECOND).await;
    nodes
}

fn publish_load(node: TestNode, interval: Duration) {
    tokio::spawn(async move {
        for load in 0_u32.. {
            let updating = timeout(interval, node.update_meta(load.to_string()));
            let (_unsent, ()) = tokio::join!(updating, sleep(interval));
        }
    });
}

fn make_deaf(cluster: &Cluster) {
    for other in healthy() {
        cluster.network().block(other, addr(SICK));
    }
}

/// Returns the times of the sick member's deaths within this period.
async fn deaths(mut events: Subscription, period: Duration) -> Vec<Duration> {
    let began = Instant::now();
    let mut times = Vec::new();
    while let Ok(Some(event)) = timeout_at(began + period, events.next()).await {
        if matches!(event, Event::Left(member) if member.addr() == addr(SICK)) {
            times.push(began.elapsed());
        }
    }
    times
}

fn meta_at(reader: &TestNode) -> Vec<u8> {
    reader.member("n5").unwrap().node.meta.to_vec()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_member_that_receives_nothing_dies_once_although_it_updates_its_meta() {
    for interval in [2 * SECOND, 10 * SECOND] {
        let cluster = Cluster::in_memory(1);
        let nodes = start(&cluster).await;
        publish_load(nodes[SICK].clone(), interval);
        sleep(5 * SECOND).await;

        make_deaf(&cluster);
        let deaths = deaths(nodes[0].subscribe(), 120 * SECOND).await;
        assert!(matches!(deaths[..], [first] if first <= 10 * SECOND), "{interval:?}: {deaths:?}");

        cluster.network().heal();
        agree(&nodes.iter().collect::<Vec<_>>()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_flapping_member_gets_the_mark_although_it_updates_its_meta() {
    let cluster = Cluster::in_memory(1);
    let nodes = start(&cluster).await;
    publish_load(nodes[SICK].clone(), 10 * SECOND);

    for _ in 0..3 {
        cluster.network().partition(&healthy(), &[addr(SICK)]);
        sleep(15 * SECOND).await;
        cluster.network().heal();
        sleep(45 * SECOND).await;
    }
    let unsteady: Vec<_> = nodes[0].members().into_iter().filter(|it| !it.is_steady()).collect();
    assert!(matches!(&unsteady[..], [only] if only.addr() == addr(SICK)), "{unsteady:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leave_sends_the_meta_that_was_held_back() {
    for gap in [0, 300, 900, 1500].map(Duration::from_millis) {
        let cluster = Cluster::in_memory(1);
        let nodes = start(&cluster).await;
        for other in healthy() {
            cluster.network().freeze(other);
        }
        sleep(Duration::from_millis(2700)).await;

        let leaving = async {
            nodes[SICK].update_meta("last").await.unwrap();
            sleep(gap).await;
            nodes[SICK].leave(5 * SECOND).await.unwrap();
        };
        let thawing = async {
            sleep(Duration::from_millis(300)).await;
            for other in healthy() {
                cluster.network().thaw(other);
            }
        };
        tokio::join!(biased; leaving, thawing);

        sleep(3 * SECOND).await;
        for reader in &nodes[..SICK] {
            assert_eq!(state(reader, "n5"), Some(NodeState::Left), "{gap:?}");
            assert_eq!(meta_at(reader), b"last", "{gap:?}");
        }
    }
}

/// Returns how long a member that receives nothing needs to leave, beside updates of its meta.
async fn leave_time_beside_updates(interval: Duration) -> Duration {
    let cluster = Cluster::in_memory(1);
    let nodes = start(&cluster).await;
    make_deaf(&cluster);
    sleep(3 * SECOND).await;
    publish_load(nodes[SICK].clone(), interval);
    sleep(SECOND / 10).await;

    let began = Instant::now();
    nodes[SICK].leave(20 * SECOND).await.unwrap();
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn further_updates_of_meta_do_not_prolong_a_leave() {
    let after_one_update = leave_time_beside_updates(60 * SECOND).await;
    for interval in [3, 100].map(Duration::from_millis) {
        assert_eq!(leave_time_beside_updates(interval).await, after_one_update, "{interval:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_switches_its_probes_off_holds_no_meta_back() {
    let cluster = Cluster::in_memory(1);
    let nodes = start(&cluster).await;
    let node = &nodes[SICK];
    make_deaf(&cluster);
    sleep(3 * SECOND).await;
    node.update_meta("held").await.unwrap();
    sleep(SECOND / 2).await;
    assert_eq!(meta_at(&nodes[0]), b"");

    let mut settings = node.settings().await.unwrap();
    settings.probe_interval = Duration::ZERO;
    node.reconfigure(settings).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(meta_at(&nodes[0]), b"held");

    node.update_meta("later").await.unwrap();
    assert_eq!(meta_at(&nodes[0]), b"later");
}

#[tokio::test(start_paused = true)]
async fn a_member_refutes_a_death_that_its_meta_has_overtaken() {
    let cluster = Cluster::in_memory(1);
    let nodes = start(&cluster).await;
    let node = &nodes[SICK];
    // Without probes, the node holds no meta back, and gets its death with no ack.
    let mut settings = node.settings().await.unwrap();
    settings.probe_interval = Duration::ZERO;
    node.reconfigure(settings).await.unwrap();

    make_deaf(&cluster);
    until_state(&[&nodes[0]], "n5", NodeState::Dead).await;
    sleep(5 * SECOND).await;
    cluster.network().heal();
    node.update_meta("overtakes").await.unwrap();

    sleep(5 * SECOND).await;
    assert_eq!(node.stats().await.unwrap().refutations, 1);
}

#[tokio::test(start_paused = true)]
async fn meta_that_changes_just_after_a_cut_arrives_within_two_probe_intervals() {
    for seed in 1..=8 {
        let cluster = Cluster::in_memory(seed);
        let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
        cluster.network().set_default_link(link);
        let mut nodes = Vec::new();
        for number in 0..4 {
            let mut config = Config::wan(format!("n{number}"));
            config.seeds = vec![addr(0).to_string()];
            nodes.push(cluster.start_at(addr(number), Builder::new(config)).await);
        }
        sleep(60 * SECOND).await;

        cluster.network().partition(&[addr(0)], &[1, 2, 3].map(addr));
        sleep(Duration::from_millis(40_000 + seed * 1700)).await;
        cluster.network().heal();
        until_state(&[&nodes[1]], "n0", NodeState::Alive).await;
        sleep(SECOND / 2).await;

        let checking = async {
            sleep(2 * Config::wan("n0").protocol.probe_interval).await;
            assert_eq!(&nodes[1].member("n0").unwrap().node.meta[..], b"leader", "seed {seed}");
        };
        let (updated, ()) = tokio::join!(nodes[0].update_meta("leader"), checking);
        updated.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_with_held_meta_sends_no_more_pings() {
    let cluster = Cluster::in_memory(1);
    let nodes = start(&cluster).await;
    make_deaf(&cluster);
    sleep(3 * SECOND).await;

    let updating = async {
        for load in 0..1000_u32 {
            nodes[SICK].update_meta(load.to_string()).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
    };
    let (_may_time_out, ()) = tokio::join!(nodes[SICK].leave(SECOND / 10), updating);
    sleep(30 * SECOND).await;

    let sent = nodes[SICK].stats().await.unwrap().packets_sent;
    sleep(30 * SECOND).await;
    assert_eq!(nodes[SICK].stats().await.unwrap().packets_sent, sent);
}
