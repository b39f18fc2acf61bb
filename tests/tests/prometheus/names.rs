//! The names that the Prometheus exporter gives to the metrics of the catalogue, with version 0.25
//! of `metrics`.

use std::collections::BTreeSet;
use std::time::Duration;

use memberlist::metrics::{CATALOGUE, Metrics};
use memberlist::security::{KeySize, Keyring, SecretKey};
use memberlist::{Builder, Encryption};
use memberlist_tests::prometheus::Naming;
use memberlist_tests::{Cluster, Setup, quick, until};
use metrics_0_25::with_local_recorder;
use metrics_exporter_prometheus_0_19::PrometheusBuilder;

/// Returns the page with a node's metrics that Prometheus reads.
pub(crate) async fn page(naming: Naming) -> String {
    let recorder = PrometheusBuilder::new()
        .with_recommended_naming(naming == Naming::Recommended)
        .set_buckets(&[0.1, 1.0])
        .unwrap()
        .build_recorder();
    let handle = recorder.handle();
    let cluster = Cluster::new(Setup::Memory);
    let key = SecretKey::generate(KeySize::Bits128).unwrap();
    let mut config = quick("a");
    config.encryption = Some(Encryption::new(Keyring::new(key)));
    config.metrics = Metrics::labelled([("node", "a"), ("cluster", "blue")])
        .with_scope(move |register| with_local_recorder(&recorder, register));
    config.metrics.interval = Duration::ZERO;
    let node = cluster.start(Builder::new(config)).await;
    until("the metrics of the key", || handle.render().contains("memberlist_key_sealed")).await;
    node.shutdown().await;
    handle.render()
}

/// The names after `# TYPE`.
fn names(page: &str) -> BTreeSet<&str> {
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    types.filter_map(|rest| rest.split(' ').next()).collect()
}

#[tokio::test]
async fn the_exporter_names_all_metrics_as_expected() {
    for naming in Naming::ALL {
        let expected: Vec<String> = CATALOGUE.iter().map(|metric| naming.name(metric)).collect();
        let page = page(naming).await;
        assert_eq!(names(&page), expected.iter().map(String::as_str).collect(), "{naming:?}");
    }
}
