//! The values that a transport writes to the `metrics` facade.

use std::collections::BTreeMap;

use memberlist_transport::Transport;
use memberlist_transport::conformance::pace_paused_clock;
use memberlist_transport_tcp::TcpTransport;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};

use crate::common::{config, receive, to};

#[tokio::test(start_paused = true)]
async fn counts_and_connections_have_the_labels_of_the_node() {
    pace_paused_clock();
    let [a, b] = [config(), config()].map(|config| TcpTransport::bind(config).unwrap());
    a.send_packet(&to(&b), b"hello").await.unwrap();
    receive(&b).await;
    a.set_metrics_labels(&[("cluster".to_owned(), "blue".to_owned())]);
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    metrics::with_local_recorder(&recorder, || {
        a.describe_metrics();
        a.record_metrics();
        // Counts that were already written are not repeated.
        a.record_metrics();
    });
    let all = snapshotter.snapshot().into_vec().into_iter();
    let values: BTreeMap<String, DebugValue> = all
        .map(|(key, _, _, value)| {
            let labels: Vec<_> = key.key().labels().map(|l| (l.key(), l.value())).collect();
            assert_eq!(labels, [("cluster", "blue")]);
            (key.key().name().to_owned(), value)
        })
        .collect();
    assert_eq!(values["memberlist.tcp.packets_sent"], DebugValue::Counter(1));
    assert_eq!(values["memberlist.tcp.connections"], DebugValue::Gauge(1.0.into()));
}
