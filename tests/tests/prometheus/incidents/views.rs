//! Nodes that list different members.

use memberlist::{Builder, Config, Delegate, Node, Refusal};
use memberlist_tests::cluster::addrs;
use memberlist_tests::{Cluster, Traffic};

use crate::scraper::{Clock, Scraper};

/// Separates the first `side` nodes from the others.
async fn partitioned(n: usize, side: usize) -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, n).await;
    scraper.run(1).await;
    let all: Vec<_> = nodes.iter().collect();
    cluster.rules().partition(&addrs(&all[..side]), &addrs(&all[side..]));
    // The alert needs five minutes after the deaths and the next scrape.
    scraper.wait(390).await;
    scraper
}

pub(super) async fn the_sides_of_an_uneven_partition_count_differently() -> Scraper {
    partitioned(5, 2).await
}

pub(super) async fn the_sides_of_an_even_partition_miss_members() -> Scraper {
    partitioned(4, 2).await
}

pub(super) async fn halves_that_never_joined_miss_members() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    scraper.joined(&cluster, 2).await;
    scraper.joined_with(&cluster, 2, |config| config.name.insert_str(0, "other-")).await;
    scraper.run(6).await;
    scraper
}

/// Scrapes only the joiner, whose seeds are itself and a node with another label.
async fn unable_to_join(is_silent: bool) -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let seed = cluster.node("seed").await;
    if is_silent {
        cluster.network().vanish(seed.addr());
    }

    let nodes = scraper.joined_with(&cluster, 1, |config| config.label = "other".into()).await;
    nodes[0].set_seeds([nodes[0].addr(), seed.addr()]).unwrap();
    scraper.run(7).await;
    scraper
}

pub(super) async fn a_node_whose_other_seed_is_silent_cannot_join() -> Scraper {
    unable_to_join(true).await
}

pub(super) async fn a_node_with_another_label_cannot_join() -> Scraper {
    unable_to_join(false).await
}

/// Scrapes only the newcomer.
pub(super) async fn a_process_whose_name_is_in_use_cannot_join() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let members = cluster.joined(2).await;
    let newcomer = scraper.start(&cluster, Builder::new(Config::lan(members[1].name()))).await;
    newcomer.set_seeds(members[0].addr()).unwrap();
    scraper.run(7).await;
    scraper
}

/// Two processes start with one name on opposite sides of a partition, which then ends.
pub(super) async fn a_process_that_loses_its_name_is_unhealthy() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 3).await;
    let twin = scraper.start(&cluster, Builder::new(Config::lan("n1"))).await;
    let other = cluster.start(Builder::new(Config::lan("other"))).await;
    twin.join(other.addr()).await.unwrap();
    scraper.run(1).await;
    other.join(nodes[0].addr()).await.unwrap();
    scraper.run(12).await;
    scraper
}

/// Rejects the member `n1`.
struct Strict;

impl Delegate for Strict {
    fn admit_alive(&self, node: &Node) -> Result<(), Refusal> {
        if node.id.as_str() == "n1" { Err(Refusal("not on the list".to_owned())) } else { Ok(()) }
    }
}

pub(super) async fn a_rejected_member_is_a_disagreement() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 3).await;
    let strict =
        scraper.start(&cluster, Builder::new(Config::lan("strict")).delegate(Strict)).await;
    scraper.run(1).await;
    strict.join(nodes[0].addr()).await.unwrap();
    scraper.run(3).await;
    scraper
}

/// A firewall blocks the streams of `n0`, and the network loses the packets that are large enough
/// for the update.
pub(super) async fn a_node_that_misses_updates_does_not_converge() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 3).await;
    scraper.run(1).await;
    for other in &nodes[1..] {
        cluster.rules().block(other.addr(), nodes[0].addr(), Traffic::Streams);
    }
    cluster.rules().limit_packets(400);
    let meta: Vec<u8> = (0..500).map(|_| rand::random()).collect();
    nodes[0].update_meta(meta).await.unwrap();
    scraper.run(8).await;
    scraper
}
