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
//! - Readiness depends on two exceptions to the backoff. The seeds get a *last try* before the node
//!   counts as its cluster's first, and frequent ones while none of their names has resolved.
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
/// The backoff while a new node waits for its seeds' names to resolve. With jitter, it's below 2 s.
const DNS_BACKOFF: Duration = Duration::from_millis(1500);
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

/// An attempt that is running.
#[derive(Clone, Copy)]
struct Started {
    /// The seed's position.
    at: usize,
    began: Instant,
    jitter: f64,
    /// For an extra attempt, when the regular one is due.
    regular: Option<Instant>,
}

impl Retry {
    /// Schedules the attempt that follows `ended`.
    fn schedule(&mut self, ended: Started, awaits_dns: bool) {
        let due = match ended.regular {
            Some(due) => due,
            None if awaits_dns => ended.began + DNS_BACKOFF.mul_f64(ended.jitter),
            None => Instant::now() + self.backoff.next_delay().mul_f64(ended.jitter),
        };
        self.due = Some(due);
    }
}

struct Retries {
    seeds: Vec<String>,
    /// One for each seed.
    each: Vec<Retry>,
    /// The first attempts are made even if the node is no longer alone, because the application
    /// may be waiting for their results.
    is_first: bool,
    /// A last try that was due by this time is done.
    done_until: Instant,
    /// `None` while the node has members and no attempt runs.
    progress: Option<Progress>,
    rng: StdRng,
}

impl Retries {
    fn new(seeds: Vec<String>, longest: Duration, rng: StdRng) -> Self {
        let now = Instant::now();
        let retry = Retry { backoff: Backoff::new(FIRST_BACKOFF, longest), due: Some(now) };
        let each = vec![retry; seeds.len()];
        Self { each, seeds, is_first: true, done_until: now, progress: None, rng }
    }

    /// Makes the attempts that are due, until none is running. Returns when to call this again.
    async fn run(&mut self, node: &Inner) -> Result<Instant, Closed> {
        let joins = &node.shared.join_responses;
        let mut running = FuturesUnordered::new();
        let mut rejection_check = Instant::now() + REJECTION_CHECK_INTERVAL;
        loop {
            let is_wanted = std::mem::take(&mut self.is_first) || is_alone(node);
            let now = Instant::now();
            let is_last_try = is_wanted && self.take_last_try(node, now);
            // Dials back off, so an unanswered one would miss a seed that has just started. A join
            // that has got further must keep its progress.
            let has_progress = joins.is_any_running() || joins.has_response();
            if is_last_try && !has_progress {
                running.clear();
                for retry in &mut self.each {
                    retry.due.get_or_insert(now);
                }
            }
            let is_due = is_wanted && self.next_due().is_some_and(|due| due <= now);
            if is_due || is_last_try {
                self.progress.get_or_insert_with(|| Progress::begin(node, self.seeds.len()));
                for started in self.start(now, is_last_try) {
                    let attempt = attempt(node, self.seeds[started.at].clone());
                    running.push(attempt.map(move |result| (started, result)));
                }
            }

            let next = self.next_due().into_iter().chain(self.last_try(node)).min();
            let next = next.filter(|_| is_wanted);
            if running.is_empty() {
                lock(&node.seed_tasks).idle_at = Some(now);
                return Ok(next.unwrap_or_else(|| self.rest(node)));
            }
            tokio::select! {
                biased;
                Some((ended, result)) = running.next() => {
                    if let Some(progress) = &mut self.progress {
                        progress.note_result(node, &self.seeds, ended.at, result?);
                    }
                    let awaits_dns = lock(&node.seed_tasks).awaits_dns(Duration::ZERO);
                    self.each[ended.at].schedule(ended, awaits_dns);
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

    /// Marks the idle seeds as running.
    fn start(&mut self, began: Instant, is_extra: bool) -> Vec<Started> {
        let jitter = self.jitter();
        let mut started = Vec::new();
        for (at, retry) in self.each.iter_mut().enumerate() {
            let Some(due) = retry.due.take() else { continue };
            let regular = (is_extra && due > began).then_some(due);
            started.push(Started { at, began, jitter, regular });
        }
        started
    }

    fn last_try(&self, node: &Inner) -> Option<Instant> {
        lock(&node.seed_tasks).last_try_at().filter(|at| *at > self.done_until)
    }

    /// Returns `true` once, when the last try is due.
    fn take_last_try(&mut self, node: &Inner, now: Instant) -> bool {
        let is_due = self.last_try(node).is_some_and(|at| at <= now);
        if is_due {
            self.done_until = now;
        }
        is_due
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
        if running.current != seeds {
            running.tried_at = None;
            running.resolved_at = None;
        }
        let SeedTasks { current, results, attempts, tasks, rng, runtime, .. } = &mut *running;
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
