//! Automatic key changes: rotations by age or [usage](super::usage), and removals after a grace
//! period.
//!
//! Every member works out when a step is due from its [history](crate::keys::state::summary), but
//! only one should act. A member defers to any live member with a lower name that is also due, so
//! the next one takes over if that member fails. Even if two act at once, as in a partition, no
//! member is cut off.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use memberlist_protocol::{NodeId, NodeState, Shown};
use memberlist_security::{Fingerprint, NONCE_WARNING, SecretKey};
use memberlist_transport::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::manager::KeyManager;
use super::needs::Needs;
use crate::config::DEFAULT_GRACE;
use crate::keys::state::Schedule;
use crate::keys::state::summary::{AbsentMember, Summary};
use crate::keys::{CONCURRENCY, KeyReport, KeysError, report};
use crate::log::macros::{info, warn};

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the message count is saved. Also caps the retry backoff.
pub(super) const SLOW_INTERVAL: Duration = Duration::from_secs(600);
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);
/// A blocked step is retried at least this many times per rotation interval.
const RETRIES_PER_INTERVAL: u32 = 20;
/// The time allowed per [`MEMBERS_PER_STEP_TIME`] members before a step is reported as overdue.
const STEP_TIME: Duration = Duration::from_secs(60);
const MEMBERS_PER_STEP_TIME: usize = 3 * CONCURRENCY;

/// A snapshot of the hosts that may block a step, used to notice when one stops blocking.
struct AbsentHosts {
    failed: BTreeSet<NodeId>,
    retired_seeds: BTreeSet<NodeId>,
}

impl AbsentHosts {
    fn has_eased_since(&self, before: &Self) -> bool {
        !before.failed.is_subset(&self.failed) || before.retired_seeds != self.retired_seeds
    }
}

