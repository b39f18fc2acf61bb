//! Invalid and hostile streams.

use std::time::Duration;

use memberlist::{Builder, ExchangeError, JoinError};
use memberlist_tests::cluster::{localhost, start_net};
use memberlist_tests::{MAX_WAIT, Setup, agree, quick, until, within};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{check_growth, cluster, newcomer_joins, resident_kib};

/// What an attacker does with a stream.
#[derive(Clone)]
enum Attack {
    /// Sends these bytes, and then nothing.
    Write(Vec<u8>),
    /// Sends these bytes, ends its direction, and waits.
    WriteAndEnd(Vec<u8>),
    /// Repeats these bytes, one byte at a time. This is slow, but never silent.
    Drip(Vec<u8>),
    /// Sends these bytes, and then random ones without end.
    Pour(Vec<u8>),
}

/// Attacks until the victim closes the stream. Returns the victim's answer, if the attack reads it.
async fn attack(mut stream: TcpStream, attack: Attack) -> Vec<u8> {
    match attack {
        Attack::Write(bytes) => drop(stream.write_all(&bytes).await),
        Attack::WriteAndEnd(bytes) => {
            let _ = stream.write_all(&bytes).await;
            let _ = stream.shutdown().await;
        }
        Attack::Drip(bytes) => {
            let mut answer = [0; 1024];
            for byte in bytes.iter().cycle() {
                if stream.write_all(&[*byte]).await.is_err() {
                    break;
                }
                let pause = Duration::from_millis(20);
                let answered = tokio::time::timeout(pause, stream.read(&mut answer)).await;
                if let Ok(Ok(0) | Err(_)) = answered {
                    break;
                }
            }
            return Vec::new();
        }
        Attack::Pour(bytes) => {
            let (mut rng, mut piece) = (StdRng::seed_from_u64(3), vec![0; 16 << 10]);
            let mut written = stream.write_all(&bytes).await;
            while written.is_ok() {
                rng.fill_bytes(&mut piece);
                written = stream.write_all(&piece).await;
            }
            return Vec::new();
        }
    }
    let mut answer = Vec::new();
    // The victim may close or reset the stream.
    let _ = stream.read_to_end(&mut answer).await;
    answer
}

/// Returns a record of the native format with this length field.
fn record(declared: u32, payload: &[u8]) -> Vec<u8> {
    [&[0x4d, 1], &declared.to_be_bytes()[..], payload].concat()
}

/// Returns the start of a push/pull that declares this many nodes and bytes of application state.
fn push_pull_head(nodes: u32, state: u32) -> Vec<u8> {
    let mut head = vec![0, 0, 0, 0, 0, 16, 1];
    for number in [nodes, state] {
        head.push(0xfc);
        head.extend(number.to_le_bytes());
    }
    head.extend([1, b'x', 0]);
    record(head.len() as u32, &head)
}

fn attacks() -> Vec<(&'static str, Attack)> {
    use Attack::{Drip, Pour, Write, WriteAndEnd};
    let user_message = [&[0, 0, 0, 0, 0, 19], &[7; 64][..]].concat();
    let tls = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3], &[9; 64][..]].concat();
    vec![
        ("nothing", Write(vec![])),
        ("nothing, ended", WriteAndEnd(vec![])),
        ("a preamble", Write(vec![0x4d, 1])),
        ("a preamble, ended", WriteAndEnd(vec![0x4d, 1])),
        ("half a message, ended", WriteAndEnd(record(1000, &user_message))),
        ("half a message", Write(record(1000, &user_message))),
        ("a message byte by byte", Drip(record(20 << 20, &user_message))),
        ("preambles byte by byte", Drip(vec![0x4d, 1, 0, 0, 1, 0])),
        ("frames without end", Write(record(6, &[0, 0, 0, 0, 0, 19]))),
        ("a record of 4 GiB", Write(record(u32::MAX, &[0; 64]))),
        ("a record of 20 MiB", Write(record(20 << 20, &[0; 64]))),
        ("a record of nothing", Write(record(0, &[]))),
        ("another version", Write(vec![0x4d, 99])),
        ("a frame out of order", Write(record(11, b"\0\0\0\x07\x01\x13hello"))),
        ("a million nodes", Write(push_pull_head(1 << 20, 0))),
        ("four billion nodes", Write(push_pull_head(u32::MAX, u32::MAX))),
        ("20 MiB of user state", Write(push_pull_head(0, 20 << 20))),
        ("random bytes", Pour(vec![])),
        ("a random record", Pour(record(20 << 20, &[0, 0, 0, 0, 0, 19]))),
        ("an unknown message without end", Pour(record(20 << 20, &[0, 0, 0, 0, 0, 99]))),
        ("a Go push/pull", Write([&[6, 0x83, 0xa5], &b"Nodes"[..]].concat())),
        ("a Go label", Write([&[244, 5], &b"label"[..]].concat())),
        ("TLS", Write(tls)),
        ("HTTP", Write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec())),
        ("an unexpected answer", Write(record(7, &[0, 0, 0, 0, 1, 21, 0]))),
    ]
}

