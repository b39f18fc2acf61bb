//! Runs the conformance suite over real sockets.

use std::net::SocketAddr;

use memberlist_transport::conformance;
use memberlist_transport_quic::{QuicConfig, QuicTransport};

use crate::common::ca;

async fn check(fresh: &str, shows_crashes: bool) {
    let (ca, fresh): (_, SocketAddr) = (ca(), fresh.parse().unwrap());
    conformance::check(async |addr| {
        let tls = ca.tls("node").unwrap();
        let mut config = QuicConfig::new(addr.unwrap_or(fresh), tls);
        config.shows_crashes = shows_crashes;
        QuicTransport::bind(config).unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ipv4_passes_the_suite_with_threads() {
    check("127.0.0.1:0", false).await;
}

#[tokio::test]
async fn ipv6_passes_the_suite() {
    check("[::1]:0", true).await;
}
