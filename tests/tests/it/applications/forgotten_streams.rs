//! Calls on a stream that a firewall has forgotten, in virtual time.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist::memory::{LinkConfig, MemoryTransport};
use memberlist::transport::{ReadWrite, StreamInfo, StreamWrapper, Wrapped, Wrapper};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::{addr, builder};
use tokio::io::ReadBuf;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Silences all open streams when it restarts. New streams work.
#[derive(Clone, Default)]
struct Firewall {
    restarts: Arc<AtomicU64>,
}

impl Wrapper<MemoryTransport> for Firewall {
    fn wrap_stream(&self, _: StreamInfo) -> Box<dyn StreamWrapper> {
        Box::new(Flow { firewall: self.clone(), earlier_restarts: self.restarts.load(Relaxed) })
    }
}

struct Flow {
    firewall: Firewall,
    earlier_restarts: u64,
}

impl Flow {
    fn is_forgotten(&self) -> bool {
        self.firewall.restarts.load(Relaxed) > self.earlier_restarts
    }
}

impl StreamWrapper for Flow {
    fn poll_read(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_forgotten() { Poll::Pending } else { inner.poll_read(cx, buf) }
    }

    fn poll_write(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_forgotten() { Poll::Ready(Ok(bytes.len())) } else { inner.poll_write(cx, bytes) }
    }
}

/// After one large message, the extra stream is idle. With many, it always has an open call.
#[tokio::test(start_paused = true)]
async fn an_extra_stream_without_a_backlog_does_not_prolong_the_timeout() {
    for large_messages in [1, 40] {
        let cluster = Cluster::in_memory(1);
        let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
        cluster.network().set_default_link(link);
        let (receiver, mut messages) = builder(0).messages();
        let _receiver = cluster.start_at(addr(0), receiver).await;
        tokio::spawn(async move { while messages.next().await.is_some() {} });

        let firewall = Firewall::default();
        let transport = Wrapped::new(cluster.network().bind(addr(1)).unwrap(), firewall.clone());
        let sender = builder(1).start(transport).await.unwrap();
        sender.join(addr(0)).await.unwrap();
        sender.send_reliable("n0", "first").await.unwrap();

        firewall.restarts.fetch_add(1, Relaxed);
        let small = async {
            let began = Instant::now();
            sender.send_reliable("n0", "small").await.unwrap();
            began.elapsed()
        };
        let large = async {
            sleep(6 * SECOND).await;
            for _ in 0..large_messages {
                sender.send_reliable("n0", vec![7; 100_000]).await.unwrap();
            }
        };
        let (took, ()) = tokio::join!(small, large);
        assert!(took < 12 * SECOND, "{took:?} beside {large_messages} large messages");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pull_of_member_state_soon_gives_up_on_a_forgotten_stream() {
    let cluster = Cluster::in_memory(1);
    let (writer, _messages) = builder(0).messages();
    let writer = cluster.start_at(addr(0), writer).await;
    let firewall = Firewall::default();
    let transport = Wrapped::new(cluster.network().bind(addr(1)).unwrap(), firewall.clone());
    let reader = builder(1).start(transport).await.unwrap();
    reader.join(addr(0)).await.unwrap();
    reader.send_reliable("n0", "opens the stream").await.unwrap();

    firewall.restarts.fetch_add(1, Relaxed);
    // Only the first pull waits for the stream.
    for (seed, limit) in [(1, SECOND), (2, SECOND / 4)] {
        let value = super::requests::noise(seed, 4000);
        writer.set_state("key", &value).await.unwrap();
        sleep(limit).await;
        assert!(reader.member_state("n0").get("key") == Some(&value[..]), "change {seed}");
    }
}
