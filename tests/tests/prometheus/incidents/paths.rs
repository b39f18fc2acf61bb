//! Slow, lossy and partly blocked paths between members.

use std::time::Duration;

use memberlist::Config;
use memberlist::memory::LinkConfig;
use memberlist_tests::cluster::addrs;
use memberlist_tests::{Cluster, TestNode};

use crate::scraper::{Clock, Scraper};

const REGIONS: [&str; 3] = ["eu", "us", "ap"];
/// Enough for a member's turn to be probed, the follow-up pings and an alert's `for`.
const MINUTES: u64 = 12;

fn round_trip(millis: u64) -> LinkConfig {
    LinkConfig { delay: Duration::from_micros(millis * 500), ..LinkConfig::default() }
}

struct Site {
    scraper: Scraper,
    cluster: Cluster,
    nodes: Vec<TestNode>,
}

impl Site {
    async fn start(members: usize, change: impl Fn(&mut Config)) -> Self {
        let mut scraper = Scraper::new(Clock::Virtual);
        let cluster = Cluster::in_memory(1);
        let nodes = scraper.joined_with(&cluster, members, change).await;
        scraper.run(1).await;
        Self { scraper, cluster, nodes }
    }

    async fn lan(members: usize) -> Self {
        Self::start(members, |_| {}).await
    }

    /// Starts nine members, which are in the three regions in turn.
    async fn wan() -> Self {
        let site = Self::start(9, |config| {
            let number: usize = config.name[1..].parse().unwrap();
            *config = Config::wan(&config.name);
            config.protocol.zone = REGIONS[number % 3].into();
        });
        site.await.with_links(round_trip(100), |a, b| a % 3 != b % 3)
    }

    fn with_links(self, link: LinkConfig, applies: impl Fn(usize, usize) -> bool) -> Self {
        for (a, from) in self.nodes.iter().enumerate() {
            for (b, to) in self.nodes.iter().enumerate() {
                if a != b && applies(a, b) {
                    self.cluster.network().set_link(from.addr(), to.addr(), link);
                }
            }
        }
        self
    }

    fn cut(&self, one: &[usize], other: &[usize]) {
        let side =
            |numbers: &[usize]| addrs(&Vec::from_iter(numbers.iter().map(|it| &self.nodes[*it])));
        self.cluster.network().partition(&side(one), &side(other));
    }

    async fn run(mut self, minutes: u64) -> Scraper {
        self.scraper.run(minutes).await;
        self.scraper
    }
}

fn crosses_to_last_region(a: usize, b: usize) -> bool {
    (a % 3 == 2) != (b % 3 == 2)
}

pub(super) async fn packet_loss_of_five_percent_raises_no_alert() -> Scraper {
    let lossy = LinkConfig { loss: 0.05, ..round_trip(2) };
    Site::lan(9).await.with_links(lossy, |_, _| true).run(20).await
}

pub(super) async fn a_satellite_link_raises_no_alert() -> Scraper {
    let link = LinkConfig { loss: 0.05, jitter: Duration::from_millis(100), ..round_trip(650) };
    Site::wan().await.with_links(link, crosses_to_last_region).run(20).await
}

async fn without_udp(applies: impl Fn(usize, usize) -> bool) -> Scraper {
    let link = LinkConfig { packets_ok: false, ..round_trip(100) };
    Site::wan().await.with_links(link, applies).run(MINUTES).await
}

pub(super) async fn a_region_without_udp_has_no_direct_path() -> Scraper {
    without_udp(crosses_to_last_region).await
}

pub(super) async fn a_member_without_udp_has_no_direct_path() -> Scraper {
    without_udp(|a, b| a == 8 || b == 8).await
}

pub(super) async fn a_cluster_without_udp_has_no_direct_paths() -> Scraper {
    without_udp(|_, _| true).await
}

pub(super) async fn regions_that_only_a_third_connects_have_no_direct_path() -> Scraper {
    let mut site = Site::wan().await;
    site.cut(&[1, 4, 7], &[2, 5, 8]);
    for name in ["n1", "n4", "n7"] {
        site.scraper.during(site.nodes[2].send_reliable(name, "hello")).await.unwrap_err();
    }
    site.run(MINUTES).await
}

pub(super) async fn one_cut_pair_among_thirty_has_no_direct_path() -> Scraper {
    let site = Site::lan(30).await;
    site.cut(&[0], &[1]);
    site.run(MINUTES).await
}

pub(super) async fn blocked_tcp_alone_raises_no_alert() -> Scraper {
    let link = LinkConfig { streams_ok: false, ..round_trip(2) };
    Site::lan(5).await.with_links(link, |_, _| true).run(MINUTES).await
}

pub(super) async fn round_trips_above_the_probe_interval_are_unhealthy() -> Scraper {
    Site::lan(5).await.with_links(round_trip(1500), |_, _| true).run(MINUTES).await
}

/// Streams are blocked, because the in-memory network's streams never suffer from packet loss.
pub(super) async fn heavy_packet_loss_is_unhealthy() -> Scraper {
    let lossy = LinkConfig { loss: 0.45, streams_ok: false, ..round_trip(2) };
    Site::lan(9).await.with_links(lossy, |_, _| true).run(20).await
}

pub(super) async fn a_flapping_member_is_unhealthy() -> Scraper {
    let mut site = Site::lan(5).await;
    for _ in 0..8 {
        site.cut(&[0], &[1, 2, 3, 4]);
        site.scraper.wait(15).await;
        site.cluster.network().heal();
        site.scraper.wait(105).await;
    }
    site.scraper
}

pub(super) async fn a_network_outage_is_unhealthy() -> Scraper {
    let site = Site::lan(5).await;
    for number in 1..5 {
        site.cut(&[number], &Vec::from_iter(0..number));
    }
    site.run(MINUTES).await
}
