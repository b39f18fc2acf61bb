//! The page of a node over QUIC, with the settings of the exporter that users change.

use std::sync::Arc;
use std::time::Duration;

use memberlist::metrics::{BUCKETS, Metrics};
use memberlist::quic::QuicStats;
use memberlist::tcp::TcpStats;
use memberlist::transport::CountDocs;
use memberlist::{Builder, Config};
use memberlist_tests::keys::encrypted;
use memberlist_tests::{Cluster, Setup, TestNode, until};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use metrics_util::MetricKindMask;

struct Exported {
    cluster: Cluster,
    node: TestNode,
    page: PrometheusHandle,
}

impl Exported {
    async fn start(setup: Setup, mut builder: PrometheusBuilder, labels: &[(&str, &str)]) -> Self {
        for &(name, bounds) in BUCKETS {
            builder =
                builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), bounds).unwrap();
        }
        let recorder = builder.build_recorder();
        let page = recorder.handle();
        let mut config = encrypted("a", &[1]);
        config.metrics = Metrics::labelled(labels.iter().copied()).with_recorder(recorder);
        config.metrics.interval = Duration::from_millis(20);

        let cluster = Cluster::new(setup);
        let node = cluster.start(Builder::new(config)).await;
        Self { cluster, node, page }
    }

    async fn join(&self, name: &str) -> TestNode {
        let other = self.cluster.start(Builder::new(encrypted(name, &[1]))).await;
        other.join(self.node.addr()).await.unwrap();
        other
    }

    /// Returns the value of the first line that starts with this text.
    fn value(&self, start: &str) -> Option<f64> {
        let page = self.page.render();
        let line = page.lines().find(|line| line.starts_with(start))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    async fn until_positive(&self, start: &str) {
        until(start, || self.value(start).is_some_and(|value| value > 0.0)).await;
    }
}

/// With a timeout of zero, each page drops the series that have not changed since the last page.
#[tokio::test]
async fn a_series_that_the_exporter_has_dropped_returns_with_its_next_value() {
    let builder = PrometheusBuilder::new().idle_timeout(MetricKindMask::ALL, Some(Duration::ZERO));
    let exported = Exported::start(Setup::QuicWithKeys, builder, &[]).await;
    let first = exported.join("b").await;
    exported.until_positive("memberlist_key_primary").await;
    // The node shares this thread, so it writes nothing during this loop.
    while exported.page.render().contains("memberlist_") {}

    exported.until_positive("memberlist_members{state=\"alive\"").await;
    let _second = exported.join("c").await;
    exported.until_positive("memberlist_push_pull_size_count").await;
    exported.until_positive("memberlist_key_primary").await;
    exported.until_positive("memberlist_key_opened").await;
    first.shutdown().await;
    exported.until_positive("memberlist_members_lost").await;
}

#[tokio::test]
async fn a_counter_without_a_value_outlasts_the_idle_timeout() {
    let timeout = Duration::from_millis(50);
    let builder = PrometheusBuilder::new().idle_timeout(MetricKindMask::ALL, Some(timeout));
    let exported = Exported::start(Setup::Memory, builder, &[]).await;
    let _other = exported.join("b").await;
    for _ in 0..3 {
        assert_eq!(exported.value("memberlist_members_lost"), Some(0.0));
        std::thread::sleep(timeout * 2);
        // After this event, the node updates its metrics.
        exported.node.stats().await.unwrap();
        exported.node.stats().await.unwrap();
    }
}

#[tokio::test]
async fn a_label_of_the_node_is_renamed_where_it_collides() {
    let labels = [("role", "db"), ("node_role", "x"), ("state", "tx"), ("le", "1")];
    let exported = Exported::start(Setup::QuicWithKeys, PrometheusBuilder::new(), &labels).await;
    let _other = exported.join("b").await;
    for series in [
        r#"memberlist_members{state="alive",role="db",node_role="x",node_state="tx",le="1"}"#,
        r#"memberlist_streams{role="served",node_node_role="db",node_role="x",state="tx",le="1"}"#,
        r#"memberlist_probe_rtt_count{role="db",node_role="x",state="tx",node_le="1"}"#,
        r#"memberlist_quic_rtt_count{role="db",node_role="x",state="tx",node_le="1"}"#,
    ] {
        exported.until_positive(series).await;
    }
}

#[tokio::test]
async fn each_histogram_has_buckets_that_hold_its_values() {
    let exported = Exported::start(Setup::QuicWithKeys, PrometheusBuilder::new(), &[]).await;
    let _other = exported.join("b").await;
    exported.until_positive(r#"memberlist_quic_mtu_bucket{node="a",le="1452"}"#).await;
    assert_eq!(exported.value(r#"memberlist_quic_mtu_bucket{node="a",le="1024"}"#), Some(0.0));

    // Without buckets, the exporter writes a summary.
    let page = exported.page.render();
    assert!(!page.contains(" summary\n"), "{page}");
    assert_eq!(page.matches(" histogram\n").count(), BUCKETS.len());
}

#[tokio::test]
async fn the_counters_of_transports_have_the_help_texts_of_the_manual() {
    let manual = include_str!("../../../memberlist/src/guide/metrics_reference.md");
    for (setup, transport, texts) in [
        (Setup::QuicWithKeys, "quic", QuicStats::help_texts()),
        (Setup::Tcp, "tcp", TcpStats::help_texts()),
    ] {
        let exported = Exported::start(setup, PrometheusBuilder::new(), &[]).await;
        let _other = exported.join("b").await;
        exported.until_positive(&format!("memberlist_{transport}_streams_accepted")).await;

        let page = exported.page.render();
        for (name, help) in texts {
            assert!(help.ends_with('.') && !help.contains("crate::"), "{name}: {help}");
            assert!(
                page.contains(&format!("# HELP memberlist_{transport}_{name} {help}\n")),
                "{name}"
            );
            // Counters with the same text in both transports share a row.
            let counter = format!("`{transport}.{name}`");
            let meaning = format!("| {help} |");
            let has_row =
                manual.lines().any(|row| row.contains(&counter) && row.ends_with(&meaning));
            assert!(has_row, "the manual lacks {counter} {meaning}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_the_local_recorder_of_its_start() {
    let recorder = Arc::new(PrometheusBuilder::new().build_recorder());
    let cluster = Cluster::in_memory(1);
    let guard = metrics::set_default_local_recorder(&recorder);
    let node = cluster.start(Builder::new(Config::lan("a"))).await;
    drop(guard);

    let other = cluster.node("b").await;
    other.join(node.addr()).await.unwrap();
    let exported = Exported { cluster, node, page: recorder.handle() };
    exported.until_positive("memberlist_members{state=\"alive\"}").await;
    exported.until_positive("memberlist_push_pulls_served").await;
    exported.until_positive("memberlist_push_pull_size_count").await;
}
