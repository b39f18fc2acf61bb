//! The steady mark as applications see it.

use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Event, Member};
use memberlist_tests::cluster::addr_on_one_host as addr;
use memberlist_tests::{Cluster, EventLog, TestNode};
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_member_watch_shows_when_the_mark_is_set_and_cleared() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = Vec::new();
    let mut lists = Vec::new();
    for i in 0..4 {
        let mut config = Config::lan(format!("n{i}"));
        config.seeds = vec![addr(0).to_string()];
        let node = cluster.start_at(addr(i), Builder::new(config)).await;
        let (latest, list) = tokio::sync::watch::channel(Vec::new());
        let mut watch = node.watch_members();
        tokio::spawn(async move {
            while let Some(members) = watch.changed().await {
                latest.send_replace(members);
            }
        });
        nodes.push(node);
        lists.push(list);
    }
    let is_steady_in_watches = || -> Vec<Option<bool>> {
        let mark =
            |list: &[Member]| list.iter().find(|it| it.name() == "n3").map(Member::is_steady);
        lists.iter().map(|list| mark(&list.borrow())).collect()
    };

    for _ in 0..4 {
        sleep(Duration::from_secs(20)).await;
        cluster.network().partition(&[addr(3)], &[0, 1, 2].map(addr));
        sleep(Duration::from_secs(20)).await;
        cluster.network().heal();
    }
    sleep(Duration::from_secs(30)).await;
    assert_eq!(is_steady_in_watches(), [Some(false); 4]);

    sleep(Duration::from_secs(360)).await;
    assert!(nodes.iter().all(|node| node.member("n3").unwrap().is_steady()));
    assert_eq!(is_steady_in_watches(), [Some(true); 4]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn cuts_that_just_outlast_the_isolation_mark_the_member() {
    for beyond_isolation in [3, 5, 8, 12].map(Duration::from_secs) {
        let cluster = Cluster::in_memory(1);
        let mut nodes = Vec::new();
        for i in 0..5 {
            let config = Config::local(format!("n{i}"));
            nodes.push(cluster.start_at(addr(i), Builder::new(config)).await);
            nodes[usize::from(i)].join(addr(0)).await.unwrap();
        }
        let isolation = nodes[4].settings().await.unwrap().isolation_timeout;

        for _ in 0..3 {
            sleep(Duration::from_secs(20)).await;
            cluster.network().partition(&[addr(4)], &[0, 1, 2, 3].map(addr));
            sleep(isolation + beyond_isolation).await;
            cluster.network().heal();
        }
        sleep(Duration::from_secs(20)).await;
        assert!(!nodes[0].member("n4").unwrap().is_steady(), "{beyond_isolation:?}");
    }
}

/// The last member loses its link three times, and is declared dead each time.
#[derive(Clone, Copy, Debug)]
struct Flapping {
    members: u16,
    is_lan: bool,
    has_udp: bool,
    cut_seconds: u64,
}

impl Flapping {
    async fn start(self, seed: u64) -> (Cluster, Vec<TestNode>) {
        let cluster = Cluster::in_memory(seed);
        cluster.network().set_default_link(LinkConfig {
            delay: Duration::from_millis(if self.is_lan { 1 } else { 75 }),
            packets_ok: self.has_udp,
            ..LinkConfig::default()
        });
        let mut nodes = Vec::new();
        for i in 0..self.members {
            let name = format!("n{i}");
            let mut config = if self.is_lan { Config::lan(name) } else { Config::wan(name) };
            config.seeds = vec![addr(0).to_string(), addr(1).to_string()];
            nodes.push(cluster.start_at(addr(i), Builder::new(config)).await);
        }
        sleep(Duration::from_millis(20_000 + seed * 7_919 % 10_000)).await;
        (cluster, nodes)
    }

    async fn is_reported_and_marked(self, seed: u64) {
        let (cluster, nodes) = self.start(seed).await;
        let (flapping, others) = nodes.split_last().unwrap();
        for cut in 1..=3 {
            let case = format!("cut {cut}, seed {seed}, {self:?}");
            let log = EventLog::of(flapping).await;
            let addrs: Vec<_> = others.iter().map(TestNode::addr).collect();
            cluster.network().partition(&[flapping.addr()], &addrs);
            sleep(Duration::from_secs(self.cut_seconds)).await;
            assert_eq!(others[0].member_count(), others.len(), "{case}");

            cluster.network().heal();
            sleep(Duration::from_secs(60)).await;
            assert!(nodes.iter().all(|node| node.alive_members().len() == nodes.len()), "{case}");
            assert_ne!(log.count(|event| matches!(event, Event::Refuted { .. })), 0, "{case}");
        }
        let unsteady = others[0].members().into_iter().filter(|member| !member.is_steady());
        let unsteady: Vec<_> = unsteady.map(|member| member.name().to_owned()).collect();
        assert!(unsteady.iter().any(|name| name == flapping.name()), "seed {seed}, {self:?}");
        // Of two members, neither can tell whose link is bad.
        assert!(self.members == 2 || unsteady.len() == 1, "{unsteady:?}, seed {seed}, {self:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_returning_member_learns_of_its_death_from_a_merged_state() {
    for seed in 0..4 {
        let case = Flapping { members: 3, is_lan: false, has_udp: true, cut_seconds: 60 };
        case.is_reported_and_marked(seed).await;
    }
}

/// The member suspects the others meanwhile, and they have to refute that.
#[tokio::test(start_paused = true)]
async fn a_flapping_member_without_udp_leaves_the_others_steady() {
    let case = Flapping { members: 5, is_lan: true, has_udp: false, cut_seconds: 35 };
    case.is_reported_and_marked(0).await;
}

/// The longer cut outlasts both the isolation and the others' records of the dead member.
#[tokio::test(start_paused = true)]
#[ignore = "a long run; `.ci/full simulate` includes it"]
async fn long_sweep_of_small_clusters_tells_a_returning_member_of_each_death() {
    for members in 2..=5 {
        for (is_lan, has_udp) in [(true, true), (true, false), (false, true), (false, false)] {
            for (seed, cut_seconds) in [(0, 60), (1, 200)] {
                let case = Flapping { members, is_lan, has_udp, cut_seconds };
                case.is_reported_and_marked(seed).await;
            }
        }
    }
}
