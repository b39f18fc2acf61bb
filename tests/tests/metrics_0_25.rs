//! The metrics of a node in programs with version 0.25 of the crate `metrics`.

use std::collections::BTreeSet;
use std::time::Duration;

use memberlist::Builder;
use memberlist::metrics::{CATALOGUE, Metrics};
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, Setup, TestNode, quick, until};
use metrics_0_25::with_local_recorder;
use metrics_exporter_prometheus_0_19::PrometheusBuilder;
use metrics_util::debugging::DebuggingRecorder;

async fn start(setup: Setup, name: &str, mut metrics: Metrics) -> TestNode {
    let mut config = quick(name);
    metrics.interval = Duration::ZERO;
    config.metrics = metrics;
    Cluster::new(setup).start(Builder::new(config)).await
}

/// Returns the names of all metrics, except those of keys. The nodes of these tests have no keys.
fn expected(name: impl Fn(&str) -> String) -> BTreeSet<String> {
    let names = CATALOGUE.iter().map(|metric| metric.name);
    names.filter(|name| !name.starts_with("memberlist.key.")).map(name).collect()
}

#[tokio::test]
async fn a_node_writes_to_the_recorders_of_both_versions() {
    let older = DebuggingRecorder::new();
    let snapshotter = older.snapshotter();
    older.install().unwrap();
    let newer = PrometheusBuilder::new().install_recorder().unwrap();

    let node = start(Setup::Memory, "a", Metrics::labelled([("node", "a")])).await;
    until("the node counts itself", || {
        newer.render().contains("memberlist_members{node=\"a\",state=\"alive\"} 1")
            || newer.render().contains("memberlist_members{state=\"alive\",node=\"a\"} 1")
    })
    .await;

    let page = newer.render();
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let found: BTreeSet<String> =
        types.filter_map(|rest| rest.split(' ').next()).map(str::to_owned).collect();
    assert_eq!(found, expected(|name| name.replace('.', "_")));
    assert!(page.contains("# HELP memberlist_members known members by state"), "{page}");

    let series = snapshotter.snapshot().into_vec().into_iter();
    let found: BTreeSet<String> = series.map(|(key, ..)| key.key().name().to_owned()).collect();
    assert_eq!(found, expected(str::to_owned));
    node.shutdown().await;
}

#[tokio::test]
async fn a_node_can_have_a_recorder_of_its_own() {
    let mut pages = Vec::new();
    for name in ["a", "b"] {
        let recorder = PrometheusBuilder::new().add_global_label("node", name).build_recorder();
        let handle = recorder.handle();
        let metrics =
            Metrics::default().with_scope(move |register| with_local_recorder(&recorder, register));
        pages.push((name, handle, start(Setup::Memory, name, metrics).await));
    }
    for (name, page, node) in pages {
        let alive = format!("memberlist_members{{node=\"{name}\",state=\"alive\"}} 1");
        until("the node counts only itself", || page.render().contains(&alive)).await;
        node.shutdown().await;
    }
}

#[tokio::test]
async fn metrics_of_quic_carry_the_labels_of_their_node() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let labelled = Metrics::labelled([("node", "cache-7"), ("cluster", "blue")]);
    let nodes = [
        start(Setup::Quic, "a", labelled).await,
        start(Setup::Quic, "b", Metrics::default()).await,
    ];
    // Another test reads the global recorder of version 0.24.
    let _older = metrics::set_default_local_recorder(&metrics::NoopRecorder);
    with_local_recorder(&recorder, || {
        for node in &nodes {
            let Inner::Quic(quic) = node.transport().inner() else { unreachable!() };
            quic.describe_metrics();
            quic.record_metrics();
        }
    });
    let page = recorder.handle().render();
    for labels in ["{node=\"cache-7\",cluster=\"blue\"}", "{node=\"b\"}"] {
        let connections = format!("memberlist_quic_connections{labels} 0");
        assert!(page.contains(&connections), "{connections} is missing in {page}");
    }
    for node in nodes {
        node.shutdown().await;
    }
}

#[tokio::test]
async fn a_node_writes_the_metrics_of_its_transport_to_its_own_recorder() {
    for (setup, name) in [(Setup::Quic, "quic"), (Setup::Tcp, "tcp")] {
        let recorder = PrometheusBuilder::new().build_recorder();
        let page = recorder.handle();
        let scope = move |write: &mut dyn FnMut()| {
            // Another test reads the global recorder of version 0.24.
            let _older = metrics::set_default_local_recorder(&metrics::NoopRecorder);
            with_local_recorder(&recorder, write);
        };
        let node = start(setup, "a", Metrics::default().with_scope(scope)).await;
        let expected = format!("memberlist_{name}_connections{{node=\"a\"}} 0");
        until("the page has the gauge", || page.render().contains(&expected)).await;
        assert!(page.render().contains(&format!("# HELP memberlist_{name}_connections open")));
        node.shutdown().await;
    }
}
