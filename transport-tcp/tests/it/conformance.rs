//! The contract of `Transport`, with and without TLS.

use memberlist_transport::conformance;
use memberlist_transport_tcp::{TcpConfig, TcpTransport, TlsConfig};

async fn check(fresh: &str, with_tls: bool) {
    let tls = with_tls.then(|| TlsConfig::cluster_ca().unwrap().tls("node").unwrap());
    conformance::check(async |addr| {
        let mut config = TcpConfig::new(addr.unwrap_or(fresh.parse().unwrap()));
        config.tls.clone_from(&tls);
        TcpTransport::bind(config).unwrap()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_tcp_passes_the_suite() {
    check("127.0.0.1:0", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_passes_the_suite() {
    check("127.0.0.1:0", true).await;
}

#[tokio::test]
async fn ipv6_passes_the_suite() {
    check("[::1]:0", true).await;
}
