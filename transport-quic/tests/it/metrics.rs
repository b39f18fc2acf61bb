//! The values that a transport writes to the `metrics` facade.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use memberlist_transport::Transport;
use memberlist_transport::conformance::pace_paused_clock;
use memberlist_transport_quic::QuicTransport;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

use crate::common::relay::Relay;
use crate::common::{bind, ca, exchange, exchange_at};

fn value(snapshotter: &Snapshotter, name: &str) -> Option<DebugValue> {
    let all = snapshotter.snapshot().into_vec().into_iter();
    let mut named = all.filter(|(key, ..)| key.key().name() == name);
    named.next().map(|(.., value)| value)
}

#[tokio::test(start_paused = true)]
async fn counts_and_connections_are_recorded() {
    pace_paused_clock();
    let ca = ca();
    let (a, b) = (bind(ca.tls("a").unwrap()), bind(ca.tls("b").unwrap()));
    // Without a delay, a round trip takes no time on the paused clock.
    let relay = Relay::to(b.advertise_addr()).await;
    relay.path.delay_ms.store(5, Ordering::Relaxed);
    exchange_at(&a, &b, relay.addr, b"hello").await;
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    metrics::with_local_recorder(&recorder, || {
        QuicTransport::describe_metrics(&a);
        a.record_metrics();
    });
    let sent = a.stats().packets_sent;
    assert_eq!(
        value(&snapshotter, "memberlist.quic.packets_sent"),
        Some(DebugValue::Counter(sent))
    );
    metrics::with_local_recorder(&recorder, || a.record_metrics());
    let connections = value(&snapshotter, "memberlist.quic.connections");
    assert_eq!(connections, Some(DebugValue::Gauge(1.0.into())));
    metrics::with_local_recorder(&recorder, || a.record_metrics());
    let Some(DebugValue::Histogram(rtts)) = value(&snapshotter, "memberlist.quic.rtt") else {
        panic!("no round-trip times");
    };
    assert!(rtts.iter().all(|rtt| rtt.0 > 0.0 && rtt.0 < 1.0), "{rtts:?}");
}

/// Returns the values of a counter by the labels of their series.
fn series(snapshotter: &Snapshotter, name: &str) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for (key, _, _, value) in snapshotter.snapshot().into_vec() {
        let DebugValue::Counter(count) = value else { continue };
        if key.key().name() == name {
            let labels =
                key.key().labels().map(|label| format!("{}={}", label.key(), label.value()));
            found.insert(labels.collect::<Vec<_>>().join(","), count);
        }
    }
    found
}

#[tokio::test]
async fn transports_of_one_process_have_series_of_their_own() {
    let ca = ca();
    let (a, b) = (bind(ca.tls("a").unwrap()), bind(ca.tls("b").unwrap()));
    exchange(&a, &b, b"hello").await;
    exchange(&b, &a, b"hello").await;
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    metrics::with_local_recorder(&recorder, || {
        for transport in [&a, &b, &a, &b] {
            transport.record_metrics();
        }
    });
    let node = |transport: &QuicTransport| format!("node={}", transport.local_addr());
    let sent = [&a, &b].map(|transport| (node(transport), transport.stats().packets_sent));
    assert_eq!(series(&snapshotter, "memberlist.quic.packets_sent"), BTreeMap::from(sent));
}

#[tokio::test]
async fn transports_with_the_same_labels_add_up() {
    let ca = ca();
    let (a, b) = (bind(ca.tls("a").unwrap()), bind(ca.tls("b").unwrap()));
    exchange(&a, &b, b"hello").await;
    exchange(&b, &a, b"hello").await;
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    for transport in [&a, &b] {
        transport.set_metrics_labels(&[("cluster".to_owned(), "blue".to_owned())]);
        metrics::with_local_recorder(&recorder, || transport.record_metrics());
    }
    let sent = a.stats().packets_sent + b.stats().packets_sent;
    let expected = BTreeMap::from([("cluster=blue".to_owned(), sent)]);
    assert_eq!(series(&snapshotter, "memberlist.quic.packets_sent"), expected);
}
