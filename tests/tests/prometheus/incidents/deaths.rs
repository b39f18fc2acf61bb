//! The ways in which a member comes to be listed as dead.

use memberlist::{Builder, Config, NodeState};
use memberlist_tests::cluster::{addrs, until_state};
use memberlist_tests::{Cluster, Setup, TestNode, agree, until};

use crate::scraper::{Clock, Scraper};

/// Makes suspicions last longer than the test, so that a death has another cause.
fn without_expiry(config: &mut Config) {
    config.protocol.suspicion_mult = 1000;
}

/// The sockets are real, and the scrapes are laid out on a longer time axis.
pub(super) async fn a_killed_process_is_lost() -> Scraper {
    let mut scraper = Scraper::new(Clock::Stretched);
    let cluster = Cluster::new(Setup::Net);
    let nodes = scraper.joined_with(&cluster, 3, without_expiry).await;
    let is_watching = |node: &TestNode| node.transport().wrapper().idle_streams_made() >= 2 * 2;
    until("the idle streams are open", || nodes.iter().all(is_watching)).await;
    scraper.run(5).await;

    scraper.kill(&nodes[2]).await;
    until_state(&[&nodes[0], &nodes[1]], "n2", NodeState::Dead).await;
    scraper.run(2).await;
    scraper
}

pub(super) async fn a_cluster_without_running_members_is_silent() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 3).await;
    scraper.run(5).await;

    for node in &nodes {
        scraper.kill(node).await;
    }
    scraper.run(7).await;
    scraper
}

pub(super) async fn an_unreachable_host_is_lost() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 3).await;
    scraper.run(5).await;

    cluster.rules().partition(&addrs(&[&nodes[0], &nodes[1]]), &[nodes[2].addr()]);
    scraper.kill(&nodes[2]).await;
    scraper.run(7).await;
    assert_eq!(nodes[0].stats().await.unwrap().crashes_declared, 0);
    scraper
}

pub(super) async fn a_member_whose_address_has_another_name_is_lost() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let change = |config: &mut Config| {
        without_expiry(config);
        config.protocol.crash_detection = false;
    };
    let nodes = scraper.joined_with(&cluster, 3, change).await;
    scraper.run(5).await;

    scraper.kill(&nodes[2]).await;
    let successor = cluster.start_at(nodes[2].addr(), Builder::new(Config::lan("other"))).await;
    successor.join(nodes[0].addr()).await.unwrap();
    until_state(&[&nodes[0], &nodes[1]], "n2", NodeState::Dead).await;
    scraper.run(2).await;
    scraper
}

/// The reporting member stands for a Go node: it uses Go's format, and exports none of these
/// metrics.
pub(super) async fn a_member_that_is_reported_dead_in_gos_format_is_lost() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::new(Setup::Hashicorp);
    let change = |config: &mut Config| {
        without_expiry(config);
        config.protocol.verify_deaths = false;
    };
    let nodes = scraper.joined_with(&cluster, 2, change).await;
    let reporter = cluster.start(Builder::new(Config::lan("go"))).await;
    reporter.join(nodes[0].addr()).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &reporter]).await;
    scraper.run(5).await;

    scraper.kill(&nodes[1]).await;
    until_state(&[&nodes[0]], "n1", NodeState::Dead).await;
    assert_eq!(nodes[0].member("n1").unwrap().death.unwrap().declared_by.as_str(), "go");
    scraper.run(2).await;
    scraper
}
