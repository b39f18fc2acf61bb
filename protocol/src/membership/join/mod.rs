//! Joining a cluster, admitting other nodes, and rejoining after losing contact.
//!
//! [`Joins`] owns pending retries, admitted announcements and accepted senders. Every join ends
//! with exactly one event, and peers can't make this state grow without bound.
//!
//! | module | content |
//! |---|---|
//! | `start` | joining a cluster |
//! | `admission` | admitting nodes, and moving names to another address |
//! | `backoff` | retry delays in a join burst |
//! | `recent` | the leaves that a joiner would miss |
//! | `sources` | senders whose updates are accepted |
//! | `rediscover` | rejoining after a restart without a join |
//! | `reconnect` | reconnecting to failed members |
//! | `seeds` | periodic seed checks, which heal splits |

mod admission;
pub(crate) mod backoff;
mod recent;
mod reconnect;
mod rediscover;
pub(crate) mod seeds;
pub(crate) mod sources;
mod start;

use std::collections::{BTreeMap, VecDeque};

use self::backoff::{DeferredJoin, JoinBurst};
use self::recent::RecentJoiners;
use self::rediscover::Rediscovery;
use self::sources::Sources;
use super::OperationId;
use super::timer::TimerKey;
use crate::node::{Node, NodeState};

#[derive(Debug, Default)]
pub(crate) struct Joins {
    /// Joining nodes that the application has admitted, kept until their records are merged.
    admitted: VecDeque<Node>,
    deferred: BTreeMap<OperationId, DeferredJoin>,
    burst: Option<JoinBurst>,
    recent: RecentJoiners,
    sources: Sources,
    rediscovery: Rediscovery,
    reconnect_timer: Option<TimerKey>,
    /// Whether the last other member to go has left or died.
    pub(crate) last_departure: Option<NodeState>,
}

impl Joins {
    pub(crate) fn deferred(&self) -> usize {
        self.deferred.len()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::config::Config;
    use crate::node::NodeId;

    impl Joins {
        pub(crate) fn held_bytes(&self) -> usize {
            self.sources.waiting_bytes
        }

        pub(crate) fn is_reconnecting(&self) -> bool {
            self.reconnect_timer.is_some()
        }
    }

    #[test]
    fn an_admission_counts_once_and_the_oldest_is_dropped() {
        let mut joins = Joins::default();
        let nodes = ["a", "b", "c"].map(|name| {
            let addr = ([10, 0, 0, 1], 7946).into();
            Node::new(
                NodeId::new(name).unwrap(),
                addr,
                Default::default(),
                Config::lan().versions(),
            )
        });
        for node in &nodes {
            joins.note_admission(node, 2);
        }
        assert_eq!(
            [0, 1, 1, 2].map(|at| joins.take_admission(&nodes[at])),
            [false, true, false, true]
        );
    }

    #[test]
    fn the_retry_delay_grows_within_a_burst_only() {
        let now = Instant::now();
        let mut joins = Joins::default();
        let delays: Vec<Duration> = (0..24).map(|_| joins.next_retry_delay(4, now)).collect();
        assert_eq!([0, 7, 23].map(|at| delays[at].as_millis()), [100, 200, 300]);
        assert_eq!(joins.next_retry_delay(4, now + Duration::from_secs(1)), delays[0]);
    }
}
