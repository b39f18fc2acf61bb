//! Faults of one host or process on the in-memory network.

use std::io::ErrorKind;
use std::time::Duration;

use memberlist_transport::memory::{MemoryNetwork, MemoryStream, MemoryTransport};
use memberlist_transport::{OpenError, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::memory::{SECOND, addr, now_or_never, pair, recv, recv_all, send};

async fn connect(from: &MemoryTransport, to: &MemoryTransport) -> (MemoryStream, MemoryStream) {
    let near = from.open_stream(&to.advertise_addr().into(), SECOND).await.unwrap();
    (near, to.accept_stream().await.unwrap().0)
}

#[tokio::test(start_paused = true)]
async fn streams_share_the_bandwidth_and_packets_pass_them() {
    let network = MemoryNetwork::new(0);
    let (a, b) = pair(&network);
    network.set_bandwidth(addr(1), Some(100_000));
    let began = Instant::now();
    let transfer = async || {
        let (mut near, mut far) = connect(&a, &b).await;
        let (data, mut received) = (vec![7; 500_000], vec![0; 500_000]);
        tokio::try_join!(near.write_all(&data), far.read_exact(&mut received)).unwrap();
    };
    let packet = async {
        sleep(SECOND).await;
        send(&a, addr(2), &[0; 1000]).await;
        recv(&b).await;
        began.elapsed()
    };
    let (arrived, (), ()) = tokio::join!(packet, transfer(), transfer());
    assert_eq!(arrived, SECOND + Duration::from_millis(10));
    assert!((10_010..10_015).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn packets_above_the_bandwidth_are_dropped() {
    let network = MemoryNetwork::new(0);
    let (a, b) = pair(&network);
    for (rate, expected) in [(Some(100_000), 21), (None, 100)] {
        network.set_bandwidth(addr(1), rate);
        for _ in 0..100 {
            send(&a, addr(2), &[0; 1000]).await;
        }
        sleep(SECOND).await;
        assert_eq!(recv_all(&b).await.len(), expected);
        assert_eq!(network.stats().packets_congested, 79);
    }
}

#[tokio::test(start_paused = true)]
async fn the_host_of_a_frozen_process_queues_packets_and_streams() {
    let network = MemoryNetwork::new(0);
    let (a, b) = pair(&network);
    let (mut near, mut far) = connect(&a, &b).await;
    network.freeze(addr(2));
    send(&a, addr(2), b"waits").await;
    near.write_u8(7).await.unwrap();
    a.check_process(&addr(2).into(), SECOND).await.unwrap();
    assert!(now_or_never(send(&b, addr(1), b"never")).await.is_none());
    let began = Instant::now();
    let thawing = async {
        sleep(SECOND).await;
        network.thaw(addr(2));
    };
    let packet = async { (recv(&b).await, began.elapsed()) };
    let byte = async { (far.read_u8().await.unwrap(), began.elapsed()) };
    let stream = async { b.accept_stream().await.map(|_| began.elapsed()).unwrap() };
    let (packet, byte, stream, ()) = tokio::join!(packet, byte, stream, thawing);
    assert_eq!((packet, byte, stream), ((b"waits".to_vec(), SECOND), (7, SECOND), SECOND));
}

#[tokio::test(start_paused = true)]
async fn a_crash_ends_streams_and_refuses_dials_even_if_the_process_was_frozen() {
    let network = MemoryNetwork::new(0);
    let (a, b) = pair(&network);
    let (mut near, _far) = connect(&a, &b).await;
    network.freeze(addr(2));
    network.crash(addr(2));
    assert_eq!(near.read(&mut [0]).await.unwrap(), 0);
    let dialled = a.open_stream(&addr(2).into(), SECOND).await;
    assert!(matches!(dialled, Err(OpenError::Io { .. })), "{dialled:?}");
    assert!(b.accept_stream().await.is_err());
    network.bind(addr(2)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_vanished_host_is_silent_until_its_successor_resets_old_streams() {
    let network = MemoryNetwork::new(0);
    let (a, b) = pair(&network);
    let (mut written, far) = connect(&a, &b).await;
    let (idle, other_far) = connect(&a, &b).await;
    network.vanish(addr(2));
    drop((b, far, other_far));
    network.heal();
    written.write_u8(7).await.unwrap();
    assert!(timeout(60 * SECOND, written.read_u8()).await.is_err());
    let dialled = a.open_stream(&addr(2).into(), SECOND).await;
    assert!(matches!(dialled, Err(OpenError::Timeout { .. })), "{dialled:?}");

    let waiting = tokio::spawn(async move { written.read_u8().await });
    sleep(SECOND).await;
    let successor = network.bind(addr(2)).unwrap();
    assert_eq!(waiting.await.unwrap().unwrap_err().kind(), ErrorKind::ConnectionReset);
    let (mut reader, mut writer) = tokio::io::split(idle);
    let waiting = tokio::spawn(async move { reader.read_u8().await });
    sleep(60 * SECOND).await;
    assert!(!waiting.is_finished());
    writer.write_u8(7).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap_err().kind(), ErrorKind::ConnectionReset);
    connect(&a, &successor).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_host_has_the_bandwidth_but_not_the_queue_of_a_vanished_one() {
    let network = MemoryNetwork::new(0);
    let (a, b) = pair(&network);
    network.set_bandwidth(addr(1), Some(1000));
    connect(&a, &b).await.0.write_all(&[0; 60_000]).await.unwrap();
    network.vanish(addr(1));
    let began = Instant::now();
    let (mut near, mut far) = connect(&network.bind(addr(1)).unwrap(), &b).await;
    near.write_all(&[0; 1000]).await.unwrap();
    far.read_exact(&mut [0; 1000]).await.unwrap();
    assert_eq!(began.elapsed(), SECOND);
}
