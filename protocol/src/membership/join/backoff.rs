//! Keeps a burst of joins from overwhelming a seed.
//!
//! A busy seed serves some joiners, and gives the rest a retry delay and other members to try.
//! Every node that joins can serve others, so capacity doubles with each round of push/pulls. The
//! delay therefore grows logarithmically with the number of rejected nodes, which is all that the
//! seed tracks. Go instead closes excess streams, failing those joins.
//!
//! The delay is 100 ms × log₂(2 + busy responses in this burst / `max_push_pulls`), capped at
//! `stream_timeout`, with up to a quarter of jitter.
//!
//! The joiner limits what a hostile seed can do:
//! - It makes at most ten attempts, starting the last within three stream timeouts of the first
//!   busy response.
//! - It only contacts the seed and the members it suggests, whose names must match.
//! - If a suggested member fails or is busy, it goes back to the seed.
//!
//! A hostile seed can still make a node open up to five streams to addresses of its choosing. It
//! could do more harm by admitting the node, since it then supplies a whole member table.

use std::time::{Duration, Instant};

use rand::RngExt;

use super::Joins;
use super::admission::OWNER_PINGS;
use crate::config::Config;
use crate::error::ExchangeError;
use crate::membership::io::exchange::Purpose;
use crate::membership::timer::{Timer, TimerKey, random_part};
use crate::membership::{Membership, OperationId, StreamRequestKind};
use crate::node::{NodeId, Peer};
use crate::rejection::Rejection;
use crate::stats::DropReason;
use crate::wire::stream::{Busy, MAX_BUSY_OTHERS, MAX_RETRY_AFTER};

/// Includes the first attempt.
const MAX_ATTEMPTS: u32 = 10;
/// How many stream timeouts we keep retrying for after the first busy response.
const RETRY_TIMEOUTS: u32 = 3;
/// The assumed duration of one push/pull, from which we derive retry delays.
const EXPECTED_SERVICE: Duration = Duration::from_millis(100);
/// With shorter delays, handling retries would be most of a seed's work.
const MIN_RETRY_AFTER: Duration = Duration::from_millis(100);
/// A join burst is over after this long without a busy response.
const BURST_END: Duration = Duration::from_secs(1);
/// Caps the backoff while we wait for our name to become free.
const MAX_NAME_BACKOFF: Duration = Duration::from_secs(5);
/// How many probe intervals it usually takes for a crashed member to be declared dead.
const DEATH_KNOWN_INTERVALS: u32 = 60;
/// The fraction by which retry delays vary, so that nodes given the same delay spread out.
const JITTER: f64 = 0.25;

/// Counts the busy responses that we have sent in the current join burst.
#[derive(Debug)]
pub(crate) struct JoinBurst {
    answers: usize,
    last_at: Instant,
}

#[derive(Debug)]
pub(crate) struct Retry {
    seed: Peer,
    began: Instant,
    attempts: u32,
    /// The deadline for starting another attempt.
    until: Instant,
}

#[derive(Debug)]
pub(crate) struct DeferredJoin {
    next: Peer,
    retry: Retry,
    timer: TimerKey,
}

impl Joins {
    /// Counts a busy response, and estimates when the cluster will have capacity for that node.
    pub(super) fn next_retry_delay(&mut self, max_push_pulls: usize, now: Instant) -> Duration {
        let burst = self.burst.take_if(|burst| now < burst.last_at + BURST_END);
        let answers = burst.map_or(0, |burst| burst.answers) + 1;
        self.burst = Some(JoinBurst { answers, last_at: now });
        let full_rounds = answers / max_push_pulls.max(1);
        EXPECTED_SERVICE.mul_f64((full_rounds as f64 + 2.0).log2())
    }
}

impl Membership {
    // ---- the seed -----------------------------------------------------------------------------

    /// Returns whether another push/pull would be served now. If so, a request that failed with
    /// [`ExchangeError::Busy`] may be repeated.
    pub fn has_push_pull_place(&self) -> bool {
        self.sync.running_push_pulls() < self.config.max_push_pulls
    }

