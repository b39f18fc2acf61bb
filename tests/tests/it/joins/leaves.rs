//! Many members that leave at once, in virtual time.

use std::time::Duration;

use futures::future::join_all;
use memberlist::NodeState;
use memberlist::memory::LinkConfig;
use memberlist_tests::cluster::state;
use memberlist_tests::{Cluster, agree};
use tokio::time::{Instant, sleep};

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
