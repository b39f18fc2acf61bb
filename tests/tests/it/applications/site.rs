//! Clusters with default settings in virtual time, on a LAN or over QUIC with WAN delays.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use memberlist::{Builder, Config, Messages};
use memberlist_tests::cluster::addr;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::sleep;

use crate::transports::quic_links;

pub(super) const MS: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) is_wan: bool,
}

impl Site {
    pub(super) fn lan() -> Self {
        let cluster = Cluster::in_memory(1);
        quic_links::set_round_trip(&cluster, 2 * MS);
        Self { cluster, is_wan: false }
    }

    pub(super) fn both() -> [Self; 2] {
        let cluster = quic_links::cluster();
        quic_links::set_round_trip(&cluster, 150 * MS);
        [Self::lan(), Self { cluster, is_wan: true }]
    }

    pub(super) fn builder(&self, number: usize) -> Builder {
        let name = format!("n{number}");
        Builder::new(if self.is_wan { Config::wan(name) } else { Config::lan(name) })
    }

    pub(super) async fn start(&self, number: usize, builder: Builder) -> TestNode {
        if !self.is_wan {
            return self.cluster.start_at(addr(number), builder).await;
        }
        let transport = quic_links::bind(&self.cluster, number);
        self.cluster.start_over(Inner::Quic(transport), builder).await
    }

    /// Starts a cluster of three, whose first member has this builder.
    pub(super) async fn three(&self, first: Builder) -> [TestNode; 3] {
        let nodes = [
            self.start(0, first).await,
            self.start(1, self.builder(1)).await,
            self.start(2, self.builder(2)).await,
        ];
        for node in &nodes[1..] {
            node.join(addr(0)).await.unwrap();
        }
        sleep(5 * SECOND).await;
        nodes
    }

    pub(super) async fn three_with_inbox(&self) -> ([TestNode; 3], Messages) {
        let (builder, messages) = self.builder(0).messages();
        (self.three(builder).await, messages)
    }

    /// The first member needs `work` for each request, and handles one at a time.
    pub(super) async fn three_with_handler(&self, work: Duration) -> [TestNode; 3] {
        let (builder, mut requests) = self.builder(0).requests();
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                sleep(work).await;
                request.respond("done");
            }
        });
        self.three(builder).await
    }

    pub(super) async fn start_with_seeds(&self, number: usize, seeds: &[usize]) -> TestNode {
        let mut builder = self.builder(number);
        builder.config().seeds = seeds.iter().map(|seed| addr(*seed).to_string()).collect();
        self.start(number, builder).await
    }
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) reliable: AtomicUsize,
    pub(super) others: AtomicUsize,
}

/// Reads and counts messages, taking `work` for each.
pub(super) fn read(mut messages: Messages, work: Duration) -> Arc<Counts> {
    let counts = Arc::<Counts>::default();
    let shared = Arc::clone(&counts);
    tokio::spawn(async move {
        while let Some(message) = messages.next().await {
            if message.reliable { &shared.reliable } else { &shared.others }.fetch_add(1, Relaxed);
            sleep(work).await;
        }
    });
    counts
}
