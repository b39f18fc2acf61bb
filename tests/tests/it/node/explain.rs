//! The explanations that a node gives of other members and of itself.

use std::time::Duration;

use memberlist::{Finding, NodeState};
use memberlist_tests::cluster::until_state;
use memberlist_tests::wait::until_async;
use memberlist_tests::{Cluster, Setup, TestNode};

/// Returns the explanation of one member by another.
async fn explanation(at: &TestNode, of: &str) -> String {
    at.explain(of).await.unwrap().map(|why| why.to_string()).unwrap_or_default()
}

async fn finds(at: &TestNode, of: &str, is: impl Fn(&Finding) -> bool) -> bool {
    let why = at.explain(of).await.unwrap();
    why.is_some_and(|why| why.findings.iter().any(is))
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_in_one_direction_is_explained_on_both_sides() {
    let cluster = Cluster::new(Setup::Memory);
    // Suspicions last long enough for every other node to receive a packet of the node that is cut
    // off.
    let nodes = cluster.joined_with(5, |config| config.protocol.suspicion_mult = 15).await;
    let (cut_off, others) = nodes.split_last().unwrap();
    // The views may agree after exchanges over streams alone.
    until_async("the node has received a packet", || async {
        explanation(cut_off, "n0").await.contains("Its last packet arrived")
    })
    .await;
    // Its packets reach the others, but no packet reaches it.
    for other in others {
        cluster.rules().block_all(other.addr(), cut_off.addr());
    }
    let one_way = |f: &Finding| matches!(f, Finding::OneWay { .. });
    // Only members that receive a ping from it after that can notice.
    let mut witness = &others[0];
    until_async("a member finds that packets pass in one direction only", || async {
        for other in others {
            if finds(other, "n4", one_way).await {
                return true;
            }
        }
        false
    })
    .await;
    for other in others {
        if finds(other, "n4", one_way).await {
            witness = other;
        }
    }
    let text = explanation(witness, "n4").await;
    assert!(text.contains("its packets arrive here"), "{text}");
    assert!(text.contains("a firewall or route blocks traffic to it"), "{text}");

    let nothing = |f: &Finding| matches!(f, Finding::NothingArrives { .. });
    until_async("the node finds that no packet arrives", || finds(cut_off, "n0", nothing)).await;
    let text = explanation(cut_off, "n0").await;
    assert!(text.contains("this node seems to be cut off"), "{text}");
    let health = cut_off.health().await.unwrap();
    assert!(health.findings.iter().any(nothing), "{health}");

    until_state(&others.iter().collect::<Vec<_>>(), "n4", NodeState::Dead).await;
    let text = explanation(witness, "n4").await;
    assert!(text.contains("has been dead for") && text.contains("declared dead by"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn healthy_members_are_explained_and_non_members_are_not() {
    let cluster = Cluster::new(Setup::Memory);
    let nodes = cluster.joined(3).await;
    until_async("n1 has been probed", || async {
        explanation(&nodes[0], "n1").await.contains("ago: answered after")
    })
    .await;
    assert!(!explanation(&nodes[0], "n1").await.contains("Conclusions"));
    assert_eq!(nodes[0].explain("nobody").await.unwrap(), None);
    assert!(explanation(&nodes[0], "n0").await.contains("this node itself"));
    nodes[1].leave(Duration::from_secs(10)).await.unwrap();
    until_state(&[&nodes[0]], "n1", NodeState::Left).await;
    assert!(explanation(&nodes[0], "n1").await.contains(&format!("{} left ", nodes[1].addr())));
    nodes[0].shutdown().await;
    assert!(nodes[0].explain("n1").await.is_err() && nodes[0].health().await.is_err());
}
