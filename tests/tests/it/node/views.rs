//! Member lists that differ from what the events or the other members show.

use std::time::Duration;

use memberlist::{Builder, Config, Delegate, Event, Node, Refusal};
use memberlist_tests::cluster::addr;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_quick_restart_in_another_zone_is_an_update() {
    let cluster = Cluster::in_memory(1);
    let start = async |number: usize, zone: &str| {
        let mut config = Config::lan(format!("n{number}"));
        config.protocol.zone = zone.to_owned();
        let node = cluster.start_at(addr(number), Builder::new(config)).await;
        node.join(addr(0)).await.unwrap();
        node
    };
    let observer = start(0, "east").await;
    let _old = start(1, "east").await;
    sleep(MINUTE).await;

    let mut events = observer.subscribe();
    cluster.network().crash(addr(1));
    let _new = start(1, "west").await;

    let mut zones = Vec::new();
    while let Ok(Some(event)) = timeout(MINUTE, events.next()).await {
        if let Event::Updated(member) = event {
            zones.extend(member.zone().map(String::from));
        }
    }
    assert_eq!(zones, ["west"]);
}

/// Rejects the member `n1`.
struct RejectsOne;

impl Delegate for RejectsOne {
    fn admit_alive(&self, node: &Node) -> Result<(), Refusal> {
        if node.id.as_str() == "n1" { Err(Refusal("unwanted".into())) } else { Ok(()) }
    }
}

async fn start_with_state(cluster: &Cluster, number: usize, rejects: bool) -> TestNode {
    let mut builder = Builder::new(Config::lan(format!("n{number}")));
    if rejects {
        builder = builder.delegate(RejectsOne);
    }
    let node = cluster.start_at(addr(number), builder).await;
    node.set_state("number", number.to_string()).await.unwrap();
    node.join(addr(0)).await.unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn nodes_settle_although_one_of_them_rejects_a_member() {
    for members in [3, 4, 12] {
        let cluster = Cluster::in_memory(1);
        let mut nodes = Vec::new();
        for number in 0..members {
            nodes.push(start_with_state(&cluster, number, number == members - 1).await);
        }
        let rejecting = &nodes[members - 1];

        rejecting.wait_until_settled(MINUTE / 4).await.unwrap();
        assert_eq!(rejecting.member_count(), members - 1);
        assert!(rejecting.member_state("n0").get("number").is_some());

        nodes[0].wait_until_settled(MINUTE / 4).await.unwrap();
        assert_eq!(nodes[0].member_count(), members);
    }
}
