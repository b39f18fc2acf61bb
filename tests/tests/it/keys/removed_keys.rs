//! Streams that are open while their key is removed.
//!
//! A relay stands between the dialling node and the member. It opens its stream at once, and holds
//! back the dialler's bytes until the test releases them.

use std::net::SocketAddr;
use std::sync::Arc;

use memberlist::security::FRAME_HEADER;
use memberlist::{Builder, Transport};
use memberlist_tests::keys::{encrypted, fingerprint, held, key, keys};
use memberlist_tests::{Cluster, MAX_WAIT, Setup, TestNode, TestTransport, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

scenarios! {
    keys: [
        a_removed_key_begins_no_exchange_on_an_earlier_stream,
        a_call_that_a_rotation_overtakes_is_repeated_with_the_new_key,
    ],
}

/// The number of the dialler's bytes that pass before the removal.
#[derive(Clone, Copy, Debug)]
enum Passed {
    /// The first byte, without which QUIC would not show the stream to the member.
    OneByte,
    /// The whole request, but not the answer to the challenge.
    FirstFrame,
}

struct Relay {
    addr: SocketAddr,
    is_holding: oneshot::Receiver<()>,
    release: oneshot::Sender<()>,
    _task: JoinSet<()>,
}

impl Relay {
    fn start(cluster: &Cluster, to: SocketAddr, passed: Passed) -> Self {
        let transport = Arc::new(cluster.dialler());
        let addr = transport.advertise_addr();
        let (holds, is_holding) = oneshot::channel();
        let (release, released) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let (near, _) = transport.accept_stream().await.unwrap();
            let far = transport.open_stream(&to.into(), MAX_WAIT).await.unwrap();
            let (mut from_dialler, mut to_dialler) = tokio::io::split(near);
            let (mut from_member, mut to_member) = tokio::io::split(far);
            let forward = async {
                let mut first = vec![from_dialler.read_u8().await?];
                if let Passed::FirstFrame = passed {
                    let len = from_dialler.read_u32().await?;
                    first.extend(len.to_be_bytes());
                    first.resize(FRAME_HEADER + len as usize, 0);
                    from_dialler.read_exact(&mut first[FRAME_HEADER..]).await?;
                }
                to_member.write_all(&first).await?;
                to_member.flush().await?;
                if let Passed::FirstFrame = passed {
                    // The dialler sends again only after the member has sent its challenge.
                    first = vec![from_dialler.read_u8().await?];
                } else {
                    first.clear();
                }
                holds.send(()).unwrap();
                released.await.unwrap();
                to_member.write_all(&first).await?;
                copy(&mut from_dialler, &mut to_member).await
            };
            // Either side may reset its stream.
            let _ = tokio::join!(
                forward,
                copy(&mut from_member, &mut to_dialler),
                pass_on(&transport, to)
            );
        });
        Self { addr, is_holding, release, _task: task }
    }
}

/// Forwards the later streams without a delay.
async fn pass_on(transport: &TestTransport, to: SocketAddr) {
    while let Ok((mut near, _)) = transport.accept_stream().await {
        if let Ok(mut far) = transport.open_stream(&to.into(), MAX_WAIT).await {
            tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
        }
    }
}

async fn start(cluster: &Cluster, name: &str) -> TestNode {
    let mut config = encrypted(name, &[1]);
    // The relay holds a stream for as long as a rotation takes.
    config.protocol.stream_timeout = MAX_WAIT;
    cluster.start(Builder::new(config)).await
}

async fn a_removed_key_begins_no_exchange_on_an_earlier_stream(setup: Setup) {
    for passed in [Passed::OneByte, Passed::FirstFrame] {
        let cluster = Cluster::new(setup);
        let member = start(&cluster, "member").await;
        let late = start(&cluster, "late").await;
        let relay = Relay::start(&cluster, member.addr(), passed);

        let rotating = async {
            within("the relay holds the stream", relay.is_holding).await.unwrap();
            keys(&member).rotate_to(key(2)).await.unwrap();
            relay.release.send(()).unwrap();
        };
        let (joined, ()) = tokio::join!(late.join(relay.addr), rotating);

        assert!(joined.is_err(), "{passed:?}: {joined:?}");
        assert_eq!(member.member_count(), 1, "{passed:?}");
        assert_eq!(held(&late), [fingerprint(1)], "{passed:?}");
    }
}

async fn a_call_that_a_rotation_overtakes_is_repeated_with_the_new_key(setup: Setup) {
    for passed in [Passed::OneByte, Passed::FirstFrame] {
        let cluster = Cluster::new(setup);
        let member = start(&cluster, "member").await;
        let caller = start(&cluster, "caller").await;
        let relay = Relay::start(&cluster, member.addr(), passed);

        let rotating = async {
            within("the relay holds the stream", relay.is_holding).await.unwrap();
            for node in [&member, &caller] {
                keys(node).rotate_to(key(2)).await.unwrap();
            }
            relay.release.send(()).unwrap();
        };
        let (joined, ()) = tokio::join!(caller.join(relay.addr), rotating);

        assert!(joined.is_ok(), "{passed:?}: {joined:?}");
    }
}
