//! `readiness` and `wait_until_ready`, on a LAN and over QUIC with WAN delays.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use futures::future::join_all;
use memberlist::{Builder, Bytes, Config, Delegate, Encryption, NotReady, WaitError};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::keyring;
use memberlist_tests::{Cluster, Setup, TestNode};
use tokio::time::{Instant, sleep};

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
        assert!((5 * SECOND..6 * SECOND).contains(&tried.elapsed()), "{:?}", tried.elapsed());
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
    for site in Site::both() {
        let node = site.start_with_seeds(0, &[1]).await;
        node.seed_results().await.unwrap();
        let late = async {
            sleep(2 * SECOND).await;
            site.start_with_seeds(1, &[]).await
        };
        let members = async { node.wait_until_ready(LONG).await.map(|()| node.member_count()) };
        assert_eq!(tokio::join!(members, late).0, Ok(2));
    }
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
