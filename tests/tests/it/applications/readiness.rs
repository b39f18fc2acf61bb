//! `readiness` and `wait_until_ready`, on a LAN and over QUIC with WAN delays.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use memberlist::protocol::{ExchangeError, Node, Refusal};
use memberlist::{
    Builder, Bytes, Config, Delegate, Encryption, Finding, NotReady, WaitError, WireFormat,
};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::keyring;
use memberlist_tests::{Cluster, Setup, TestNode};
use tokio::time::{Instant, sleep};

use super::requests::noise;
use super::site::{MS, SECOND, Site};

const LONG: Duration = Duration::from_secs(120);

async fn missing_after(node: &TestNode, waited: Duration) -> NotReady {
    match node.wait_until_ready(waited).await {
        Err(WaitError::NotReady { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

async fn three_with_state(site: &Site) -> [TestNode; 3] {
    let nodes = site.three(site.builder(0)).await;
    for node in &nodes {
        node.set_state("ready", vec![7; 2000]).await.unwrap();
    }
    sleep(5 * SECOND).await;
    nodes
}

fn maps_at(node: &TestNode) -> usize {
    node.members().iter().filter(|it| node.member_state(it.name()).contains_key("ready")).count()
}

#[tokio::test(start_paused = true)]
async fn a_first_node_without_other_seeds_is_ready_at_once() {
    for site in Site::both() {
        for (number, seeds) in [(0, &[][..]), (1, &[1])] {
            let node = site.start_with_seeds(number, seeds).await;
            node.wait_until_ready(SECOND).await.unwrap();
            assert_eq!(node.readiness().await, Ok(()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_node_retries_its_silent_seeds_for_five_seconds() {
    for site in Site::both() {
        let node = site.start_with_seeds(0, &[0, 1]).await;
        node.seed_results().await.unwrap();
        let tried = Instant::now();
        assert_eq!(node.readiness().await, Ok(()));

        // A new call, or setting the same seeds again, doesn't restart the delay.
        let reason = missing_after(&node, 3 * SECOND).await;
        assert!(reason.to_string().contains(&addr(1).to_string()), "{reason}");
        node.wait_until_ready(LONG).await.unwrap();
        assert!((5 * SECOND..=6 * SECOND).contains(&tried.elapsed()), "{:?}", tried.elapsed());
        node.set_seeds([addr(0), addr(1)]).unwrap();
        node.seed_results().await.unwrap();
        node.wait_until_ready(MS).await.unwrap();

        node.set_seeds(addr(2)).unwrap();
        node.seed_results().await.unwrap();
        assert!(matches!(missing_after(&node, SECOND).await, NotReady::Retrying(_)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_starts_during_the_retries_is_joined_first() {
    let cases = [2 * SECOND, 4900 * MS].map(|delay| Site::both().map(|site| (site, delay)));
    for (site, delay) in cases.into_iter().flatten() {
        let node = site.start_with_seeds(0, &[1]).await;
        node.seed_results().await.unwrap();
        let late = async {
            sleep(delay).await;
            site.start_with_seeds(1, &[]).await
        };
        let members = async { node.wait_until_ready(LONG).await.map(|()| node.member_count()) };
        assert_eq!(tokio::join!(members, late).0, Ok(2), "{delay:?}, WAN: {}", site.is_wan);
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_that_boots_during_an_unanswered_dial_is_joined_first() {
    let site = Site::lan();
    site.cluster.network().vanish(addr(1));
    let node = site.start_with_seeds(0, &[1]).await;
    node.seed_results().await.unwrap();
    sleep(4900 * MS).await;

    let _seed = site.start_with_seeds(1, &[]).await;
    node.wait_until_ready(LONG).await.unwrap();
    assert_eq!(node.member_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_last_try_does_not_postpone_the_regular_retries() {
    let site = Site::lan();
    let node = site.start_with_seeds(0, &[1]).await;
    node.wait_until_ready(LONG).await.unwrap();

    // The fourth attempt is due after 7 s, with a quarter of jitter.
    let _seed = site.start_with_seeds(1, &[]).await;
    node.wait_for_members(2, 4 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_hung_seed_delays_a_first_node_by_at_most_a_probe_timeout() {
    for hangs_from in [Duration::ZERO, 4 * SECOND] {
        for site in Site::both() {
            let hang = async {
                sleep(hangs_from).await;
                site.cluster.network().bind(addr(1)).unwrap()
            };
            let wait = async {
                let node = site.start_with_seeds(0, &[1]).await;
                node.seed_results().await.unwrap();
                let tried = Instant::now();
                node.wait_until_ready(LONG).await.unwrap();
                (tried.elapsed(), node.settings().await.unwrap().probe_timeout)
            };
            let (_hung, (took, probe_timeout)) = tokio::join!(biased; hang, wait);
            assert!(took <= 5 * SECOND + probe_timeout + 10 * MS, "{took:?}");
        }
    }
}

/// Has an application state, and counts the bytes that it has merged.
#[derive(Default)]
struct Store {
    state: Bytes,
    merged: AtomicUsize,
}

impl Delegate for Store {
    fn local_state(&self, _: bool) -> Bytes {
        self.state.clone()
    }

    fn merge_remote_state(&self, state: Bytes, _: bool) {
        self.merged.fetch_max(state.len(), Relaxed);
    }
}

const STATE_BYTES: usize = 300_000;

/// Starts node 1 with a state that takes 15 s to send.
async fn start_with_slow_state(site: &Site, mut builder: Builder) -> TestNode {
    builder = builder.delegate(Store { state: noise(1, STATE_BYTES), ..Store::default() });
    site.cluster.network().set_bandwidth(addr(1), Some(STATE_BYTES as u64 / 15));
    site.start(1, builder).await
}

#[tokio::test(start_paused = true)]
async fn the_wait_lasts_while_a_late_seed_sends_its_state() {
    for site in Site::both() {
        let store = Arc::<Store>::default();
        let mut builder = site.builder(0).shared_delegate(store.clone());
        builder.config().seeds = vec![addr(0).to_string(), addr(1).to_string()];
        let node = site.start(0, builder).await;
        node.seed_results().await.unwrap();

        let _seed = start_with_slow_state(&site, site.builder(1)).await;
        node.wait_until_ready(LONG).await.unwrap();
        assert_eq!((node.member_count(), store.merged.load(Relaxed)), (2, STATE_BYTES));
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_lasts_while_a_late_seed_receives_our_state() {
    for site in Site::both() {
        let mut builder = site.builder(1);
        builder.config().seeds = vec![addr(0).to_string()];
        let node = start_with_slow_state(&site, builder).await;
        node.seed_results().await.unwrap();

        let _seed = site.start_with_seeds(0, &[]).await;
        node.wait_until_ready(LONG).await.unwrap();
        assert_eq!(node.member_count(), 2, "WAN: {}", site.is_wan);
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_try_keeps_a_join_that_a_slow_seed_has_accepted() {
    let site = Site::lan();
    let node = site.start_with_seeds(0, &[1]).await;
    node.seed_results().await.unwrap();
    let _slow = site.cluster.network().bind(addr(1)).unwrap();
    sleep(8 * SECOND).await;
    assert_eq!(site.cluster.network().stats().streams_opened, 1);
}

#[tokio::test(start_paused = true)]
async fn a_seed_whose_transfer_stalls_has_responded() {
    let site = Site::lan();
    let _seed = start_with_slow_state(&site, site.builder(1)).await;
    let node = site.start_with_seeds(0, &[1]).await;
    sleep(5 * SECOND).await;
    site.cluster.network().vanish(addr(1));

    let reason = missing_after(&node, 18 * SECOND).await;
    assert!(matches!(reason, NotReady::Rejected(ExchangeError::Timeout { .. })), "{reason}");
    // The next attempt gets no response at all.
    node.wait_until_ready(LONG).await.unwrap();
}

fn in_go_format(site: &Site, number: usize, seeds: &[usize]) -> Builder {
    let mut builder = site.builder(number);
    builder.config().protocol.wire_format = WireFormat::Hashicorp;
    builder.config().encryption = Some(Encryption::new(keyring(&[1])));
    builder.config().seeds = seeds.iter().map(|seed| addr(*seed).to_string()).collect();
    builder
}

#[tokio::test(start_paused = true)]
async fn a_state_that_is_too_large_fails_the_wait_on_either_side() {
    for (seeds_of_owner, seeds_of_other) in [(&[][..], &[1][..]), (&[0], &[])] {
        let site = Site::lan();
        let (owner, other) = tokio::join!(
            start_with_slow_state(&site, in_go_format(&site, 1, seeds_of_owner)),
            site.start(0, in_go_format(&site, 0, seeds_of_other)),
        );
        let joiner = if seeds_of_owner.is_empty() { other.clone() } else { owner.clone() };
        let reason = missing_after(&joiner, LONG).await;
        assert!(
            matches!(reason, NotReady::Rejected(ExchangeError::StateTooLarge { .. })),
            "{reason}"
        );
        assert!(joiner.readiness().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_state_does_not_make_a_hung_seed_count_as_running() {
    let site = Site::lan();
    let _hung = site.cluster.network().bind(addr(0)).unwrap();
    let node = start_with_slow_state(&site, in_go_format(&site, 1, &[0])).await;
    node.wait_until_ready(16 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_state_beyond_the_size_limit_keeps_a_node_unready_unless_it_is_the_seed() {
    for (number, is_ready) in [(0, true), (1, false)] {
        let site = Site::lan();
        let store = Store { state: vec![0; 20 << 20].into(), ..Store::default() };
        let _seed =
            if is_ready { None } else { Some(site.start(0, in_go_format(&site, 0, &[])).await) };
        let node = site.start(number, in_go_format(&site, number, &[0]).delegate(store)).await;
        node.seed_results().await.unwrap();
        assert_eq!(node.readiness().await.is_ok(), is_ready);
    }
}

async fn assert_stays_ready(node: &TestNode, case: &str) {
    for _ in 0..600 {
        assert_eq!(node.readiness().await, Ok(()), "{case}");
        sleep(100 * MS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_stays_ready_if_its_state_is_too_slow_for_a_new_seed() {
    let site = Site::lan();
    let peer = site.start(1, in_go_format(&site, 1, &[])).await;
    let store = Store { state: noise(1, STATE_BYTES), ..Store::default() };
    let node = site.start(0, in_go_format(&site, 0, &[1]).delegate(store)).await;
    node.wait_until_ready(LONG).await.unwrap();

    site.cluster.network().set_bandwidth(addr(0), Some(STATE_BYTES as u64 / 15));
    peer.leave(10 * SECOND).await.unwrap();
    peer.shutdown().await;
    let _seed = site.start(1, in_go_format(&site, 2, &[])).await;
    assert_stays_ready(&node, "too slow").await;
    assert_eq!(node.member_count(), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_last_member_stays_ready_and_healthy_while_its_peer_leaves() {
    for linger in [0, 1, 4, 20].map(|it| it * SECOND) {
        for site in Site::both() {
            let node = site.start_with_seeds(0, &[0, 1]).await;
            let peer = site.start_with_seeds(1, &[0, 1]).await;
            sleep(15 * SECOND).await;

            let case = format!("{linger:?}, WAN: {}", site.is_wan);
            let stop = async {
                peer.leave(10 * SECOND).await.unwrap();
                sleep(linger).await;
                let health = node.health().await.unwrap();
                assert!(health.is_healthy(), "{case}: {health}");
                peer.shutdown().await;
            };
            tokio::join!(assert_stays_ready(&node, &case), stop);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_member_stays_ready_during_its_first_attempt_on_a_silent_seed() {
    let site = Site::lan();
    let peer = site.start_with_seeds(1, &[]).await;
    let _silent = site.cluster.network().bind(addr(2)).unwrap();
    let node = site.start_with_seeds(0, &[1, 2]).await;
    sleep(3 * SECOND).await;
    tokio::join!(assert_stays_ready(&node, "silent"), peer.leave(5 * SECOND)).1.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_new_node_is_not_ready_while_its_seed_is_leaving() {
    let site = Site::lan();
    let [seed, ..] = &site.three(site.builder(0)).await;
    seed.leave(10 * SECOND).await.unwrap();
    let node = site.start_with_seeds(3, &[0]).await;
    assert!(matches!(missing_after(&node, 20 * SECOND).await, NotReady::Rejected(_)));
}

#[tokio::test(start_paused = true)]
async fn a_joiner_is_ready_with_all_members_and_their_maps() {
    for site in Site::both() {
        let _nodes = three_with_state(&site).await;
        let node = site.start_with_seeds(3, &[0]).await;
        assert_eq!(node.readiness().await, Err(NotReady::Joining));
        node.wait_until_ready(5 * SECOND).await.unwrap();
        assert_eq!((node.member_count(), maps_at(&node)), (4, 3));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_is_ready_while_another_seed_stays_silent() {
    for site in Site::both() {
        let _seed = site.start_with_seeds(0, &[]).await;
        let _silent = site.cluster.network().bind(addr(1)).unwrap();
        let node = site.start_with_seeds(2, &[0, 1]).await;
        node.wait_for_members(2, LONG).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(node.readiness().await, Err(NotReady::Joining));
        sleep(SECOND).await;
        assert_eq!(node.readiness().await, Ok(()));
        node.wait_until_ready(LONG).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn nine_nodes_that_start_together_are_ready_as_one_cluster() {
    for site in Site::both() {
        let nodes = join_all((0..9).map(|number| site.start_with_seeds(number, &[0, 1, 2]))).await;
        let members = join_all(nodes.iter().map(async |node| {
            node.wait_until_ready(20 * SECOND).await.unwrap();
            assert_eq!(node.readiness().await, Ok(()));
            node.member_count()
        }));
        assert_eq!(members.await, [9; 9]);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_with_a_wrong_key_are_not_ready_even_together() {
    for site in Site::both() {
        let start = async |number, key, seeds: &[usize]| {
            let mut builder = site.builder(number);
            builder.config().encryption = Some(Encryption::new(keyring(&[key])));
            builder.config().seeds = seeds.iter().map(|seed| addr(*seed).to_string()).collect();
            site.start(number, builder).await
        };
        let seeds = [start(0, 1, &[]).await, start(1, 1, &[0]).await];
        let lone = start(2, 2, &[0, 1]).await;
        let reason = missing_after(&lone, LONG).await;
        assert!(reason.to_string().contains("key"), "{reason}");

        let second = start(3, 2, &[0, 1, 2]).await;
        second.wait_for_members(2, LONG).await.unwrap();
        for node in [&lone, &second] {
            let reason = missing_after(node, LONG).await;
            assert!(matches!(reason, NotReady::Rejected(_)), "{reason}");
            assert_eq!(node.readiness().await, Err(reason));
        }
        for seed in &seeds {
            seed.wait_until_ready(5 * SECOND).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_after_a_crash_is_ready_once_it_is_a_member_again() {
    // At a new address, the node has to wait for its name.
    for host in [2, 3] {
        for site in Site::both() {
            let [a, _b, crashed] = three_with_state(&site).await;
            site.cluster.network().crash(addr(2));
            drop(crashed);

            let mut builder = site.builder(2);
            builder.config().seeds = vec![addr(0).to_string()];
            let node = site.start(host, builder).await;
            assert_eq!(node.readiness().await, Err(NotReady::Joining));
            node.wait_until_ready(LONG).await.unwrap();
            assert_eq!((node.member_count(), maps_at(&node)), (3, 2));
            assert_eq!(a.member("n2").unwrap().run_id(), node.local_member().unwrap().run_id());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_is_not_ready_and_a_survivor_is() {
    for site in Site::both() {
        let [a, b, c] = site.three(site.builder(0)).await;
        a.leave(10 * SECOND).await.unwrap();
        assert_eq!(a.readiness().await, Err(NotReady::Left));
        assert_eq!(missing_after(&a, SECOND).await, NotReady::Left);

        b.shutdown().await;
        assert!(matches!(b.readiness().await, Err(NotReady::Closed(_))));
        assert!(matches!(b.wait_until_ready(LONG).await, Err(WaitError::Closed(_))));
        sleep(LONG).await;
        assert_eq!(c.member_count(), 1);
        c.wait_until_ready(SECOND).await.unwrap();
    }
}

/// Has an application state, and merges one only when the sender is dropped.
struct Held(Mutex<Receiver<()>>);

impl Delegate for Held {
    fn local_state(&self, _: bool) -> Bytes {
        "state".into()
    }

    fn merge_remote_state(&self, _: Bytes, _: bool) {
        self.0.lock().unwrap().recv().unwrap_err();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn the_wait_includes_the_merge_of_the_seeds_state() {
    for setup in [Setup::Net, Setup::QuicWithKeys] {
        let cluster = Cluster::new(setup);
        let builder = |name, held| Builder::new(Config::lan(name)).delegate(Held(Mutex::new(held)));
        let seed = cluster.start(builder("seed", channel().1)).await;
        let (release, held) = channel();
        let node = cluster.start(builder("node", held)).await;
        node.join(seed.addr()).await.unwrap();

        memberlist_tests::wait::until_async("only the merge is missing", || async {
            let error = node.wait_until_ready(100 * MS).await.unwrap_err();
            matches!(error, WaitError::NotReady { reason: NotReady::Merging, .. })
        })
        .await;
        drop(release);
        node.wait_until_ready(LONG).await.unwrap();
    }
}

/// Like Consul, silently ignores nodes from another data centre.
struct OneDataCentre;

impl Delegate for OneDataCentre {
    fn admit_alive(&self, node: &Node) -> Result<(), Refusal> {
        if node.meta == "other" { Err(Refusal("wrong data centre".to_owned())) } else { Ok(()) }
    }
}

#[tokio::test(start_paused = true)]
async fn in_gos_format_a_node_that_its_peers_never_list_is_not_ready() {
    let cluster = Cluster::in_memory(1);
    let builder = |name: &str| {
        let mut config = Config::lan(name);
        config.protocol.wire_format = WireFormat::Hashicorp;
        Builder::new(config)
    };
    let server = cluster.start_at(addr(0), builder("server").delegate(OneDataCentre)).await;
    let admitted = cluster.start_at(addr(1), builder("admitted").delegate(OneDataCentre)).await;
    admitted.join(addr(0)).await.unwrap();
    // Unlike Go, our nodes refuse such a join, so a third node reveals them and then goes.
    let rejected = cluster.start_at(addr(2), builder("rejected")).await;
    rejected.update_meta("other").await.unwrap();
    let helper = cluster.start_at(addr(3), builder("helper")).await;
    helper.join(addr(0)).await.unwrap();
    rejected.join(addr(3)).await.unwrap();
    helper.leave(LONG).await.unwrap();
    helper.shutdown().await;

    sleep(70 * SECOND).await;
    assert_eq!((server.member_count(), rejected.member_count()), (2, 3));
    assert_eq!(rejected.readiness().await, Err(NotReady::ShutOut(Finding::NotListed)));
    assert!(!rejected.health().await.unwrap().is_healthy());

    rejected.update_meta("same").await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(rejected.readiness().await, Ok(()));

    // Both sides of a long partition reap each other, which is no rejection.
    cluster.network().partition(&[addr(0)], &[addr(1), addr(2)]);
    sleep(LONG).await;
    cluster.network().heal();
    for _ in 0..120 {
        for node in [&server, &admitted, &rejected] {
            assert_eq!(node.readiness().await, Ok(()));
        }
        sleep(SECOND).await;
    }
}
