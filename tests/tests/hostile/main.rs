//! Nodes that receive invalid data, forged updates and other protocols.

mod packets;
mod streams;

use memberlist::Config;
use memberlist_tests::{Cluster, Setup, TestNode, quick};

type Node = TestNode;

/// Starts a cluster of three nodes with this `stream_timeout`. The first node is the victim.
async fn cluster(stream_timeout_ms: u64, change: impl Fn(&mut Config)) -> (Cluster, Vec<Node>) {
    let cluster = Cluster::new(Setup::Net);
    let nodes = cluster
        .joined_with(3, |config| {
            config.protocol.stream_timeout = std::time::Duration::from_millis(stream_timeout_ms);
            // On a busy machine, a shorter suspicion could declare a live member dead.
            config.protocol.suspicion_mult = 10;
            change(config);
        })
        .await;
    (cluster, nodes)
}

/// The limit for additional memory after an attack.
///
/// It is high, because allocators keep freed memory, and other tests run in this process. It still
/// detects leaks, and buffers whose size an attacker declares.
const MAX_GROWTH_KIB: u64 = 192 << 10;

/// Returns the resident memory of this process in KiB, or `None` without `/proc`.
fn resident_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().trim_end_matches("kB").trim().parse().ok()
}

fn check_growth(before: Option<u64>) {
    if let (Some(before), Some(after)) = (before, resident_kib()) {
        let grown = after.saturating_sub(before);
        assert!(grown < MAX_GROWTH_KIB, "{grown} KiB more than before the attack");
    }
}

/// Checks that a new node can join after the attack.
async fn newcomer_joins(cluster: &Cluster, nodes: &[Node]) {
    let newcomer = cluster.start(memberlist::Builder::new(quick("newcomer"))).await;
    newcomer.join([nodes[0].addr().to_string()]).await.unwrap();
    memberlist_tests::agree(&nodes.iter().chain([&newcomer]).collect::<Vec<_>>()).await;
}