impl KeyManager<'_> {
    pub(crate) fn run_schedule(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::join!(self.watch_usage(), self.watch_limit(), self.take_due_steps());
        })
    }

    /// Periodically saves the message count, and warns about an overused key or an overdue
    /// rotation.
    async fn watch_usage(&self) {
        let mut save_at = Instant::now() + SLOW_INTERVAL;
        let mut worn_out_at = None;
        let mut overdue_at = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let status = self.local.status();
            if status.primary_messages >= NONCE_WARNING && may_warn(&mut worn_out_at) {
                warn!(key = %self.local.keyring.primary(), messages = status.primary_messages,
                    "by this node's estimate, the cluster has used half of the 2^32 messages for which its key is safe; \
                    rotate the key (`keys rotate`)");
            }
            if let Some(reason) = status.overdue
                && may_warn(&mut overdue_at)
            {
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
        // If a host returns or is given up, a blocked step is retried at once.
        let mut blocked_by: Option<AbsentHosts> = None;
        let mut has_met_rival = false;
        loop {
            sleep(CHECK_INTERVAL).await;

            let mut overdue = None;
            if self.is_due() {
                let has_eased = match &blocked_by {
                    Some(before) => self.absent_hosts().await.has_eased_since(before),
                    None => false,
                };
                // Back off, because each attempt queries other members. The last `overdue` reason
                // stays set meanwhile.
                if Instant::now() < retry_at && !has_eased {
                    continue;
                }

                let step = Box::pin(self.take_due_step(&mut has_met_rival));
                overdue = self.until_exclusion(step).await.and_then(Result::err);
                // If we left during the step, another member takes over, so it isn't overdue.
                if self.check_present().is_err() {
                    overdue = None;
                }
                // Back off even after `Ok`: the step may have been left to another member, and so
                // still be due.
                retry_at = Instant::now() + backoff.next_delay();
            } else {
                has_met_rival = false;
                backoff.reset();
                retry_at = Instant::now();
            }

            blocked_by = if overdue.is_some() { Some(self.absent_hosts().await) } else { None };
            self.local.state().overdue = overdue;
        }
    }

    fn schedule(&self) -> Option<Schedule> {
        self.local.state().schedule()
    }

    async fn absent_hosts(&self) -> AbsentHosts {
        let failed = self.local.absent_members(&[]).await.failed.into_iter().collect();
        AbsentHosts { failed, retired_seeds: self.local.state().retired_seeds().clone() }
    }

    fn is_due(&self) -> bool {
        self.check_present().is_ok() && self.local.state().due_in().is_zero()
    }

    /// Returns `true` if another member will take the step, or it's no longer due.
    ///
    /// The nearest member with a lower name is usually due too, so the first round asks only that
    /// one. Each later round asks twice as many, which bounds the cluster-wide total at two
    /// requests per member.
    async fn leaves_step_to_others(&self) -> bool {
        let own = &self.local.roster.own;
        // Don't leave a scheduled rotation to a member without a schedule. It may not generate a
        // key, and may stay due on a blocked step for a long time.
        let needs_schedule =
            self.schedule().is_some() && self.local.state().scheduled_in() == Some(Duration::ZERO);
        let takes_step = |it: &Summary| it.is_due && !(it.is_unscheduled && needs_schedule);
        let mut lower: Vec<_> = self.live().into_keys().filter(|name| name < own).collect();
        let mut count = 1;
        loop {
            let members = lower.split_off(lower.len().saturating_sub(count));
            let summaries = self.exchange_histories(&members).await;
            // The exchange may have revealed that the step is already done.
            if !self.is_due() || summaries.iter().any(|(name, it)| name != own && takes_step(it)) {
                return true;
            }
            if lower.is_empty() {
                break;
            }
            count *= 2;
        }

        // The step may only look due because our wall clock is wrong, so check with every member.
        if self.local.state().has_downtime() {
            self.exchange_histories(&Vec::from_iter(self.live().into_keys())).await;
        }
        !self.is_due()
    }

    /// Takes the due step, unless another member will. The error explains why it is overdue.
    ///
    /// `has_met_rival` tracks whether the last attempt collided with another member's rotation.
    async fn take_due_step(&self, has_met_rival: &mut bool) -> Result<(), String> {
        if self.without_waiting().leaves_step_to_others().await {
            return Ok(());
        }

        let late_after = STEP_TIME * self.live().len().div_ceil(MEMBERS_PER_STEP_TIME) as u32;
        let mut step = std::pin::pin!(self.take_step(has_met_rival));
        if let Ok(result) = timeout(late_after, &mut step).await {
            return result;
        }
        self.note_late(late_after);
        step.await
    }

    /// Marks a slow step as overdue, without overwriting the reason from an earlier attempt.
    fn note_late(&self, late_after: Duration) {
        let mut suspects = self.live();
        suspects.retain(|_, member| member.state == NodeState::Suspect);
        let cause = if suspects.is_empty() {
            "members answer slowly or keep changing".to_owned()
        } else {
            format!(
                "it waits for the suspects {}",
                report::names(&Vec::from_iter(suspects.into_keys()))
            )
        };

        let mut state = self.local.state();
        if state.overdue.is_none() {
            let seconds = late_after.as_secs();
            state.overdue = Some(format!("a step has been running for over {seconds} s; {cause}"));
        }
    }

    async fn take_step(&self, has_met_rival: &mut bool) -> Result<(), String> {
        let listed = self.list_saved().await;
        let (listed, needs) = self.survey_needs(listed, "list").await.map_err(describe)?;
        self.check_reached(&listed, &needs)?;

        // A key that an absent host needs must not hold up other removals or the next rotation.
        let mut removable = BTreeSet::new();
        let mut blocked = Ok(());
        for key in listed.keys().into_keys() {
            // A member may learn of a removal late, so removed keys can still show up here.
            let is_expired = listed.expiring.get(&key).is_some_and(Duration::is_zero)
                || self.local.state().is_removed(&key);
            if !is_expired {
                continue;
            }
            if let Err(error) = needs.check(key, &listed) {
                blocked = Err(describe(error));
            } else {
                removable.insert(key);
            }
        }

        let mut needs_new_key = self.needs_new_key(&listed).await;
        let mut grace = self.schedule().map(|schedule| schedule.grace);
        if grace.is_none() && needs_new_key {
            match self.check_unscheduled_rotation(&listed).await {
                Ok(()) => grace = Some(DEFAULT_GRACE),
                Err(reason) => (needs_new_key, blocked) = (false, Err(reason)),
            }
        }

        if let Some(key) = self.choose_key(&listed, needs_new_key, !removable.is_empty()).await? {
            let changed = self.change_keys(key, listed, &removable, grace).await;
            let had_met_rival =
                std::mem::replace(has_met_rival, changed == Err(KeysError::Unsettled));
            // Two members can collide on a step, for example when the one with the lowest name
            // restarts. Don't report the first collision, because the retry resolves it.
            if *has_met_rival && !had_met_rival {
                return blocked;
            }
            changed.map_err(describe)?;
        }
        blocked
    }

    /// Fails if hosts are absent and this node hasn't reached its cluster yet. Rotating would only
    /// add a key that no member has.
    fn check_reached(&self, listed: &KeyReport, needs: &Needs) -> Result<(), String> {
        let absent = needs.hosts();
        if self.has_reached_cluster(listed) || absent.is_empty() {
            return Ok(());
        }
        Err(self.local.describe_mismatch(None).unwrap_or_else(|| {
            format!(
                "this node has reached no member since its start; bring back {}, or run \
                 `keys give-up NAME` for each host that is gone for good",
                absent.join(", ")
            )
        }))
    }

    /// Activates `key` on all members, removes the `removable` keys, and starts any `grace` period
    /// for the rest.
    async fn change_keys(
        &self,
        key: SecretKey,
        listed: KeyReport,
        removable: &BTreeSet<Fingerprint>,
        grace: Option<Duration>,
    ) -> Result<(), KeysError> {
        let name = key.fingerprint();
        // Read the records first, because removing a key also erases it from them.
        let mut absent = self.local.absent_members(&[]).await.needs;
        let has_join_key = listed.has_common_join_key;
        let ended = self.take_steps(key, Some(listed), &|key| removable.contains(key)).await;

        // `WouldLockOut` only blocks a removal, so the activation has succeeded.
        let activated = match &ended {
            Ok(report) => Some(report),
            Err(KeysError::WouldLockOut { report, .. }) => Some(&**report),
            Err(_) => None,
        };
        if let Some(report) = activated {
            self.local.state().finish_rotation(name);
            if let Some(grace) = grace {
                self.begin_grace(report, name, grace).await;
            }
        }

        // An absent member is locked out if we removed its last key, unless it can return with the
        // common join key.
        let is_held = |key: &Fingerprint| self.local.keyring.contains(key);
        absent.retain(|member| !member.keys.is_empty() && !member.keys.iter().any(is_held));
        if !has_join_key {
            log_lockouts(&absent);
        }

        let members = ended?.answers.len();
        let keys = self.local.keyring.list().len();
        let removed = removable.len();
        info!(primary = %name, keys, removed, members, "took a scheduled step of the key rotation");
        Ok(())
    }

    /// Picks the key that all members should encrypt with. `None` means there's no step to take.
    async fn choose_key(
        &self,
        listed: &KeyReport,
        needs_new_key: bool,
        has_removal: bool,
    ) -> Result<Option<SecretKey>, String> {
        let mut held = self.local.keyring.keys();
        let primary = held.remove(0);
        let name = primary.fingerprint();
        let is_replaced = listed.expiring.contains_key(&name);

        let is_in_use = |key| listed.answers.values().any(|answer| answer.primary() == Some(key));
        // Prefer an existing successor: another member may have started a rotation, or we may have
        // missed one.
        let is_next = |key: &SecretKey| {
            let key = key.fingerprint();
            let is_newer = self.local.state().succeeds_primary(key);
            let fits = if is_in_use(key) {
                // Some member already encrypts with it, so follow that member.
                is_newer || is_replaced
            } else {
                // Installed but unused. Skip it if a given-up member may have it.
                is_newer && needs_new_key && !listed.still_admit.contains_key(&key)
            };
            // Activating a key in its grace period would undo the rotation that replaced it.
            fits && !listed.expiring.contains_key(&key)
        };
        // New keys are at the end of the keyring, so this finds the latest.
        if let Some(next) = held.into_iter().rfind(is_next) {
            return Ok(Some(next));
        }

        // Our primary key is expiring, and we have no successor for it.
        if is_replaced {
            let is_current = |key| !listed.expiring.contains_key(&key);
            let ahead = listed.members_where(|answer| answer.primary().is_some_and(is_current));
            if !ahead.is_empty() {
                return Err(format!(
                    "this node lacks the primary key of {}",
                    report::names(&ahead)
                ));
            }
            // Concurrent rotations left every primary key expiring, so keep ours.
            self.local.state().keep(name);
            self.exchange_histories(&listed.members()).await;
            return Ok(None);
        }

        if !needs_new_key {
            // The steps would distribute the primary key, but a join key must never be sent. The
            // schedule replaces it soon anyway.
            let is_join_key = self.local.state().is_join_key(&name);
            // Without a schedule, other keys belong to a manual rotation, which we must not undo.
            let is_unfinished = self.schedule().is_some() && self.is_unfinished(listed, name);
            let has_work = has_removal || is_unfinished;
            return Ok((has_work && !is_join_key).then_some(primary));
        }

        // A restart would lock out a member that has the new key only in memory.
        if !listed.unsaved.is_empty() {
            return Err(format!(
                "these members cannot store a new key: {}",
                report::names(&listed.unsaved)
            ));
        }
        self.local.state().rotation_key(false).map(Some).map_err(|error| error.to_string())
    }

    /// Returns whether a member encrypts with another key, or an old key has no grace period yet.
    fn is_unfinished(&self, listed: &KeyReport, primary: Fingerprint) -> bool {
        let mut others = listed.keys();
        others.remove(&primary);
        others.iter().any(|(key, uses)| {
            let lacks_grace = !listed.expiring.contains_key(key) && !self.join_keys().contains(key);
            uses.primary_of > 0 || lacks_grace
        })
    }

    /// Returns whether the primary key has reached its age or message limit.
    async fn needs_new_key(&self, listed: &KeyReport) -> bool {
        // A primary key in its grace period already has a successor, so don't generate another.
        if listed.expiring.contains_key(&self.local.keyring.primary()) {
            return false;
        }

        let age = self.local.state().usage().age;
        let is_old = self.local.state().max_age().is_some_and(|max_age| age >= max_age);
        is_old || self.is_worn(listed).await
    }
}

