//! Joins the seeds whenever the node is alone.
//!
//! The node may start before the other members, or before its seeds' host names resolve, so it
//! retries:
//!
//! - Each seed has one attempt at a time, and never waits for another seed. Its backoff grows from
//!   [`FIRST_BACKOFF`] to [`Config::seed_retry_interval`](crate::Config::seed_retry_interval).
//! - The first attempt is always made. Later attempts are made only while the node has no other
//!   members, and has not left.
//! - When one seed is due, all idle ones are tried with it, because they may have formed separate
//!   clusters.
//! - The task ends with the node, and does not keep the node alive.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use memberlist_protocol::{NodeState, SeedSchedule};
use memberlist_transport::{Backoff, lock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::Instrument;

use super::checks::check_periodically;
use super::progress::Progress;
use super::tasks::SeedTasks;
use crate::driver::own_address::check_address;
use crate::error::{Closed, SeedResult};
use crate::events::join_failure::JoinFailure;
use crate::handle::Inner;
use crate::log::node_span;

const FIRST_BACKOFF: Duration = Duration::from_secs(1);
/// How often running attempts are checked for rejections. The delay gives another seed time to
/// admit us.
const REJECTION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const HANDLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

async fn join_while_alone(node: Weak<Inner>, mut retries: Retries) {
    loop {
        // Drop this before sleeping, so that we don't keep the node alive.
        let Some(node) = node.upgrade() else { return };
        let next = tokio::select! {
            biased;
            () = node.alive.closed() => return,
            next = retries.run(&node) => next,
            () = abandoned(&node) => return,
        };
        let Ok(next) = next else { return };
        drop(node);
        sleep_until(next).await;
    }
}

/// When one seed is tried.
#[derive(Clone)]
struct Retry {
    backoff: Backoff,
    /// `None` while an attempt runs.
    due: Option<Instant>,
}

struct Retries {
    seeds: Vec<String>,
    /// One for each seed.
    each: Vec<Retry>,
    /// The first attempts are made even if the node is no longer alone, because the application
    /// may be waiting for their results.
    is_first: bool,
    /// `None` while the node has members and no attempt runs.
    progress: Option<Progress>,
    rng: StdRng,
}

impl Retries {
    fn new(seeds: Vec<String>, longest: Duration, rng: StdRng) -> Self {
        let retry =
            Retry { backoff: Backoff::new(FIRST_BACKOFF, longest), due: Some(Instant::now()) };
        Self { each: vec![retry; seeds.len()], seeds, is_first: true, progress: None, rng }
    }

    /// Makes the attempts that are due, until none is running. Returns when to call this again.
    async fn run(&mut self, node: &Inner) -> Result<Instant, Closed> {
        let mut running = FuturesUnordered::new();
        let mut rejection_check = Instant::now() + REJECTION_CHECK_INTERVAL;
        loop {
            let is_wanted = std::mem::take(&mut self.is_first) || is_alone(node);
            if is_wanted && self.next_due().is_some_and(|due| due <= Instant::now()) {
                self.progress.get_or_insert_with(|| Progress::begin(node, self.seeds.len()));
                let jitter = self.jitter();
                for (at, retry) in self.each.iter_mut().enumerate() {
                    if retry.due.take().is_some() {
                        let attempt = attempt(node, self.seeds[at].clone());
                        running.push(attempt.map(move |result| (at, jitter, result)));
                    }
                }
            }

            let next = self.next_due().filter(|_| is_wanted);
            if running.is_empty() {
                return Ok(next.unwrap_or_else(|| self.rest(node)));
            }
            tokio::select! {
                biased;
                Some((at, jitter, result)) = running.next() => {
                    let retry = &mut self.each[at];
                    retry.due = Some(Instant::now() + retry.backoff.next_delay().mul_f64(jitter));
                    if let Some(progress) = &mut self.progress {
                        progress.note_result(node, &self.seeds, at, result?);
                    }
                }
                () = sleep_until(rejection_check) => {
                    if let Some(progress) = &mut self.progress {
                        progress.report_first_rejection(node);
                    }
                    rejection_check = Instant::now() + REJECTION_CHECK_INTERVAL;
                }
                () = sleep_until(next.unwrap_or(rejection_check)) => {}
            }
        }
    }

    fn next_due(&self) -> Option<Instant> {
        self.each.iter().filter_map(|retry| retry.due).min()
    }

    /// Prepares for the node to lose its members, and returns when to check for that.
    fn rest(&mut self, node: &Inner) -> Instant {
        if let Some(progress) = self.progress.take() {
            progress.end(node);
        }
        let due = Instant::now() + FIRST_BACKOFF.mul_f64(self.jitter());
        for retry in &mut self.each {
            retry.backoff.reset();
            retry.due = Some(due);
        }
        due
    }

    /// Returns a factor for a delay, so that nodes that start together don't retry together.
    fn jitter(&mut self) -> f64 {
        self.rng.random_range(0.75..1.25)
    }
}

async fn attempt(node: &Inner, seed: String) -> Result<SeedResult, Closed> {
    // Our address may have just changed, and the join must announce the current one.
    check_address(&*node.transport, &node.shared.commands).await?;
    node.join_seed(seed, true).await
}

/// Waits until the application has dropped its last handle, so that an attempt stuck on an
/// unresponsive seed doesn't keep the port in use.
async fn abandoned(inner: &Arc<Inner>) {
    while Arc::strong_count(inner) > 1 {
        sleep(HANDLE_CHECK_INTERVAL).await;
    }
}

pub(super) fn is_alone(node: &Inner) -> bool {
    let hub = &node.shared.hub;
    let own = hub.member(&node.shared.context.own);
    own.is_some_and(|own| own.state != NodeState::Left) && hub.live_count() <= 1
}

impl Inner {
    /// Replaces the seeds, and restarts the tasks that use them.
    pub(crate) fn use_seeds(self: &Arc<Self>, seeds: Vec<String>) {
        let mut running = lock(&self.seed_tasks);
        let SeedTasks { current, results, attempts, tried_at, tasks, rng, runtime, .. } =
            &mut *running;
        *tried_at = tried_at.filter(|_| *current == seeds);
        current.clone_from(&seeds);
        // Dropping the old set aborts its tasks.
        *tasks = JoinSet::new();
        // Without seeds there will be no attempt, so don't make `seed_results` wait for one.
        *results = if seeds.is_empty() { Some(Vec::new()) } else { None };
        attempts.clear();
        self.shared.hub.note_join_failure(|failure| *failure = JoinFailure::default());
        self.shared.hub.with_left_seeds(|left| left.keep_only(&seeds));
        self.seed_results_changed.notify_waiters();
        if seeds.is_empty() {
            return;
        }

        let span = node_span(&self.shared.context.own);
        if !self.config.seed_check_interval.is_zero() {
            let schedule = SeedSchedule::new(self.config.seed_check_interval, rng.random());
            let task = check_periodically(Arc::downgrade(self), seeds.clone(), schedule);
            let task = self.shared.supervisor.watch("seed checks", task.boxed());
            tasks.spawn_on(task.instrument(span.clone()), runtime);
        }

        let rng = StdRng::seed_from_u64(rng.random());
        let retries = Retries::new(seeds, self.config.seed_retry_interval, rng);
        let task = join_while_alone(Arc::downgrade(self), retries);
        let task = self.shared.supervisor.watch("joining the seeds", task.boxed());
        tasks.spawn_on(task.instrument(span), runtime);
    }
}
