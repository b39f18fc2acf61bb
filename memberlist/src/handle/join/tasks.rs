//! The current seeds of a node, and their tasks. `join::bootstrap` starts the tasks.

use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::error::{Attempt, SeedResult};

/// The tasks for the current seeds.
pub(crate) struct SeedTasks {
    pub(crate) current: Vec<String>,
    /// The results of the latest attempt to join. `None` until the first attempt has ended.
    pub(crate) results: Option<Vec<SeedResult>>,
    /// The contacts that have ended in the latest attempt, which may still run.
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) tasks: JoinSet<()>,
    /// Varies the delays, so that nodes that start together do not retry together.
    pub(crate) rng: StdRng,
    pub(crate) runtime: Handle,
}

impl SeedTasks {
    pub(crate) fn new(random: u64) -> Self {
        Self {
            current: Vec::new(),
            results: None,
            attempts: Vec::new(),
            tasks: JoinSet::new(),
            rng: StdRng::seed_from_u64(random),
            runtime: Handle::current(),
        }
    }
}
