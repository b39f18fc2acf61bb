//! Reliable messages to a member that is stopping, and from one that has just joined, in virtual
//! time.

use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Encryption, Messages};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::keyring;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

use super::distance::Over;

const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_millis(75);

fn link() -> LinkConfig {
    LinkConfig { delay: DELAY, ..LinkConfig::default() }
}

struct Wan {
    cluster: Cluster,
    over: Over,
}

impl Wan {
    async fn with_members<const N: usize>(over: Over) -> (Self, [(TestNode, Messages); N]) {
        let wan = Self { cluster: Cluster::in_memory(1), over };
        wan.cluster.network().set_default_link(link());
        let mut members = Vec::new();
        for number in 0..N {
            members.push(wan.join(number).await);
        }
        sleep(20 * SECOND).await;
        (wan, members.try_into().unwrap())
    }

    async fn join(&self, number: usize) -> (TestNode, Messages) {
        let mut config = Config::wan(format!("n{number}"));
        config.encryption = Some(Encryption::new(keyring(&[1])));
        let (builder, messages) = Builder::new(config).messages();
        let node = self.cluster.start_over(self.over.bind(&self.cluster, number), builder).await;
        if number > 0 {
            node.join(addr(0)).await.unwrap();
        }
        (node, messages)
    }

    /// Replaces the process of `n1`, which has shut down.
    async fn restart(&self) -> (TestNode, Messages) {
        self.cluster.network().crash(addr(1));
        sleep(SECOND).await;
        self.join(1).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_succeeds_if_its_receiver_stops_right_after_reading() {
    for over in [Over::Memory, Over::Quic] {
        let (_wan, [(sender, _), (receiver, mut messages)]) = Wan::with_members(over).await;
        let sending = async {
            let began = Instant::now();
            sender.send_reliable("n1", "stop").await.unwrap();
            assert!(began.elapsed() < DELAY * 3, "{over:?}: {:?}", began.elapsed());
        };
        tokio::join!(sending, messages.next().then(|_| receiver.shutdown()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_receipt_counts_even_if_it_arrives_after_the_stream_broke() {
    let (wan, [(sender, _), (receiver, mut messages)]) = Wan::with_members(Over::Memory).await;
    // Only the receipt is delayed, so the end of the stream overtakes it.
    let set_link = |link| wan.cluster.network().set_link(addr(1), addr(0), link);
    let restarting = async {
        sleep(DELAY / 2).await;
        set_link(LinkConfig { delay: SECOND / 2, ..link() });
        messages.next().await.unwrap();
        set_link(link());
        sleep(DELAY * 3 / 2).await;
        receiver.shutdown().await;
        wan.restart().await
    };

    let (sent, (_node, mut messages)) = tokio::join!(sender.send_reliable("n1", "x"), restarting);
    sent.unwrap();
    assert!(messages.next().now_or_never().is_none(), "the message arrived twice");
}

#[tokio::test(start_paused = true)]
async fn a_graceful_stop_repeats_a_lost_receipt() {
    for over in [Over::Memory, Over::Quic] {
        let (wan, [(sender, _), (receiver, mut messages)]) = Wan::with_members(over).await;
        let set_link = |link| wan.cluster.network().set_link(addr(1), addr(0), link);
        set_link(LinkConfig { packets_ok: false, ..link() });
        let restarting = async {
            messages.next().await.unwrap();
            sleep(DELAY / 10).await;
            set_link(link());
            receiver.leave(10 * SECOND).await.unwrap();
            receiver.shutdown().await;
            wan.restart().await
        };

        let (sent, (_node, mut again)) = tokio::join!(sender.send_reliable("n1", "x"), restarting);
        sent.unwrap();
        assert!(again.next().now_or_never().is_none(), "{over:?}: the message arrived twice");
    }
}

/// The sender misses the leave, so it keeps sending during the whole shutdown.
#[tokio::test(start_paused = true)]
async fn messages_that_arrive_during_a_shutdown_go_to_the_next_process() {
    let (wan, [(sender, _), (receiver, mut messages)]) = Wan::with_members(Over::Memory).await;
    let set_link = |link| wan.cluster.network().set_link(addr(1), addr(0), link);
    set_link(LinkConfig { packets_ok: false, ..link() });
    let sending = join_all((0..210_u8).map(async |number| {
        sleep(SECOND / 100 * number.into()).await;
        sender.send_reliable("n1", vec![number]).await.unwrap();
    }));

    let mut received = Vec::new();
    let mut read = async |messages: &mut Messages| {
        let queued = messages.take_until(sleep(Duration::from_millis(1)));
        received.extend(queued.map(|message| message.payload[0]).collect::<Vec<_>>().await);
    };
    let restarting = async {
        sleep(SECOND * 2 / 3).await;
        receiver.leave(SECOND).await.unwrap();
        read(&mut messages).await;
        let began = Instant::now();
        receiver.shutdown().await;
        assert!(began.elapsed() < DELAY * 9, "new messages extended the wait");
        set_link(link());
        wan.restart().await
    };

    let (_, (_node, mut later)) = tokio::join!(sending, restarting);
    read(&mut later).await;
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..210));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn every_member_can_reply_to_the_greeting_of_a_new_member() {
    let (wan, members) = Wan::with_members::<30>(Over::Memory).await;
    let (newcomer, _messages) = wan.join(30).await;
    let newcomer = &newcomer;
    join_all(members.map(async |(member, mut messages)| {
        let replying = messages.next().then(|_| member.send_reliable("n30", "welcome"));
        tokio::try_join!(newcomer.send_reliable(member.name(), "hello"), replying).unwrap();
        member
    }))
    .await;
}
