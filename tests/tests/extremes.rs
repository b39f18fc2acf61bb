//! Each number and duration of the settings, at its extremes. A node works with it, or returns an
//! error at the start.
//!
//! This test has its own process, because it counts all panics of the process.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use memberlist::{Builder, Config, Delegate, StartError, StateError};
use memberlist_tests::{Cluster, quick};

/// The name of a setting, and the function that sets it.
type Setting = (&'static str, fn(&mut Config, u64));

macro_rules! counts {
    ($($($field:tt).+),+ $(,)?) => {
        [$((stringify!($($field).+), |config, n| {
            config.$($field).+ = n.try_into().unwrap_or(!0);
        })),+]
    };
}

macro_rules! times {
    ($($field:ident),+ $(,)?) => {
        [$((stringify!($field), |config, n| {
            config.protocol.$field = match n {
                u64::MAX => Duration::MAX,
                n => Duration::from_nanos(n),
            };
        })),+]
    };
}

fn settings() -> Vec<Setting> {
    let counts: [Setting; 26] = counts![
        default_port,
        join_concurrency,
        max_inbound_streams,
        max_buffered_stream_bytes,
        message_capacity,
        event_capacity,
        max_waiting_state_bytes,
        protocol.indirect_probes,
        protocol.suspicion_mult,
        protocol.suspicion_max_timeout_mult,
        protocol.awareness_max_multiplier,
        protocol.gossip_nodes,
        protocol.retransmit_mult,
        protocol.user_broadcast_share_percent,
        protocol.max_user_broadcasts,
        protocol.max_push_pulls,
        protocol.max_tombstones,
        protocol.max_member_state_bytes,
        protocol.max_packet_bytes,
        protocol.max_meta_bytes,
        protocol.max_members,
        protocol.max_relays,
        protocol.protocol_version,
        protocol.application_versions.0,
        protocol.application_versions.1,
        protocol.application_versions.2,
    ];
    let times: [Setting; 9] = times![
        probe_interval,
        probe_timeout,
        gossip_interval,
        gossip_to_the_dead_time,
        push_pull_interval,
        stream_timeout,
        dead_node_reclaim_time,
        reconnect_interval,
        reconnect_timeout,
    ];
    counts.into_iter().chain(times).collect()
}

struct App;

impl Delegate for App {
    fn local_state(&self, _: bool) -> memberlist::Bytes {
        vec![1; 1000].into()
    }
}

/// Starts two nodes with these settings, which join, exchange messages and stop.
async fn live(change: impl Fn(&mut Config)) -> Result<(), StartError> {
    let cluster = Cluster::in_memory(1);
    let config = |name: &str| {
        let mut config = quick(name);
        change(&mut config);
        config
    };
    let a = cluster.try_start(Builder::new(config("a")).delegate(App), cluster.transport()).await?;
    let (builder, mut messages) = Builder::new(config("b")).messages();
    let b = cluster.try_start(builder, cluster.transport()).await?;
    match a.set_state("key", "value").await {
        Ok(()) => assert_eq!(a.member_state("a").get_str("key"), Some("value")),
        Err(StateError::TotalTooLarge { limit, .. }) => {
            assert_eq!(limit, config("a").protocol.max_member_state_bytes);
        }
        Err(error) => panic!("{error}"),
    }
    let limit = Duration::from_secs(2);
    let mut events = a.subscribe();
    // These operations may fail, because some settings prevent them.
    let _ = tokio::time::timeout(limit, b.join([a.addr().to_string()])).await;
    let _ = tokio::time::timeout(limit, a.send_reliable("b", "hello")).await;
    let _ = tokio::time::timeout(limit, a.broadcast("hello")).await;
    let _ = tokio::time::timeout(limit, a.update_meta("m")).await;
    let _ = tokio::time::timeout(limit, a.ping("b")).await;
    let _ = tokio::time::timeout(limit, messages.next()).await;
    b.shutdown().await;
    let ended = tokio::time::timeout(limit, async { while events.next().await.is_some() {} });
    let _ = ended.await;
    a.stats().await.expect("the node still runs");
    Ok(())
}

/// The number of panics. A panic in a task of a node does not fail the test by itself.
static PANICS: AtomicU32 = AtomicU32::new(0);

#[tokio::test(start_paused = true)]
async fn every_setting_at_its_extremes_works_or_is_an_error() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        before(info);
    }));
    for (name, set) in settings() {
        for number in [0, 1, u64::MAX] {
            let lived = tokio::spawn(live(move |config| set(config, number))).await;
            let lived = lived.unwrap_or_else(|_| panic!("{name} = {number} panics"));
            if let Err(error) = lived {
                let field = name.split('.').nth(1).unwrap_or(name);
                assert!(error.to_string().contains(field), "{name} = {number}: {error}");
            }
            assert_eq!(PANICS.load(Ordering::Relaxed), 0, "{name} = {number} panics in a task");
        }
    }
}