    /// Returns the busy answer for a peer whose push/pull cannot be served, in the native format.
    ///
    /// It has a retry delay, which grows with each answer, and some random live members. `asker` is
    /// the name that the peer gives. The answer counts as
    /// [`joins_deferred`](crate::Stats::joins_deferred) for a join, and as
    /// [`DropReason::TooManyPushPulls`] otherwise.
    pub fn tell_busy(&mut self, asker: Option<&NodeId>, join: bool, now: Instant) -> Busy {
        if join {
            self.stats.joins_deferred += 1;
        } else {
            self.count_drop(DropReason::TooManyPushPulls);
        }
        let longest = self.config.stream_timeout.min(MAX_RETRY_AFTER);
        let wait = self
            .joins
            .next_retry_delay(self.config.max_push_pulls, now)
            .clamp(MIN_RETRY_AFTER, longest.max(MIN_RETRY_AFTER));
        let retry_after = self.jittered(wait).min(MAX_RETRY_AFTER);
        Busy { retry_after, others: self.others_for(asker) }
    }

    /// Picks alive members for the peer to try instead, or none if we have left.
    fn others_for(&mut self, asker: Option<&NodeId>) -> Vec<Peer> {
        if self.local.has_left() {
            return Vec::new();
        }
        let chosen =
            self.select(self.clock).any_alive(MAX_BUSY_OTHERS, |record| Some(&record.id) != asker);
        chosen.into_iter().map(|at| self.peer_at(at)).collect()
    }

    // ---- the joining node ---------------------------------------------------------------------

    /// Schedules a retry after a busy response, unless we have run out of attempts or time.
    pub(crate) fn defer_join(
        &mut self,
        id: OperationId,
        peer: Peer,
        retry: Option<Retry>,
        busy: Busy,
        now: Instant,
    ) {
        // The application left while this attempt was in flight.
        if self.local.stays_out() {
            return self.exchange_failed(peer, Some(id), ExchangeError::Cancelled);
        }
        let retry = retry.unwrap_or_else(|| self.first_retry(&peer, now));
        // Only follow the seed's suggestions, and go back to the seed after each one.
        let next = if peer == retry.seed {
            self.one_of(busy.others).unwrap_or_else(|| retry.seed.clone())
        } else {
            retry.seed.clone()
        };

        // Clamp the delay, so that a hostile seed can neither stall the join nor cause rapid
        // retries.
        let retry_after = busy.retry_after.min(MAX_RETRY_AFTER);
        let seed = retry.seed.clone();
        let attempts = retry.attempts;
        // Only add jitter, so that we never retry too early.
        let wait = retry_after.max(MIN_RETRY_AFTER);
        let wait = wait + random_part(wait.mul_f64(JITTER), &mut self.rng);
        let error = ExchangeError::Busy { peer: seed, attempts, retry_after };
        self.ask_later(id, next, retry, wait, error, now);
    }

    fn first_retry(&self, seed: &Peer, now: Instant) -> Retry {
        let duration = self.config.stream_timeout.saturating_mul(RETRY_TIMEOUTS);
        // On overflow, any distant deadline will do.
        let until = now.checked_add(duration).unwrap_or(now + MAX_RETRY_AFTER * MAX_ATTEMPTS);
        Retry { seed: seed.clone(), began: now, attempts: 1, until }
    }

    /// Handles a failed exchange.
    ///
    /// A join is retried at the seed if a suggested member failed, or if our name isn't free yet.
    pub(crate) fn attempt_failed(
        &mut self,
        peer: Peer,
        join: Option<OperationId>,
        retry: Option<Retry>,
        error: ExchangeError,
        now: Instant,
    ) {
        let error = if join.is_some() { error.of_a_join() } else { error };
        let gone = error == ExchangeError::Cancelled || self.local.stays_out();
        let is_too_soon =
            matches!(&error, ExchangeError::Rejected { reason: Rejection::NameNotFree, .. });

        match (join, retry) {
            (Some(id), retry) if is_too_soon && !gone => {
                let retry = retry.unwrap_or_else(|| self.first_retry(&peer, now));
                self.wait_for_name(id, retry, error, now);
            }
            (Some(id), Some(retry)) if peer != retry.seed && !gone => {
                let wait = self.jittered(MIN_RETRY_AFTER);
                self.ask_later(id, retry.seed.clone(), retry, wait, error, now);
            }
            (join, _) => self.exchange_failed(peer, join, error),
        }
    }

