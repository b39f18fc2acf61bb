//! Runs the conformance suite over real sockets.

use std::net::SocketAddr;

use memberlist_transport::conformance;
use memberlist_transport_quic::QuicTransport;

use crate::common::{ca, config};

/// Returns the closure that creates the transports of a check.
fn transports(
    fresh: &str,
    shows_crashes: bool,
) -> impl AsyncFn(Option<SocketAddr>) -> QuicTransport {
    let ca = ca();
    let fresh: SocketAddr = fresh.parse().unwrap();
    async move |addr| {
        let tls = ca.tls("node").unwrap();
        let mut config = config(tls);
        config.bind_addr = addr.unwrap_or(fresh);
        config.shows_crashes = shows_crashes;
        QuicTransport::bind(config).unwrap()
    }
}

async fn check(fresh: &str, shows_crashes: bool) {
    conformance::check(transports(fresh, shows_crashes)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ipv4_passes_the_suite_with_threads() {
    check("127.0.0.1:0", false).await;
}

#[tokio::test]
async fn ipv6_passes_the_suite() {
    check("[::1]:0", true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ipv4_passes_the_middlebox_checks() {
    conformance::check_middleboxes(transports("127.0.0.1:0", false)).await;
}
