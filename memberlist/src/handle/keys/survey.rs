//! Finds the members that a key change can lock out: failed ones, and those that cannot store their keys.
//!
//! A new node, or one without a keyring file, lacks the failed members. So all members report theirs, and seeds must
//! answer too.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::stream::{self, StreamExt};
use memberlist_protocol::keys::status::Status;
use memberlist_protocol::{NodeId, NodeState, Peer};
use memberlist_security::Fingerprint;
use memberlist_transport::Transport;

use super::Keys;
use crate::keys::exchange::status;
use crate::keys::state::summary::MAX_NAMES;
use crate::keys::{CONCURRENCY, HeldKey, KeyAnswer, KeyFailure, KeyReport, KeysError};

type Statuses = BTreeMap<NodeId, Result<Option<Status>, KeyFailure>>;

impl<T: Transport> Keys<'_, T> {
    /// Adds the failed members and the unsaved keyrings to a report. Returns the status of each member that has answered.
    pub(super) async fn survey(&self, report: &mut KeyReport) -> Statuses {
        let context = &self.shared.context;
        let asked = report.members_where(has_answered);
        let answers = self
            .ask_others(asked.iter(), |_, peer| async move { self.status_of(&peer).await })
            .await;
        let mut statuses: Statuses =
            answers.into_iter().map(|(name, (_, status))| (name, status)).collect();
        statuses.insert(context.own.clone(), Ok(Some(status::own(self.local).await)));
        let known = || statuses.values().flatten().flatten();
        report.unsaved =
            known().filter(|status| !status.is_saved).map(|status| status.name.clone()).collect();
        let failed: BTreeSet<_> = known().flat_map(|status| status.failed.clone()).collect();
        let gone = self.local.absent_members(&[]).await.gone;
        let may_return = |name: &&NodeId| !report.answers.contains_key(*name);
        report.failed = failed.difference(&gone).filter(may_return).cloned().collect();
        let left = self
            .local
            .roster
            .all()
            .await
            .into_iter()
            .filter(|it| it.state == NodeState::Left && it.is_recent);
        report.left = left.map(|member| member.name).collect::<BTreeSet<_>>().into_iter().collect();
        let grace = |key| Some((key, self.local.state().grace_left(&key)?));
        report.expiring = report.keys().into_keys().filter_map(grace).collect();
        report.still_admit = self.keys_of_given_up(report);
        if report.answers.len() == 1 {
            report.own_lockout = self.local.describe_own_lockout();
        }
        statuses
    }

    /// Returns the keys of a report that admit given-up members. A member that has returned does not count.
    fn keys_of_given_up(&self, report: &KeyReport) -> BTreeMap<Fingerprint, Vec<NodeId>> {
        let state = self.local.state();
        let mut keys = BTreeMap::new();
        for key in report.keys().into_keys() {
            let mut members = state.given_up_holders(&key);
            members.retain(|member| !report.answers.contains_key(member));
            if !members.is_empty() {
                keys.insert(key, members);
            }
        }
        keys
    }

    pub(super) async fn surveyed(&self, mut report: KeyReport) -> KeyReport {
        self.survey(&mut report).await;
        report
    }

    /// Returns the keys of every live member, also of those that [cannot save](KeyReport::unsaved) them.
    pub async fn list(&self) -> KeyReport {
        let mut report = self.list_saved().await;
        let answered = report.members_where(has_answered);
        for (name, summary) in self.exchange_histories(answered.iter(), &[]).await {
            report.stale.extend(summary.is_stale.then_some(name));
            report.overdue = report.overdue.or(summary.overdue);
        }
        for (name, status) in self.survey(&mut report).await {
            let unsaved = report.answers.get_mut(&name).filter(|answer| answer.result.is_err());
            if let (Some(answer), Ok(Some(status))) = (unsaved, status) {
                answer.result = Ok(status.keys.iter().filter_map(HeldKey::from_reported).collect());
            }
        }
        report
    }

    /// Lets key changes on all members ignore these failed members, and returns the keys of every live member.
    ///
    /// The next rotation makes a key that these members never had. They are locked out once the older keys are removed,
    /// which [`KeyReport::still_admit`] lists. Other failed members still keep old keys from being removed. A member that
    /// returns before the removal counts again.
    ///
    /// # Errors
    /// - [`KeysError::NotFailed`] if a name is not among the [failed](KeyReport::failed) members. Nothing changes then.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn give_up(&self, names: &[impl AsRef<str>]) -> Result<KeyReport, KeysError> {
        self.check_present()?;
        let report = self.surveyed(self.list_saved().await).await;
        let find = |name: &str| {
            let found = report.failed.iter().find(|failed| failed.as_str() == name);
            found.cloned().ok_or_else(|| KeysError::NotFailed(name.to_owned()))
        };
        let names = names.iter().map(|name| find(name.as_ref())).collect::<Result<Vec<_>, _>>()?;
        for names in names.chunks(MAX_NAMES) {
            self.exchange_histories(report.members_where(has_answered).iter(), names).await;
        }
        Ok(self.surveyed(report).await)
    }

    /// Checks that the removal of a key locks out no absent member. Returns `false` if a member has joined or returned
    /// since the report, so that the keys must be listed again.
    pub(super) async fn may_remove(
        &self,
        key: Fingerprint,
        report: &KeyReport,
    ) -> Result<bool, KeysError> {
        if self.forced || self.local.state().was_never_activated(key) {
            return Ok(true);
        }
        let mut report = report.clone();
        for (name, status) in self.survey(&mut report).await {
            if let (Some(answer), Err(failure)) = (report.answers.get_mut(&name), status) {
                answer.result = Err(failure);
            }
        }
        let report = report.complete("remove")?;
        let seeds =
            if report.failed.is_empty() { self.silent_seeds(&report).await } else { Vec::new() };
        if self.live().keys().any(|name| !report.answers.contains_key(name)) {
            return Ok(false);
        }
        if report.failed.is_empty() && seeds.is_empty() {
            return Ok(true);
        }
        Err(KeysError::WouldLockOut { key, seeds, report: Box::new(report) })
    }

    /// Returns the seeds at which no member of the report answers. Known addresses need no request.
    async fn silent_seeds(&self, report: &KeyReport) -> Vec<String> {
        let (mut seeds, mut silent) = match self.node.upgrade() {
            Some(node) => node.resolve_seeds().await,
            None => Default::default(),
        };
        let known = self.local.roster.all().await;
        // A name such as `localhost` also has addresses of an IP version that the cluster does not use.
        seeds
            .retain(|seed| known.iter().any(|member| member.addr.is_ipv4() == seed.addr.is_ipv4()));
        seeds.retain(|seed| known.iter().all(|member| member.addr != seed.addr));
        let asking =
            stream::iter(seeds).map(|seed| async move { (self.status_of(&seed).await, seed.addr) });
        for (status, addr) in asking.buffered(CONCURRENCY).collect::<Vec<_>>().await {
            if !status.is_ok_and(|status| {
                status.is_none_or(|status| report.answers.contains_key(&status.name))
            }) {
                silent.push(addr.to_string());
            }
        }
        silent
    }

    async fn status_of(&self, peer: &Peer) -> Result<Option<Status>, KeyFailure> {
        if peer.name.as_ref() == Some(&self.shared.context.own) {
            return Ok(Some(status::own(self.local).await));
        }
        status::ask(self.transport, &self.shared.context, peer, self.local.keyring.primary(), false)
            .await
    }
}

fn has_answered(answer: &KeyAnswer) -> bool {
    matches!(answer.result, Ok(_) | Err(KeyFailure::NotSaved(_)))
}
