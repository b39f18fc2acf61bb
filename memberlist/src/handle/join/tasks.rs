//! The node's current seeds, and the tasks that `join::bootstrap` runs for them.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::error::{Attempt, SeedResult};

/// How long a lone node retries its seeds before it counts as the first of its cluster.
const FIRST_NODE_DELAY: Duration = Duration::from_secs(5);
/// How long a new node waits for a seed's name to resolve. In a cold start, the first lookup comes
/// before the records exist, and Kubernetes' DNS caches that failure for 30 s.
const MAX_DNS_WAIT: Duration = Duration::from_secs(35);

pub(crate) struct SeedTasks {
    pub(crate) current: Vec<String>,
    /// Each seed's latest result. `None` until all first attempts have finished.
    pub(crate) results: Option<Vec<SeedResult>>,
    /// The latest contact with each address, including those of running attempts.
    pub(crate) attempts: Vec<Attempt>,
    /// When the first attempts on the current list of seeds finished.
    pub(crate) tried_at: Option<Instant>,
    /// When one of the current seeds first yielded an address.
    pub(crate) resolved_at: Option<Instant>,
    /// When the node last had no attempt running or due.
    pub(crate) idle_at: Option<Instant>,
    started_at: Instant,
    /// Whether the last readiness check found more members than rejecting seeds.
    pub(crate) has_joined: bool,
    pub(crate) tasks: JoinSet<()>,
    /// For jitter, so that nodes that start together don't retry together.
    pub(crate) rng: StdRng,
    pub(crate) runtime: Handle,
}

impl SeedTasks {
    pub(crate) fn new(random: u64) -> Self {
        Self {
            current: Vec::new(),
            results: None,
            attempts: Vec::new(),
            tried_at: None,
            resolved_at: None,
            idle_at: None,
            started_at: Instant::now(),
            has_joined: false,
            tasks: JoinSet::new(),
            rng: StdRng::seed_from_u64(random),
            runtime: Handle::current(),
        }
    }

    /// Returns when a lone node tries its seeds for the last time before it counts as the first.
    pub(crate) fn last_try_at(&self) -> Option<Instant> {
        Some(self.tried_at? + FIRST_NODE_DELAY)
    }

    /// Returns whether the attempts that were running or due at `time` have ended.
    pub(crate) fn has_finished(&self, time: Instant) -> bool {
        self.idle_at >= Some(time)
    }

    /// Returns whether a cached lookup failure may be all that keeps a new node from its cluster.
    /// After a name has resolved, the join gets up to `join_time`.
    pub(crate) fn awaits_dns(&self, join_time: Duration) -> bool {
        if self.started_at.elapsed() >= MAX_DNS_WAIT {
            return false;
        }
        let Some(at) = self.resolved_at else { return true };
        let was_retry = self.tried_at.is_some_and(|tried_at| tried_at < at);
        was_retry && at.elapsed() < join_time && !self.has_finished(at)
    }
}
