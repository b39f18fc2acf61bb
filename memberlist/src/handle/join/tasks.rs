//! The node's current seeds, and the tasks that `join::bootstrap` runs for them.

use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::error::{Attempt, SeedResult};

pub(crate) struct SeedTasks {
    pub(crate) current: Vec<String>,
    /// Each seed's latest result. `None` until all first attempts have finished.
    pub(crate) results: Option<Vec<SeedResult>>,
    /// The latest contact with each address, including those of running attempts.
    pub(crate) attempts: Vec<Attempt>,
    /// When the first attempts on the current list of seeds finished.
    pub(crate) tried_at: Option<Instant>,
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
            has_joined: false,
            tasks: JoinSet::new(),
            rng: StdRng::seed_from_u64(random),
            runtime: Handle::current(),
        }
    }
}
