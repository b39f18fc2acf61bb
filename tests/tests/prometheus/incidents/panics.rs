//! Bugs in the application's transport wrapper or delegate.

use std::sync::Arc;

use memberlist::{Builder, Config, Delegate, UserMessage};
use memberlist_tests::transport::PanicOnce;
use memberlist_tests::{Cluster, Traffic};

use super::network::TWO_A_SECOND;
use crate::scraper::{Clock, Scraper};

/// The process and its exporter keep running.
pub(super) async fn a_node_that_stops_after_a_panic_is_unhealthy() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 2).await;
    let bug = Arc::new(PanicOnce::default());
    let mut config = Config::lan("buggy");
    let exporter = scraper.exporter(&mut config);
    let buggy = cluster.start_with_hooks(Builder::new(config), bug.clone()).await;
    scraper.add(&buggy, exporter);
    buggy.join(nodes[0].addr()).await.unwrap();
    scraper.run(1).await;

    bug.arm(Traffic::Streams);
    nodes[0].join(buggy.addr()).await.unwrap_err();
    scraper.run(11).await;
    scraper
}

struct Panicking;

impl Delegate for Panicking {
    fn notify_message(&self, _: UserMessage) {
        // Unlike `panic!`, this prints nothing.
        std::panic::resume_unwind(Box::new("on purpose"));
    }
}

pub(super) async fn messages_for_a_panicking_delegate_are_drops() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 1).await;
    let builder = Builder::new(Config::lan("buggy")).delegate(Panicking);
    let buggy = scraper.start(&cluster, builder).await;
    nodes[0].join(buggy.addr()).await.unwrap();
    scraper.run(1).await;
    let send = async || {
        for _ in 0..TWO_A_SECOND {
            nodes[0].send_reliable("buggy", "hello").await.unwrap();
        }
    };
    scraper.run_with(14, send).await;
    scraper
}
