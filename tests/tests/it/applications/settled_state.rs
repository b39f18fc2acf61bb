//! `wait_until_settled` succeeds only with the members' maps.

use futures::future::join_all;
use memberlist::WaitError;
use memberlist::memory::LinkConfig;
use memberlist_tests::TestNode;
use memberlist_tests::cluster::addr;
use tokio::time::sleep;

use super::site::{MS, SECOND, Site};

async fn three_with_state(site: &Site, len: usize) -> [TestNode; 3] {
    let nodes = site.three(site.builder(0)).await;
    for node in &nodes {
        node.set_state("ready", vec![7; len]).await.unwrap();
    }
    sleep(5 * SECOND).await;
    nodes
}

fn has_all_maps(node: &TestNode) -> bool {
    ["n0", "n1", "n2"].iter().all(|name| node.member_state(name).contains_key("ready"))
}

fn set_links(site: &Site, number: usize, link: LinkConfig) {
    for other in 0..3 {
        site.cluster.network().set_link(addr(number), addr(other), link);
        site.cluster.network().set_link(addr(other), addr(number), link);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_load_the_maps_says_so() {
    let site = Site::lan();
    let _nodes = three_with_state(&site, 2000).await;
    let node = site.start(3, site.builder(3)).await;
    node.join(addr(0)).await.unwrap();
    set_links(&site, 3, LinkConfig { streams_ok: false, ..LinkConfig::default() });
    // Callers may retry after this error, so it must be the one while maps are still loading.
    let waited = 5 * SECOND;
    assert_eq!(
        node.wait_until_settled(waited).await,
        Err(WaitError::Unsettled { found: 4, waited })
    );
    let waited = 60 * SECOND;
    assert_eq!(node.wait_until_settled(waited).await, Err(WaitError::StateMissing { waited }));

    set_links(&site, 3, LinkConfig::default());
    node.wait_until_settled(60 * SECOND).await.unwrap();
    assert!(has_all_maps(&node));
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_is_still_loading_confirms_nothing() {
    let site = Site::lan();
    let _nodes = three_with_state(&site, 60_000).await;
    let mut waits = Vec::new();
    for number in 3..7 {
        set_links(&site, number, LinkConfig { delay: 40 * MS, ..LinkConfig::default() });
        let node = site.start(number, site.builder(number)).await;
        node.join(addr(number - 1)).await.unwrap();
        waits.push(tokio::spawn(async move {
            node.wait_until_settled(60 * SECOND).await.unwrap();
            (has_all_maps(&node), node)
        }));
    }
    let results = join_all(waits).await;
    assert!(results.iter().all(|result| result.as_ref().unwrap().0));
}

#[tokio::test(start_paused = true)]
async fn the_first_map_of_an_old_cluster_does_not_count_as_stalled_at_once() {
    let site = Site::lan();
    let nodes = site.three(site.builder(0)).await;
    sleep(300 * SECOND).await;
    set_links(&site, 2, LinkConfig { streams_ok: false, ..LinkConfig::default() });
    nodes[0].set_state("ready", vec![7; 2000]).await.unwrap();
    sleep(3 * SECOND).await;
    let waited = 5 * SECOND;
    let unsettled = WaitError::Unsettled { found: 3, waited };
    assert_eq!(nodes[2].wait_until_settled(waited).await, Err(unsettled));
}
