//! The reported expiry of a node's issuers.

use std::time::SystemTime;

use crate::common::{Cert, DAY, Node};

#[tokio::test]
async fn only_the_chain_that_peers_verify_counts() {
    let now = SystemTime::now();
    let root = Cert::root("root", DAY * 500);
    let intermediate = root.intermediate("intermediate", 2);
    let expired_root = root.reissued(&root, now - DAY);
    let expired = intermediate.reissued(&root, now - DAY);
    let expiring = intermediate.reissued(&root, now + DAY);

    for (issuers, expected) in [
        ([&intermediate.pem, &expired_root], now + DAY * 500),
        ([&expired, &intermediate.pem], now + DAY * 500),
        ([&expiring, &root.pem], now + DAY),
        ([&expired, &root.pem], now - DAY),
    ] {
        let mut node = intermediate.node(3);
        node.pem.extend(issuers.map(String::as_str));
        let (_node, reloader) = Node::start(node.trusting(&[&root.pem]));

        let status = reloader.status().unwrap();
        let around = expected - DAY / 24..expected + DAY / 24;
        assert!(around.contains(&status.ca_expires_at.unwrap()), "{status:?}, not {expected:?}");
        assert_eq!(status.problem.is_some(), expected < now, "{status:?}");
    }
}
