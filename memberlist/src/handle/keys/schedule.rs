//! The steps that no operator starts: rotations on a schedule, and removals after a grace period.
//!
//! All members derive from their [history](crate::keys::state::summary) when a step is due. A member takes the step only if no live
//! member with a lower name is due too. So one member does it, and the next one continues if that member is lost. Two
//! members that act at once, as in a partition, cut off no member either.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use memberlist_protocol::{NodeId, Shown};
use memberlist_security::{Fingerprint, NONCE_WARNING, SecretKey};
use memberlist_transport::{Backoff, Transport};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Keys;
use crate::config::Config;
use crate::exchange::shared::Shared;
use crate::handle::Inner;
use crate::keys::state::{MESSAGES_PER_KEY, Schedule};
use crate::keys::{KeyReport, KeysError, report};
use crate::log::macros::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two saves of the message count, and the longest delay of a retry.
const SLOW_INTERVAL: Duration = Duration::from_secs(600);
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// A blocked step is retried at least this often in the interval of a schedule.
const RETRIES_PER_INTERVAL: u32 = 20;

/// Returns a future that takes the due steps until it is dropped, and the sender that passes it the started node.
pub(crate) fn prepare<T: Transport>(
    transport: &Arc<T>,
    shared: &Arc<Shared>,
    config: &Config,
) -> (oneshot::Sender<Weak<Inner<T>>>, impl Future<Output = ()> + use<T>) {
    let (transport, shared) = (Arc::clone(transport), Arc::clone(shared));
    let probe_interval = config.protocol.probe_interval;
    let (started, node) = oneshot::channel();
    let task = async move {
        let Ok(node) = node.await else { return };
        let Some(keys) = Keys::new(node, &*transport, &shared, probe_interval) else { return };
        Box::pin(async { tokio::join!(keys.watch_usage(), keys.take_due_steps()) }).await;
    };
    (started, task)
}

