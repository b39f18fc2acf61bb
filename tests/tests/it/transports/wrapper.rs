//! The wrapper around the transports of the tests, and its rules.

use std::time::Duration;

use memberlist::Transport;
use memberlist::memory::MemoryTransport;
use memberlist::transport::{Destination, OpenError};
use memberlist_tests::{Cluster, Rules, Setup, TestTransport, Traffic};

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
