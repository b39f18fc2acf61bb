//! Two nodes over QUIC, of which one writes to an exporter. The tests compare the exported values
//! with the node's own counts.

mod open_telemetry;
mod statsd;

use std::time::Duration;

use memberlist::metrics::Metrics;
use memberlist::quic::QuicTransport;
use memberlist::{Config, Encryption, Memberlist};
use tokio::time::{sleep, timeout};

type Node = Memberlist<QuicTransport>;

const BOUND: Duration = Duration::from_secs(60);
const PAGE: &str = include_str!("../../../../memberlist/src/guide/metrics.md");

/// Returns settings whose label `role` collides with a label of some metrics.
fn labelled() -> Metrics {
    let mut metrics = Metrics::labelled([("node", "a"), ("role", "db")]);
    metrics.interval = Duration::from_millis(200);
    metrics
}

async fn start(name: &str, metrics: Metrics) -> Node {
    let mut config = Config::local(name);
    config.encryption = Some(Encryption::from_base64("AAECAwQFBgcICQoLDA0ODw==").unwrap());
    config.metrics = metrics;
    let transport = QuicTransport::bind_addr(([127, 0, 0, 1], 0).into()).unwrap();
    Memberlist::start(transport, config).await.unwrap()
}

/// Starts a node with these metrics and a second member. Returns both after three probes.
async fn probing_pair(metrics: Metrics) -> (Node, Node) {
    let a = start("a", metrics).await;
    let b = start("b", Metrics::default()).await;
    b.join(a.addr()).await.unwrap();
    let probing = async {
        while a.stats().await.unwrap().probes_acked_direct < 3 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(BOUND, probing).await.unwrap();
    (a, b)
}

#[test]
fn the_manual_lists_the_exporters_that_are_tested() {
    let manifest = include_str!("../../Cargo.toml");
    let exporters: Vec<_> =
        manifest.lines().filter(|line| line.starts_with("metrics-exporter-")).collect();
    assert!(!exporters.is_empty());
    for exporter in exporters {
        assert!(PAGE.lines().any(|line| line == exporter), "the manual lacks {exporter}");
    }
}
