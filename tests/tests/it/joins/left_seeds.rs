//! The health of a node whose seeds have left, in virtual time.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist::Transport;
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::{Cluster, MAX_WAIT, TestNode, agree};
use tokio::io::copy_bidirectional;
use tokio::time::sleep;

/// A time in which a node reaps a member, and reports silent seeds.
const LONG: Duration = Duration::from_secs(900);

async fn start_with_seeds(cluster: &Cluster, seeds: &[SocketAddr]) -> TestNode {
    let mut builder = builder(0);
    builder.config().seeds = seeds.iter().map(SocketAddr::to_string).collect();
    cluster.start_at(addr(0), builder).await
}

async fn stop_and_wait(node: TestNode) {
    node.leave(MAX_WAIT).await.unwrap();
    node.shutdown().await;
    sleep(LONG).await;
}

#[tokio::test(start_paused = true)]
async fn debians_alias_of_the_own_name_is_no_failure_but_is_still_joined() {
    for (seed, is_own) in
        [("127.0.1.1:7946", true), ("127.0.1.1:7", false), ("127.0.0.1:7946", false)]
    {
        let cluster = Cluster::in_memory(1);
        let seed = seed.parse().unwrap();
        let node = start_with_seeds(&cluster, &[seed]).await;
        assert_eq!(node.wait_until_ready(Duration::from_secs(1)).await.is_ok(), is_own, "{seed}");
        sleep(Duration::from_secs(70)).await;
        assert_eq!(node.health().await.unwrap().is_healthy(), is_own, "{seed}");

        // A proxy there leads to another node.
        let other = cluster.start_at(addr(1), builder(1)).await;
        start_balancer(&cluster, seed);
        agree(&[&node, &other]).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn seeds_that_have_left_are_no_failure() {
    let cluster = Cluster::in_memory(1);
    let node = start_with_seeds(&cluster, &[0, 1, 2].map(addr)).await;
    let first = cluster.start_and_join(1, builder(1)).await;
    let second = cluster.start_and_join(2, builder(2)).await;
    agree(&[&node, &first, &second]).await;

    stop_and_wait(first).await;
    stop_and_wait(second).await;
    let health = node.health().await.unwrap();
    assert!(health.is_healthy(), "{health}");

    // The node still retries its seeds.
    let returned = cluster.start_at(addr(1), builder(1)).await;
    agree(&[&node, &returned]).await;
}

#[tokio::test(start_paused = true)]
async fn silent_and_failed_seeds_are_reported_beside_one_that_has_left() {
    let cluster = Cluster::in_memory(1);
    let node = start_with_seeds(&cluster, &[1, 2, 3].map(addr)).await;
    for number in [1, 2] {
        stop_and_wait(cluster.start_and_join(number, builder(number)).await).await;
    }
    let returned = cluster.start_and_join(2, builder(2)).await;
    agree(&[&node, &returned]).await;
    returned.shutdown().await;
    sleep(LONG).await;

    let health = node.health().await.unwrap().to_string();
    let is_named = [1, 2, 3].map(|number| health.contains(&addr(number).to_string()));
    assert_eq!(is_named, [false, true, true], "{health}");
}

/// The address of a seed that forwards its streams to node 1.
const BALANCER: usize = 100;

fn start_balancer(cluster: &Cluster, at: SocketAddr) {
    let host = cluster.network().bind(at).unwrap();
    tokio::spawn(async move {
        while let Ok((mut front, _)) = host.accept_stream().await {
            if let Ok(mut back) = host.open_stream(&addr(1).into(), MAX_WAIT).await {
                tokio::spawn(async move { copy_bidirectional(&mut front, &mut back).await });
            }
        }
    });
}

/// Returns a node and one further member, after the member behind the node's seed has left.
async fn after_leave_behind_balancer(cluster: &Cluster) -> [TestNode; 2] {
    start_balancer(cluster, addr(BALANCER));
    let backend = cluster.start_at(addr(1), builder(1)).await;
    let node = start_with_seeds(cluster, &[addr(BALANCER)]).await;
    agree(&[&node, &backend]).await;
    let other = cluster.start_and_join(2, builder(2)).await;
    agree(&[&node, &backend, &other]).await;

    stop_and_wait(backend).await;
    [node, other]
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_is_cut_off_reports_a_balancer_behind_which_a_member_has_left() {
    let cluster = Cluster::in_memory(1);
    let [node, _other] = after_leave_behind_balancer(&cluster).await;
    cluster.network().partition(&[addr(0)], &[addr(2), addr(BALANCER)]);
    sleep(LONG).await;

    let health = node.health().await.unwrap().to_string();
    assert!(health.contains(&addr(BALANCER).to_string()), "{health}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_last_node_is_healthy_although_its_seed_has_advertised_another_address() {
    let cluster = Cluster::in_memory(1);
    let [node, other] = after_leave_behind_balancer(&cluster).await;
    cluster.network().vanish(addr(BALANCER));
    // A failure that ends changes nothing.
    cluster.network().partition(&[addr(0)], &[addr(2)]);
    sleep(Duration::from_secs(150)).await;
    cluster.network().heal();
    agree(&[&node, &other]).await;
    sleep(Duration::from_secs(60)).await;
    stop_and_wait(other).await;

    let health = node.health().await.unwrap();
    assert!(health.is_healthy(), "{health}");
}

#[tokio::test(start_paused = true)]
async fn a_balancer_that_first_leads_to_the_node_itself_does_not_make_it_the_first_node() {
    let cluster = Cluster::in_memory(1);
    let _member = cluster.start_at(addr(1), builder(1)).await;
    let host = cluster.network().bind(addr(BALANCER)).unwrap();
    tokio::spawn(async move {
        for backend in [0, 1].into_iter().cycle() {
            let (mut front, _) = host.accept_stream().await.unwrap();
            let mut back = host.open_stream(&addr(backend).into(), MAX_WAIT).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut front, &mut back).await });
        }
    });
    let node = start_with_seeds(&cluster, &[addr(BALANCER)]).await;
    assert!(node.seed_results().await.unwrap()[0].is_own());
    node.wait_until_ready(MAX_WAIT).await.unwrap();
    assert_eq!(node.member_count(), 2);
}
