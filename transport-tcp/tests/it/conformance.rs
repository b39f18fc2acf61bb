//! The contract of `Transport`, with and without TLS.

use std::net::SocketAddr;

use memberlist_transport::conformance;
use memberlist_transport_tcp::{TcpConfig, TcpTransport, TlsConfig};

/// Returns the closure that creates the transports of a check.
fn transports(fresh: &str, with_tls: bool) -> impl AsyncFn(Option<SocketAddr>) -> TcpTransport {
    let fresh: SocketAddr = fresh.parse().unwrap();
    let tls = with_tls.then(|| TlsConfig::cluster_ca().unwrap().tls("node").unwrap());
    async move |addr| {
        let mut config = crate::common::config();
        config.bind_addr = addr.unwrap_or(fresh);
        config.tls.clone_from(&tls);
        TcpTransport::bind(config).unwrap()
    }
}

async fn check(fresh: &str, with_tls: bool) {
    conformance::check(transports(fresh, with_tls)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_tcp_passes_the_suite() {
    check("127.0.0.1:0", false).await;
}

/// On a busy machine, the suite's simultaneous handshakes would exceed their timeout in real time.
#[tokio::test(start_paused = true)]
async fn tls_passes_the_suite() {
    conformance::pace_paused_clock();
    check("127.0.0.1:0", true).await;
}

#[tokio::test(start_paused = true)]
async fn ipv6_passes_the_suite() {
    conformance::pace_paused_clock();
    check("[::1]:0", true).await;
}

#[tokio::test]
async fn a_low_stream_limit_recovers_from_exhaustion() {
    conformance::exhausted_streams_recover(async |addr: Option<SocketAddr>| {
        let mut config = TcpConfig::new(addr.unwrap_or("127.0.0.1:0".parse().unwrap()));
        config.max_inbound_streams = 8;
        TcpTransport::bind(config).unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_tcp_passes_the_middlebox_checks() {
    conformance::check_middleboxes(transports("127.0.0.1:0", false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_passes_the_middlebox_checks() {
    conformance::check_middleboxes(transports("127.0.0.1:0", true)).await;
}
