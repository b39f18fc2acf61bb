//! StatsD with tags, on a socket on loopback.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::metrics::{CATALOGUE, MetricKind};
use metrics_0_25::with_local_recorder;
use metrics_exporter_statsd::StatsdBuilder;
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use crate::{BOUND, PAGE, labelled, probing_pair};

/// The values of each series, by a key of the form `name|type|#tags`.
type Received = Arc<Mutex<BTreeMap<String, Vec<f64>>>>;

async fn receive(server: UdpSocket, received: Received) {
    let mut datagram = vec![0; 65_536];
    loop {
        let len = server.recv(&mut datagram).await.unwrap();
        for line in std::str::from_utf8(&datagram[..len]).unwrap().lines() {
            let (name, rest) = line.split_once(':').unwrap();
            let (value, rest) = rest.split_once('|').unwrap();
            let mut received = received.lock().unwrap();
            received.entry(format!("{name}|{rest}")).or_default().push(value.parse().unwrap());
        }
    }
}

/// Returns the queue size that the manual recommends.
fn queue_size() -> usize {
    let (_, rest) = PAGE.split_once(".with_queue_size(").expect("the recipe sets a queue size");
    rest.split_once(')').unwrap().0.parse().unwrap()
}

#[tokio::test]
async fn statsd_gets_the_counts_units_and_labels() {
    let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let builder = StatsdBuilder::from("127.0.0.1", server.local_addr().unwrap().port());
    let builder = builder
        .with_client_udp_host("127.0.0.1")
        .with_buffer_size(1400)
        .with_queue_size(queue_size());
    let received = Received::default();
    tokio::spawn(receive(server, Arc::clone(&received)));
    let recorder = builder.build(None).unwrap();
    let metrics = labelled().with_scope(move |write| with_local_recorder(&recorder, write));
    let (a, _b) = probing_pair(metrics).await;

    // Counters arrive as increases. The sums equal the node's counts between two probes.
    let values = |series: &str| received.lock().unwrap().get(series).cloned().unwrap_or_default();
    let sum = |series: &str| values(series).iter().sum::<f64>() as u64;
    let catching_up = async {
        while sum("memberlist.probes.started|c|#node:a,role:db") != a.stats().await.unwrap().probes
        {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(BOUND, catching_up).await.unwrap();
    assert_eq!(sum("memberlist.quic.connections_accepted|c|#node:a,role:db"), 1);
    assert!(sum("memberlist.streams|c|#role:served,node:a,node_role:db") > 0);
    assert_eq!(values("memberlist.members|g|#state:alive,node:a,role:db").last(), Some(&2.0));

    // StatsD has no units, so times arrive in seconds and sizes in bytes.
    let round_trips = values("memberlist.probe.rtt|h|#node:a,role:db");
    assert!(round_trips.len() >= 3 && round_trips.iter().all(|it| (1e-6..1.0).contains(it)));
    let sizes = values("memberlist.quic.mtu|h|#node:a,role:db");
    assert!(!sizes.is_empty() && sizes.iter().all(|it| (1200.0..=1452.0).contains(it)));

    let received = received.lock().unwrap();
    // A node writes all its series at once, and the exporter silently drops what doesn't fit.
    assert!(received.len() < queue_size(), "{} series", received.len());
    for (name, _) in a.transport().stats().counts() {
        assert!(
            received.contains_key(&format!("memberlist.quic.{name}|c|#node:a,role:db")),
            "{name}"
        );
    }
    for metric in CATALOGUE.iter().filter(|metric| metric.kind != MetricKind::Histogram) {
        let start = format!("{}|{}|#", metric.name, &metric.kind.as_str()[..1]);
        assert!(received.keys().any(|series| series.starts_with(&start)), "{start}");
    }
}
