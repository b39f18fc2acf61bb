//! Wrapped transports: those of the tests with their rules, and one of an application.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use memberlist::memory::MemoryTransport;
use memberlist::quic::{QuicConfig, QuicTransport};
use memberlist::transport::{
    Destination, OpenError, ReadWrite, SendError, StreamInfo, StreamWrapper, Wrapped, Wrapper,
};
use memberlist::{Builder, Encryption, Transport};
use memberlist_tests::keys::keyring;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, Rules, Setup, TestTransport, Traffic, until};

use crate::node::metrics::recorded;

#[tokio::test]
async fn nodes_of_a_cluster_have_the_features_of_their_transport() {
    let shows_crashes = !cfg!(windows);
    for (setup, expected) in [
        (Setup::Net, [shows_crashes, false, false, false]),
        (Setup::NetWithKeys, [shows_crashes, false, false, true]),
        (Setup::Tcp, [shows_crashes, true, false, false]),
        (Setup::TcpWithTls, [shows_crashes, true, true, false]),
        (Setup::Streams, [shows_crashes, true, false, false]),
        (Setup::Quic, [false, true, true, false]),
    ] {
        let node = Cluster::new(setup).node("a").await;
        let transport = node.transport();
        let found = [
            transport.shows_crashes(),
            transport.needs_connections(),
            transport.is_encrypted(),
            node.keys().is_some(),
        ];
        assert_eq!(found, expected, "{setup:?}");
    }
}

fn two() -> (TestTransport, MemoryTransport, Rules) {
    let cluster = Cluster::in_memory(1);
    let wrapped = cluster.transport();
    let plain = cluster.network().bind(cluster.any_port()).unwrap();
    (wrapped, plain, cluster.rules().clone())
}

#[tokio::test(start_paused = true)]
async fn a_rule_blocks_one_direction_and_one_kind_of_traffic() {
    let (a, b, rules) = two();
    let (from, to) = (a.advertise_addr(), b.advertise_addr());
    rules.block(from, to, Traffic::Packets);
    rules.block(to, from, Traffic::Packets);
    a.send_packet(&to.into(), b"lost").await.unwrap();
    assert_eq!(rules.packets_lost(), 1);
    a.open_stream(&to.into(), Duration::from_secs(1)).await.unwrap();
    rules.heal();
    a.send_packet(&to.into(), b"seen").await.unwrap();
    let mut buf = [0; 65_536];
    let received = std::future::poll_fn(|cx| b.poll_recv_packet(cx, &mut buf)).await;
    assert_eq!(received.unwrap().0, 4);
    assert_eq!((&buf[..4], rules.packets_lost()), (&b"seen"[..], 1));
}

#[tokio::test(start_paused = true)]
async fn a_blocked_dial_waits_until_the_rules_end_or_it_times_out() {
    let (a, b, rules) = two();
    let to: Destination = b.advertise_addr().into();
    rules.block(b.advertise_addr(), a.advertise_addr(), Traffic::Streams);
    let second = Duration::from_secs(1);
    let late = a.open_stream(&to, second).await;
    assert!(matches!(late, Err(OpenError::Timeout { timeout, .. }) if timeout == second));
    let heal = async {
        tokio::time::sleep(second / 2).await;
        rules.heal();
    };
    let (opened, ()) = tokio::join!(a.open_stream(&to, second), heal);
    opened.unwrap();
    assert_eq!(rules.dials_held(), 2);
}

#[derive(Clone, Default)]
struct SentBytes(Arc<AtomicU64>);

impl<T: Transport> Wrapper<T> for SentBytes {
    async fn send_packet(
        &self,
        inner: &T,
        to: &Destination,
        packet: &[u8],
    ) -> Result<(), SendError> {
        self.0.fetch_add(packet.len() as u64, Relaxed);
        inner.send_packet(to, packet).await
    }

    fn wrap_stream(&self, _: StreamInfo) -> Box<dyn StreamWrapper> {
        Box::new(self.clone())
    }
}

impl StreamWrapper for SentBytes {
    fn poll_write(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(inner.poll_write(cx, bytes))?;
        self.0.fetch_add(written as u64, Relaxed);
        Poll::Ready(Ok(written))
    }
}

fn quic_with_crashes() -> QuicTransport {
    let mut config = QuicConfig::without_certificates(([127, 0, 0, 1], 0).into()).unwrap();
    config.shows_crashes = true;
    QuicTransport::bind(config).unwrap()
}

#[tokio::test]
async fn a_wrapper_that_counts_bytes_keeps_the_keys_crash_detection_and_metrics_of_quic() {
    let (mut config, metrics) = recorded("wrapped");
    config.encryption = Some(Encryption::new(keyring(&[1])));
    let transport = Wrapped::new(quic_with_crashes(), SentBytes::default());
    let wrapped = Builder::new(config).start(transport).await.unwrap();
    let (builder, _inbox) =
        Builder::new(memberlist_tests::keys::encrypted("seed", &[1])).messages();
    let seed =
        Cluster::new(Setup::Quic).start_over(Inner::Quic(quic_with_crashes()), builder).await;

    wrapped.join(seed.addr()).await.unwrap();
    wrapped.send_reliable("seed", crate::applications::requests::noise(1, 100_000)).await.unwrap();
    assert!(wrapped.transport().wrapper().0.load(Relaxed) > 100_000);
    metrics.until("memberlist.quic.connections_dialled", &[], |dials| dials >= 1.0).await;
    let is_watching = || cfg!(windows) || seed.transport().wrapper().idle_streams_made() > 0;
    until("the nodes watch each other's processes", is_watching).await;
}