    /// Retries a join while the seed checks whether the previous owner of our name or address is
    /// dead. These retries are limited only by time.
    fn wait_for_name(&mut self, id: OperationId, retry: Retry, error: ExchangeError, now: Instant) {
        let Config { probe_interval, probe_timeout, .. } = self.config;
        let checked = probe_timeout * (OWNER_PINGS + 1);
        // Retry quickly at first, since the check takes just one round trip if the owner responds.
        let backoff = now.saturating_duration_since(retry.began).min(checked);
        let wait = self.jittered(backoff.clamp(MIN_RETRY_AFTER, MAX_NAME_BACKOFF));

        let until_death = probe_interval.saturating_mul(DEATH_KNOWN_INTERVALS);
        let until =
            retry.began.checked_add(until_death).map_or(retry.until, |at| at.max(retry.until));
        // Cancel out the increment in `retry_join`, so that these retries don't use up
        // `MAX_ATTEMPTS`.
        let retry = Retry { until, attempts: retry.attempts - 1, ..retry };
        self.ask_later(id, retry.seed.clone(), retry, wait, error, now);
    }

    fn ask_later(
        &mut self,
        id: OperationId,
        next: Peer,
        retry: Retry,
        wait: Duration,
        error: ExchangeError,
        now: Instant,
    ) {
        let at = now + wait;
        if retry.attempts >= MAX_ATTEMPTS || at > retry.until {
            return self.exchange_failed(retry.seed, Some(id), error);
        }
        let timer = self.timers.arm(at, Timer::JoinRetry(id));
        self.joins.deferred.insert(id, DeferredJoin { next, retry, timer });
    }

    pub(crate) fn retry_join(&mut self, id: OperationId) {
        let Some(DeferredJoin { next, mut retry, .. }) = self.joins.deferred.remove(&id) else {
            return;
        };
        retry.attempts += 1;
        self.stats.joins_retried += 1;
        let kind = StreamRequestKind::PushPull { join: true };
        self.request_exchange(id, next, kind, Purpose::Join, Some(retry));
    }

    fn one_of(&mut self, mut others: Vec<Peer>) -> Option<Peer> {
        let own = self.own_record().node.addr;
        let another = |other: &Peer| {
            let named = other.name.as_ref().is_some_and(|name| *name != *self.local.id());
            named && other.addr != own
        };
        others.retain(another);
        others.truncate(MAX_BUSY_OTHERS);
        match others.len() {
            0 => None,
            n => Some(others.swap_remove(self.rng.random_range(0..n))),
        }
    }

    /// Ends a join with [`ExchangeError::Cancelled`], whether it is running or waiting for its next
    /// attempt.
    ///
    /// Any later response is discarded. Does nothing if the join has finished or is already
    /// merging.
    pub fn cancel_join(&mut self, id: OperationId) {
        let peer = if let Some(join) = self.joins.deferred.remove(&id) {
            self.timers.cancel(join.timer);
            Some(join.retry.seed)
        } else {
            self.io.remove_join(id)
        };
        if let Some(peer) = peer {
            self.exchange_failed(peer, Some(id), ExchangeError::Cancelled);
        }
    }

    pub(crate) fn end_deferred_joins(&mut self) {
        for (id, join) in std::mem::take(&mut self.joins.deferred) {
            self.timers.cancel(join.timer);
            self.exchange_failed(join.retry.seed, Some(id), ExchangeError::Cancelled);
        }
    }

    fn jittered(&mut self, time: Duration) -> Duration {
        time.mul_f64(self.rng.random_range(1.0 - JITTER..1.0 + JITTER))
    }
}