/// Other members are not affected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_streams_are_closed_at_their_deadline() {
    let (cluster, nodes) = cluster(1000, |_| {}).await;
    let all: Vec<_> = nodes.iter().collect();
    let memory = resident_kib();
    let mut running = JoinSet::new();
    for round in 0..3 {
        for (name, what) in attacks() {
            // A poured record holds up to 20 MiB. More of them would exceed the memory for streams,
            // and that limit could end one before its deadline.
            if round > 0 && matches!(what, Attack::Pour(_)) {
                continue;
            }
            let stream = TcpStream::connect(all[0].addr()).await.unwrap();
            running.spawn(async move {
                let ended = tokio::time::timeout(MAX_WAIT, attack(stream, what)).await;
                (name, ended)
            });
        }
    }
    // Meanwhile the node serves other members.
    all[1].send_reliable("n0", vec![1; 100_000]).await.unwrap();
    let mut endless = Vec::new();
    while let Some(ended) = running.join_next().await {
        let (name, ended) = ended.unwrap();
        match ended {
            Ok(answer) => {
                assert!(answer.len() < 2048, "{name} got an answer of {} bytes", answer.len())
            }
            Err(_) => endless.push(name),
        }
    }
    assert_eq!(endless, [""; 0], "these streams were not closed");
    agree(&all).await;
    assert_eq!(all[0].drops().streams, 0);
    check_growth(memory);
    newcomer_joins(&cluster, &nodes).await;
}

/// The victim must read the rest of the data before it closes the connection. Closing it with
/// unread data would reset it, and the answer could be lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_is_still_sending_receives_the_error() {
    let cluster = memberlist_tests::Cluster::new(Setup::Net);
    let victim = cluster.node("victim").await;
    let refused = record(6, &[0, 0, 0, 0, 1, 99]);
    for data in [[&refused[..], &[7; 256 << 10]].concat(), b"GET / HTTP/1.1\r\n".repeat(16 << 10)] {
        let mut stream = TcpStream::connect(victim.addr()).await.unwrap();
        stream.write_all(&data).await.unwrap();
        let mut answer = Vec::new();
        within("the end of the answer", stream.read_to_end(&mut answer)).await.unwrap();
        assert!(!answer.is_empty());
    }
}

/// Some streams above the limit are read for a moment, the others are closed at once, and all are
/// counted. A join gets a busy answer, and succeeds when there is room again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_above_the_limit_are_rejected() {
    const LIMIT: usize = 4;
    const OPENED: usize = 40;
    let cluster = memberlist_tests::Cluster::new(Setup::Net);
    let mut config = quick("victim");
    config.max_inbound_streams = LIMIT;
    config.protocol.stream_timeout = Duration::from_secs(3600);
    let victim = cluster.start(Builder::new(config)).await;
    let mut running = JoinSet::new();
    for _ in 0..OPENED {
        let stream = TcpStream::connect(victim.addr()).await.unwrap();
        running.spawn(attack(stream, Attack::Write(vec![0x4d])));
    }
    for _ in 0..OPENED - LIMIT {
        within("the end of a stream over the limit", running.join_next()).await;
    }
    assert_eq!(victim.drops().streams, (OPENED - LIMIT) as u64);
    assert_eq!(running.len(), LIMIT);

    let joiner = cluster.node("joiner").await;
    let Err(JoinError::NoneReached(results)) = joiner.join([victim.addr().to_string()]).await
    else {
        panic!("the join was not rejected");
    };
    let error = results[0].attempts[0].result.as_ref().unwrap_err();
    assert!(matches!(error, ExchangeError::Busy { .. }), "{error}");
    running.abort_all();
    until("the streams are closed", || {
        while running.try_join_next().is_some() {}
        running.is_empty()
    })
    .await;
    memberlist_tests::wait::until_async("a join works", || async {
        joiner.join([victim.addr().to_string()]).await.is_ok()
    })
    .await;
    agree(&[&victim, &joiner]).await;
}

/// The peer requests a large state, and does not read it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_is_closed_if_its_answer_is_not_read() {
    struct Large;
    impl memberlist::Delegate for Large {
        fn local_state(&self, _: bool) -> memberlist::Bytes {
            vec![1; 16 << 20].into()
        }
    }
    let cluster = memberlist_tests::Cluster::new(Setup::Net);
    let mut config = quick("victim");
    config.max_inbound_streams = 1;
    config.protocol.stream_timeout = Duration::from_millis(500);
    config.protocol.compression = false;
    let victim = cluster.start(Builder::new(config).delegate(Large)).await;
    let mut stream = TcpStream::connect(victim.addr()).await.unwrap();
    // A push/pull without nodes and state, which is the shortest request.
    let mut request = vec![0, 0, 0, 0, 1, 16, 0, 0, 0, 1, b'x', 0];
    request = record(request.len() as u32, &request);
    stream.write_all(&request).await.unwrap();
    // Its first byte shows that the answer has begun.
    stream.readable().await.unwrap();
    let joiner = cluster.node("joiner").await;
    memberlist_tests::wait::until_async("the place of the stream is free", || async {
        joiner.join([victim.addr().to_string()]).await.is_ok()
    })
    .await;
    // The short timeout can also end an attempt of the joiner.
    let failed_joins = joiner.stats().await.unwrap().push_pulls_failed;
    let failed = victim.stats().await.unwrap().push_pulls_failed;
    assert!((1..=1 + failed_joins).contains(&failed), "{failed}, with {failed_joins} failed joins");
}

/// A Go node with another label, other keys or another wire format closes a stream without reading
/// it. The error names these reasons, whether or not the connection was reset.
#[tokio::test]
async fn the_error_explains_a_seed_that_closes_the_stream_unread() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let seed = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            // TCP resets what is closed with bytes unread.
            stream.readable().await.unwrap();
        }
    });
    let node = start_net(localhost(), Builder::new(quick("node"))).await;
    let joined = within("the join", node.join([seed.as_str()])).await;
    let Err(JoinError::NoneReached(results)) = joined else { panic!("{joined:?}") };
    let error = results[0].attempts[0].result.as_ref().unwrap_err();
    assert!(
        error.to_string().contains("another label, other keys or another wire format"),
        "{error}"
    );
    node.shutdown().await;
}