fn log_lockouts(absent: &[AbsentMember]) {
    const TEXT: &str = "a scheduled removal has locked out these absent members; they need a \
        current keyring file to return";
    let names: Vec<_> = absent.iter().map(|member| member.name.clone()).collect();
    let members = Shown(report::names(&names));

    // Members that left, as in a scale-in, have no address. Locking them out needs no warning.
    if absent.iter().any(|member| member.addr.is_some()) {
        warn!(%members, "{TEXT}");
    } else if !absent.is_empty() {
        info!(%members, "{TEXT}");
    }
}

/// Formats an error without the advice meant for manual rotations.
fn describe(error: KeysError) -> String {
    match error {
        KeysError::WouldLockOut { key, seeds, report } => format!(
            "the removal of key {key} would lock out {}; bring them back, or run `keys give-up` with the name or seed address of a host that is gone \
             for good",
            report::locked_out(&seeds, &report)
        ),
        KeysError::Incomplete { step, report } => {
            format!("these members did not carry out `{step}`: {}", report::failures(&report))
        }
        error => error.to_string(),
    }
}

/// Returns whether a warning is due, and if so restarts the interval.
fn may_warn(warned_at: &mut Option<Instant>) -> bool {
    let is_allowed = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
    if is_allowed {
        *warned_at = Some(Instant::now());
    }
    is_allowed
}
