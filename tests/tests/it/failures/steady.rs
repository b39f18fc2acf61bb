//! The steady mark as applications see it.

use std::time::Duration;

use memberlist::{Builder, Config, Member};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr_on_one_host as addr;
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