impl<T: Transport> Keys<'_, T> {
    /// Stores the message count for the next run, and warns about it and about an overdue step.
    async fn watch_usage(&self) {
        let mut save_at = Instant::now() + SLOW_INTERVAL;
        let (mut worn_out_at, mut overdue_at) = (None, None);
        loop {
            sleep(CHECK_INTERVAL).await;
            let status = self.status();
            if status.primary_messages >= NONCE_WARNING && may_warn(&mut worn_out_at) {
                warn!(key = %self.local.keyring.primary(), messages = status.primary_messages,
                    "by this node's estimate, the cluster has used half of the 2^32 messages for which its key is safe; \
                    rotate the key (`keys rotate`)");
            }
            if let Some(reason) = status.overdue.filter(|_| may_warn(&mut overdue_at)) {
                warn!("the key rotation is overdue: {}", Shown(&reason));
            }
            if Instant::now() >= save_at {
                save_at = Instant::now() + SLOW_INTERVAL;
                self.local.state().touch_history();
                self.local.save().await;
            }
        }
    }

    async fn take_due_steps(&self) {
        let longest =
            self.schedule().map_or(SLOW_INTERVAL, |it| it.interval / RETRIES_PER_INTERVAL);
        let mut backoff =
            Backoff::new(CHECK_INTERVAL, longest.clamp(CHECK_INTERVAL, SLOW_INTERVAL));
        let mut retry_at = Instant::now();
        // The failed members when the last step was blocked. If one returns or is given up, the step is retried at once.
        let mut blocking = BTreeSet::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let mut overdue = None;
            if !self.is_due() {
                backoff.reset();
                retry_at = Instant::now();
            } else if Instant::now() >= retry_at
                || !blocking.is_empty() && !blocking.is_subset(&self.failed().await)
            {
                overdue = Box::pin(self.take_due_step()).await.err();
                retry_at = Instant::now() + backoff.next_delay();
            } else {
                continue;
            }
            blocking = if overdue.is_some() { self.failed().await } else { BTreeSet::new() };
            self.local.state().set_overdue(overdue);
        }
    }

    fn schedule(&self) -> Option<Schedule> {
        self.local.state().schedule()
    }

    async fn failed(&self) -> BTreeSet<NodeId> {
        Box::pin(self.local.absent_members(&[])).await.failed
    }

    fn is_due(&self) -> bool {
        self.check_present().is_ok() && self.local.state().due_in().is_zero()
    }

    /// Returns whether a live member with a lower name is due. Usually the nearest one is, so it is asked alone.
    async fn is_lower_member_due(&self) -> bool {
        let own = &self.shared.context.own;
        let lower: Vec<_> = self.live().into_keys().filter(|name| name < own).collect();
        let (others, nearest) = lower.split_at(lower.len().saturating_sub(1));
        for members in [nearest, others] {
            let summaries = self.exchange_histories(members.iter(), &[]).await;
            // The exchange may have shown that the step is over.
            if !self.is_due() || summaries.iter().any(|(name, it)| name != own && it.is_due) {
                return true;
            }
        }
        false
    }

    /// Takes the due step, unless another member does. An error names the members that block it.
    async fn take_due_step(&self) -> Result<(), String> {
        if self.is_lower_member_due().await {
            return Ok(());
        }
        let listed =
            self.surveyed(self.list_saved().await).await.complete("list").map_err(describe)?;
        // A node that has not reached its cluster would only add a key that no member has.
        if listed.answers.len() == 1 {
            let checked = self.may_remove(self.local.keyring.primary(), &listed).await;
            checked.map_err(|error| {
                self.local.describe_mismatch(None).unwrap_or_else(|| describe(error))
            })?;
        }
        // A member of an earlier release keeps a key whose removal it has missed.
        let is_expired = |key: &Fingerprint| {
            listed.expiring.get(key).is_some_and(Duration::is_zero)
                || self.local.state().is_removed(key)
        };
        let Some(key) = self.choose_key(&listed).await? else { return Ok(()) };
        let name = key.fingerprint();
        let ended = self.take_steps(key, Some(listed.clone()), is_expired).await;
        let activated = match &ended {
            Ok(report) => Some(report),
            Err(KeysError::WouldLockOut { report, .. }) => Some(&**report),
            Err(_) => None,
        };
        if let Some(report) = activated {
            self.local.state().finish_rotation(name);
            if let Some(Schedule { grace, .. }) = self.schedule() {
                self.begin_grace(report, name, grace).await;
            }
        }
        let members = ended.map_err(describe)?.answers.len();
        info!(primary = %name, keys = self.local().len(), members, "took a scheduled step of the key rotation");
        Ok(())
    }

    /// Returns the key that all members should encrypt with, or `None` if this node should take no step.
    ///
    /// No new key is introduced while an expired one waits for its removal, so keyrings do not grow.
    async fn choose_key(&self, listed: &KeyReport) -> Result<Option<SecretKey>, String> {
        let mut held = self.local.keyring.keys();
        let primary = held.remove(0);
        let name = primary.fingerprint();
        let has_expired = listed.expiring.values().any(Duration::is_zero);
        let is_replaced = listed.expiring.contains_key(&name);
        let needs_new_key = !is_replaced && !has_expired && self.is_worn_out(listed).await;
        let is_in_use = |key| listed.answers.values().any(|answer| answer.primary() == Some(key));
        // Another member may have begun a rotation, or this node may have missed one.
        let is_next = |key: &SecretKey| {
            let key = key.fingerprint();
            let is_newer = self.local.state().succeeds_primary(key);
            let fits = if is_in_use(key) {
                is_newer || is_replaced
            } else {
                is_newer && needs_new_key && !listed.still_admit.contains_key(&key)
            };
            fits && !listed.expiring.contains_key(&key)
        };
        if let Some(next) = held.into_iter().rfind(is_next) {
            return Ok(Some(next));
        }
        if is_replaced {
            let ahead =
                Vec::from_iter(listed.members_where(|answer| answer.primary() != Some(name)));
            if !ahead.is_empty() {
                return Err(format!(
                    "this node lacks the primary key of {}",
                    report::names(&ahead)
                ));
            }
            // Concurrent rotations have left all members with a key that expires.
            self.local.state().keep(name);
            self.exchange_histories(listed.answers.keys(), &[]).await;
            return Ok(None);
        }
        if !needs_new_key {
            let has_work = has_expired || listed.keys().len() > listed.expiring.len() + 1;
            return Ok(has_work.then_some(primary));
        }
        if !listed.unsaved.is_empty() {
            return Err(format!(
                "these members cannot store a new key: {}",
                report::names(&listed.unsaved)
            ));
        }
        self.local.state().rotation_key(false).map(Some).map_err(|error| error.to_string())
    }

    /// Returns whether the schedule replaces the primary key now.
    async fn is_worn_out(&self, listed: &KeyReport) -> bool {
        let Some(Schedule { interval, .. }) = self.schedule() else { return false };
        let own = self.local.state().usage();
        if own.age >= interval || own.messages < MESSAGES_PER_KEY {
            return own.age >= interval;
        }
        // A busy member overestimates the count. The mean of all members is exact.
        let summaries = self.exchange_histories(listed.answers.keys(), &[]).await;
        let counts: Vec<_> =
            summaries.values().filter_map(|it| it.usage).filter(|it| it.key == own.key).collect();
        let total: u128 = counts.iter().map(|usage| u128::from(usage.messages)).sum();
        total >= u128::from(MESSAGES_PER_KEY) * counts.len() as u128
    }
}

/// Returns the text of an error, without the advice for a rotation by hand.
fn describe(error: KeysError) -> String {
    match error {
        KeysError::WouldLockOut { key, seeds, report } => format!(
            "the removal of key {key} would lock out {}; bring them back, or run `keys give-up NAME` for a member that is gone \
             for good",
            report::locked_out(&seeds, &report)
        ),
        KeysError::Incomplete { step, report } => {
            format!("these members did not carry out `{step}`: {}", report::failures(&report))
        }
        error => error.to_string(),
    }
}

/// Returns whether a warning may be repeated, and stores its time if so.
fn may_warn(warned_at: &mut Option<Instant>) -> bool {
    let is_allowed = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
    if is_allowed {
        *warned_at = Some(Instant::now());
    }
    is_allowed
}
