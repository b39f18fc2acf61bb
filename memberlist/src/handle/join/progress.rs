//! Reports how the automatic joins of a lone node go: in `seed_results`, `health` and the log.

use std::time::Duration;

use memberlist_protocol::Shown;
use memberlist_transport::lock;
use tokio::time::Instant;

use super::bootstrap::is_alone;
use super::{failure, reached_a_member};
use crate::error::{JoinError, SeedResult};
use crate::handle::Inner;
use crate::log::macros::{debug, info, warn};

/// How long seeds can be unreachable before we warn and report it in `health`.
const MAX_QUIET_TIME: Duration = Duration::from_secs(30);

/// The attempts since this node last had other members.
pub(super) struct Progress {
    /// Each seed's latest result.
    results: Vec<Option<SeedResult>>,
    /// Don't report unreachable seeds before this time. They're normal while a cluster starts or a
    /// seed restarts.
    quiet_until: Instant,
    warned_at: Option<Instant>,
}

impl Progress {
    pub(super) fn begin(node: &Inner, seeds: usize) -> Self {
        lock(&node.seed_tasks).attempts.clear();
        let quiet_until = Instant::now() + node.config.seed_retry_interval.min(MAX_QUIET_TIME);
        Self { results: vec![None; seeds], quiet_until, warned_at: None }
    }

    /// Records one seed's result, and publishes all results once every seed has one.
    pub(super) fn note_result(
        &mut self,
        node: &Inner,
        seeds: &[String],
        at: usize,
        result: SeedResult,
    ) {
        if !result.is_joined() {
            let error = JoinError::NoneReached(vec![result.clone()]);
            debug!(error = %Shown(&error), "could not join a seed");
        }
        // A name may have lost some of its addresses.
        for former in self.results[at].iter().flat_map(|former| &former.attempts) {
            if result.attempts.iter().all(|attempt| attempt.addr != former.addr) {
                lock(&node.seed_tasks).attempts.retain(|attempt| attempt.addr != former.addr);
            }
        }
        self.results[at] = Some(result);

        let Some(results) = self.results.iter().cloned().collect::<Option<Vec<_>>>() else {
            return;
        };
        node.note_rejection(&results);
        if is_alone(node) {
            self.report_failure(node, seeds, &results);
        }
        let mut tasks = lock(&node.seed_tasks);
        tasks.results = Some(results);
        tasks.tried_at.get_or_insert_with(Instant::now);
        node.seed_results_changed.notify_waiters();
    }

    /// Reports a rejection without waiting for unresponsive seeds to time out.
    pub(super) fn report_first_rejection(&mut self, node: &Inner) {
        if self.warned_at.is_some() {
            return;
        }
        let tasks = lock(&node.seed_tasks);
        let urgent = node.rejection(tasks.attempts.iter().filter(|it| !failure::has_left(it)));
        let is_urgent = urgent.is_some();
        let rejection = urgent.or_else(|| node.rejection(&tasks.attempts));
        drop(tasks);

        if rejection.is_some() {
            node.shared.hub.note_join_failure(|failure| failure.rejection = rejection);
        }
        // Seeds leave in every rollout, so only warn about that if all the others fail too.
        if is_urgent {
            self.warn(node);
        }
    }

    /// Called once the node has members or has left, and its last attempt has ended.
    pub(super) fn end(self, node: &Inner) {
        let has_admitted = |seed: &&SeedResult| seed.attempts.iter().any(reached_a_member);
        let seeds = self.results.iter().flatten().filter(has_admitted).count();
        if seeds > 0 {
            info!(
                seeds,
                members = node.shared.hub.live_count(),
                "joined the cluster through the seeds"
            );
        }
    }

    fn report_failure(&mut self, node: &Inner, seeds: &[String], results: &[SeedResult]) {
        let hub = &node.shared.hub;
        let is_lasting = Instant::now() >= self.quiet_until;
        let mut finding = failure::invalid_seeds(seeds, node.config.default_port);
        if finding.is_none() && is_lasting {
            let own_addr = node.transport.advertise_addr();
            finding =
                hub.with_left_seeds(|left| failure::unreachable_seeds(results, own_addr, left));
        }
        hub.note_join_failure(|failure| failure.of_seeds = finding);

        // Warn once during the quick initial retries, and then about as often as one seed is tried.
        let pause = node.config.seed_retry_interval / 4 * 3;
        if self.warned_at.is_none_or(|at| is_lasting && at.elapsed() >= pause) {
            self.warn(node);
        }
    }

    fn warn(&mut self, node: &Inner) {
        if let Some(error) = node.shared.hub.join_failure() {
            warn!(%error, "could not join any seed; this node is alone and retries");
            self.warned_at = Some(Instant::now());
        }
    }
}
