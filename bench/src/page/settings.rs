//! The sizes and times of the measurements. They are stored with the results, because the page
//! quotes them.

use serde::{Deserialize, Serialize};

/// The least number of runs behind a figure.
pub(super) const RUNS: u64 = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    /// A trial omits the libraries that need a build of their own, except for chitchat, the peer in
    /// `quic`, and Go in `lan`, `distance` and `calls`.
    pub(super) is_trial: bool,
    /// The nodes of the life cycle, of the idle clusters and of the LAN.
    pub(super) nodes: usize,
    /// The time after which a step counts as not finished.
    pub(super) limit_s: u64,
    /// The time between the join and the next step.
    pub(super) settle_s: u64,
    /// The length of the first idle window, which starts at the end of the join.
    pub(super) first_window_s: u64,
    /// The time from the end of the join to the second idle window.
    pub(super) steady_from_s: u64,
    /// The length of the second idle window.
    pub(super) steady_window_s: u64,
    #[serde(default)]
    pub(super) wan_nodes: usize,
    /// The length of the idle window on the WAN.
    #[serde(default)]
    pub(super) wan_window_s: u64,
    /// The time without direct calls before a further message.
    #[serde(default)]
    pub(super) pause_s: u64,
    /// How long the encrypted clusters broadcast before their memory is measured again.
    #[serde(default)]
    pub(super) busy_s: u64,
    pub(super) join_nodes: Vec<usize>,
    pub(super) partition_nodes: usize,
    pub(super) simulated_members: Vec<usize>,
    /// The virtual time of a simulation.
    pub(super) simulated_s: u64,
    pub(super) small_state_members: usize,
    pub(super) large_state_members: usize,
    pub(super) packet_rounds: u64,
}

impl Settings {
    pub(super) fn published() -> Self {
        Self {
            is_trial: false,
            // With 200 nodes, Go memberlist can overload two cores, and then declares running nodes
            // dead.
            nodes: 100,
            limit_s: 150,
            settle_s: 5,
            first_window_s: 60,
            // The connections of the join have been closed by then, after 60 s without use.
            steady_from_s: 90,
            // 100 nodes have a push/pull interval of 90 s. A shorter window could miss all
            // push/pulls.
            steady_window_s: 90,
            wan_nodes: 40,
            // With WAN settings, 40 nodes have a push/pull interval of 120 s.
            wan_window_s: 120,
            pause_s: 30,
            busy_s: 180,
            join_nodes: vec![50, 100, 200, 1000, 2000],
            partition_nodes: 50,
            simulated_members: vec![1000, 10_000],
            simulated_s: 10,
            small_state_members: 20,
            large_state_members: 200,
            packet_rounds: 9,
        }
    }

    pub(super) fn trial() -> Self {
        Self {
            is_trial: true,
            nodes: 10,
            limit_s: 60,
            settle_s: 1,
            first_window_s: 2,
            steady_from_s: 3,
            steady_window_s: 2,
            wan_nodes: 8,
            wan_window_s: 5,
            pause_s: 1,
            busy_s: 10,
            join_nodes: vec![4, 8],
            partition_nodes: 6,
            simulated_members: vec![20, 100],
            simulated_s: 2,
            small_state_members: 3,
            large_state_members: 4,
            packet_rounds: RUNS,
        }
    }
}
