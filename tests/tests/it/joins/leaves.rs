//! Leaves beside other leaves, silent members and running joins, in virtual time.

use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Encryption, Event, NodeState};
use memberlist_tests::cluster::{addr, builder, state};
use memberlist_tests::keys::key;
use memberlist_tests::{Cluster, agree};
use tokio::time::{Instant, sleep, timeout};

use crate::applications::distance::Over;

const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(start_paused = true)]
async fn the_last_members_receive_all_leaves_of_a_scale_in() {
    let cluster = Cluster::in_memory(1);
    let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    let nodes = cluster.numbered(26).await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;

    let (staying, leaving) = nodes.split_at(2);
    join_all(leaving.iter().map(async |node| {
        node.leave(LEAVE_TIMEOUT).await.unwrap();
        node.shutdown().await;
    }))
    .await;

    sleep(Duration::from_secs(2)).await;
    for observer in staying {
        for node in leaving {
            assert_eq!(state(observer, node.name()), Some(NodeState::Left), "{}", node.name());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn silent_members_delay_a_leave_by_two_probe_timeouts() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(2).await;
    agree(&[&nodes[0], &nodes[1]]).await;
    cluster.network().vanish(nodes[0].addr());

    let began = Instant::now();
    nodes[1].leave(LEAVE_TIMEOUT).await.unwrap();
    assert!(began.elapsed() < nodes[1].settings().await.unwrap().probe_timeout * 3);
}

/// Stops a node at this time after the start of its join. Returns the state in which its seed then
/// lists it.
async fn state_after_short_life(over: Over, life: Duration, drops_join: bool) -> Option<NodeState> {
    let cluster = Cluster::in_memory(1);
    let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    let start = async |number| {
        let mut config = Config::wan(format!("n{number}"));
        config.encryption = Some(Encryption::from_join_key(key(1)));
        cluster.start_over(over.bind(&cluster, number), Builder::new(config)).await
    };
    let seed = start(0).await;
    seed.keys().unwrap().rotate_to(key(2)).await.unwrap();

    let joiner = start(1).await;
    joiner.broadcast("hello").await.unwrap();
    if drops_join {
        let _cancelled = timeout(life, joiner.join(addr(0))).await;
    } else {
        joiner.set_seeds(addr(0)).unwrap();
        sleep(life).await;
    }
    joiner.leave(LEAVE_TIMEOUT).await.unwrap();
    joiner.shutdown().await;

    sleep(Duration::from_secs(2)).await;
    state(&seed, "n1")
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_can_leave_at_any_moment_of_its_join() {
    for over in [Over::Memory, Over::Quic] {
        for life in (10..1000).step_by(60).map(Duration::from_millis) {
            for drops_join in [false, true] {
                let state = state_after_short_life(over, life, drops_join).await;
                let case = format!("{over:?}, {life:?}, dropped join: {drops_join}");
                assert!(matches!(state, None | Some(NodeState::Left)), "{case}: {state:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_seed_delays_no_leave() {
    let cluster = Cluster::in_memory(1);
    cluster.network().partition(&[addr(0)], &[addr(1)]);
    let node = cluster.start_at(addr(1), builder(1)).await;
    node.set_seeds(addr(0)).unwrap();
    sleep(Duration::from_millis(100)).await;

    let began = Instant::now();
    node.leave(LEAVE_TIMEOUT).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_hangs_delays_no_leave_of_a_member() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(2).await;
    let _hanging = cluster.network().bind(addr(2)).unwrap();
    nodes[1].set_seeds(addr(2)).unwrap();
    sleep(Duration::from_secs(2)).await;

    let probe_timeout = nodes[1].settings().await.unwrap().probe_timeout;
    timeout(probe_timeout * 2, nodes[1].leave(LEAVE_TIMEOUT)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_second_process_that_leaves_during_its_join_does_not_remove_the_real_member() {
    for life in (0..600).step_by(120).map(Duration::from_millis) {
        let cluster = Cluster::in_memory(1);
        let link = LinkConfig { delay: Duration::from_millis(20), ..LinkConfig::default() };
        cluster.network().set_default_link(link);
        let nodes = cluster.numbered(3).await;
        agree(&nodes.iter().collect::<Vec<_>>()).await;
        let mut events = nodes[2].subscribe();

        // The seed answers the join only after the leave has begun.
        cluster.network().freeze(addr(0));
        let thawing = async {
            sleep(Duration::from_millis(1500)).await;
            cluster.network().thaw(addr(0));
        };
        let living = async {
            let twin = cluster.start_at(addr(7), builder(1)).await;
            twin.set_seeds(format!("n0/{}", addr(0))).unwrap();
            sleep(life).await;
            twin.leave(LEAVE_TIMEOUT).await.unwrap();
            twin.shutdown().await;
        };
        tokio::join!(biased; thawing, living);

        while let Ok(Some(event)) = timeout(Duration::from_secs(20), events.next()).await {
            assert!(!matches!(event, Event::Left(_)), "{life:?}: {event:?}");
        }
    }
}
