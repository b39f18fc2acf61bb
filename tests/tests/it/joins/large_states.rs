//! In Go's format, an encrypted state is one frame. A join that exceeds its limits says so.

use std::time::Duration;

use memberlist::protocol::ExchangeError;
use memberlist::{Builder, Bytes, Delegate, JoinError, WireFormat};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::encrypted;

struct App(Bytes);

impl Delegate for App {
    fn local_state(&self, _: bool) -> Bytes {
        self.0.clone()
    }
}

/// Joins node 1 to node 0, over links of `rate` bytes per second. Node `owner` has the state.
async fn join(
    owner: usize,
    len: usize,
    rate: Option<u64>,
    change: fn(&mut memberlist::protocol::Config),
) -> Result<(), JoinError> {
    let cluster = Cluster::in_memory(1);
    let mut nodes = Vec::new();
    for number in 0..2 {
        let mut config = encrypted(&format!("n{number}"), &[1]);
        config.protocol = memberlist::protocol::Config::lan();
        config.protocol.wire_format = WireFormat::Hashicorp;
        change(&mut config.protocol);
        let state = vec![b'x'; if number == owner { len } else { 0 }];
        let builder = Builder::new(config).delegate(App(state.into()));
        nodes.push(cluster.start_at(addr(number), builder).await);
        cluster.network().set_bandwidth(addr(number), rate);
    }
    nodes[1].join(addr(0)).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_slow_transfer_is_not_blamed_on_the_seed_and_both_ways_out_work() {
    for (owner, len) in [(0, 100_000), (0, 600_000), (1, 100_000), (1, 600_000)] {
        let rate = Some(len as u64 / 15);
        let error = join(owner, len, rate, |_| {}).await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains("`protocol.stream_timeout`"), "{owner}, {len}: {text}");
        assert!(text.contains("compress_application_data") && !text.contains("down"), "{text}");
        assert_eq!(text.contains("stopped responding"), owner == 1, "{text}");
        let JoinError::NoneReached(seeds) = error else { panic!("{text}") };
        assert!(matches!(seeds[0].attempts[0].result, Err(ExchangeError::StateTooLarge { .. })));

        join(owner, len, rate, |it| it.stream_timeout = Duration::from_secs(30)).await.unwrap();
        join(owner, len, rate, |it| it.compress_application_data = true).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_beyond_the_size_limit_fails_as_too_large() {
    for owner in 0..2 {
        let text = join(owner, 20 << 20, None, |_| {}).await.unwrap_err().to_string();
        assert!(text.contains("too large for Go's format") && !text.contains("down"), "{text}");
    }
}
