//! Joins beside large or changing meta, in virtual time.

use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, WireFormat};
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::{Cluster, TestNode, agree};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn only_the_joiners_own_large_meta_fails_its_join() {
    for format in [WireFormat::Native, WireFormat::Hashicorp] {
        let cluster = Cluster::in_memory(1);
        let start = async |number, limit, meta_bytes| {
            let mut builder = builder(number);
            builder.config().protocol.wire_format = format;
            builder.config().protocol.max_meta_bytes = limit;
            builder.config().meta = vec![7; meta_bytes].into();
            cluster.start_at(addr(number), builder).await
        };
        let seed = start(0, 100, 0).await;
        let large = start(1, 200, 101).await;
        let small = start(2, 200, 100).await;

        let error = large.join(seed.addr()).await.unwrap_err();
        assert!(error.rejection().is_some() && error.to_string().contains("100 bytes"), "{error}");
        assert!(!large.health().await.unwrap().is_healthy());

        small.join(large.addr()).await.unwrap();
        small.join(seed.addr()).await.unwrap();
    }
}

fn keep_updating_meta(node: TestNode) {
    tokio::spawn(async move {
        for load in 0_u32.. {
            let updating = timeout(SECOND, node.update_meta(load.to_string()));
            let (_unsent, ()) = tokio::join!(updating, sleep(SECOND));
        }
    });
}

/// Starts distant members that update their meta each second, and returns a node that has just
/// joined them.
async fn join_busy_members(cluster: &Cluster, members: usize) -> TestNode {
    let link = LinkConfig { delay: SECOND / 20, ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    let start =
        |number| cluster.start_and_join(number, Builder::new(Config::wan(format!("n{number}"))));

    let mut nodes = Vec::new();
    for number in 0..members {
        nodes.push(start(number).await);
        nodes[number].set_state("ready", "").await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;

    for node in nodes {
        keep_updating_meta(node);
        sleep(SECOND / members as u32).await;
    }
    start(members).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_joiner_settles_while_members_keep_updating_their_meta() {
    let cluster = Cluster::in_memory(1);
    let joiner = join_busy_members(&cluster, 30).await;
    joiner.wait_until_settled(10 * SECOND).await.unwrap();
    assert_eq!(joiner.placement("ready").members().len(), 30);
}

#[tokio::test(start_paused = true)]
async fn a_joiner_with_a_short_gossip_interval_settles_beside_updates_of_meta() {
    let cluster = Cluster::in_memory(1);
    let joiner = join_busy_members(&cluster, 10).await;
    let mut settings = joiner.settings().await.unwrap();
    settings.gossip_interval = Duration::from_millis(30);
    joiner.reconfigure(settings).await.unwrap();

    joiner.wait_until_settled(15 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn updates_of_meta_do_not_settle_a_node_that_is_cut_off() {
    let cluster = Cluster::in_memory(1);
    let joiner = join_busy_members(&cluster, 4).await;
    cluster.network().partition(&[joiner.addr()], &[0, 1, 2, 3].map(addr));
    keep_updating_meta(joiner.clone());
    joiner.wait_until_settled(60 * SECOND).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_second_wait_does_not_settle_without_a_member_that_has_joined_since_the_first() {
    for seed in 1..=6 {
        let cluster = Cluster::in_memory(seed);
        let observer = join_busy_members(&cluster, 10).await;
        observer.wait_until_settled(60 * SECOND).await.unwrap();

        // The observer misses the gossip about the new member.
        let others: Vec<_> = (0..10).chain([11]).map(addr).collect();
        cluster.network().partition(&[observer.addr()], &others);
        let _late = cluster.start_and_join(11, Builder::new(Config::wan("late"))).await;
        sleep(4 * SECOND).await;
        cluster.network().heal();

        observer.wait_until_settled(60 * SECOND).await.unwrap();
        assert!(observer.member("late").is_some(), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn short_waits_with_long_pauses_settle_beside_updates_of_meta() {
    let cluster = Cluster::in_memory(1);
    let observer = join_busy_members(&cluster, 27).await;
    let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    observer.wait_until_settled(60 * SECOND).await.unwrap();

    // A sync takes four round trips, so three syncs fit into a wait only if they run at once.
    let mut settled = 0;
    for _ in 0..12 {
        sleep(5 * SECOND).await;
        settled += usize::from(observer.wait_until_settled(SECOND).await.is_ok());
    }
    assert_eq!(settled, 12);
}
