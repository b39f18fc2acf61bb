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
use crate::keys::serve::was_never_activated;
use crate::keys::{CONCURRENCY, HeldKey, KeyFailure, KeyReport, KeysError, status};

type Statuses = BTreeMap<NodeId, Result<Option<Status>, KeyFailure>>;

impl<T: Transport> Keys<'_, T> {
    /// Adds the failed members and the unsaved keyrings to a report. Returns the status of each member that has answered.
    pub(super) async fn survey(&self, report: &mut KeyReport) -> Statuses {
        let mut asked = Vec::new();
        for (name, answer) in &report.answers {
            if matches!(answer.result, Ok(_) | Err(KeyFailure::NotSaved(_))) {
                asked.push((name.clone(), Peer::named(answer.addr, name.clone())));
            }
        }
        let asking = stream::iter(asked)
            .map(|(name, peer)| async move { (name, self.status_of(&peer).await) });
        let statuses: Statuses = asking.buffer_unordered(CONCURRENCY).collect().await;
        let known = || statuses.values().flatten().flatten();
        report.unsaved =
            known().filter(|status| !status.is_saved).map(|status| status.name.clone()).collect();
        let mut failed: BTreeSet<_> = known().flat_map(|status| status.failed.clone()).collect();
        for member in self.local.roster.all().await {
            if member.state == NodeState::Left {
                failed.remove(&member.name);
            }
        }
        report.failed =
            failed.into_iter().filter(|name| !report.answers.contains_key(name)).collect();
        statuses
    }

    pub(super) async fn surveyed(&self, mut report: KeyReport) -> KeyReport {
        self.survey(&mut report).await;
        report
    }

    /// Returns the keys of every live member, also of those that [cannot save](KeyReport::unsaved) them.
    pub async fn list(&self) -> KeyReport {
        let mut report = self.list_saved().await;
        for (name, status) in self.survey(&mut report).await {
            let unsaved = report.answers.get_mut(&name).filter(|answer| answer.result.is_err());
            if let (Some(answer), Ok(Some(status))) = (unsaved, status) {
                answer.result = Ok(status.keys.iter().filter_map(HeldKey::from_reported).collect());
            }
        }
        report
    }

    /// Checks that the removal of a key locks out no absent member. Returns `false` if a member has joined or returned
    /// since the report, so that the keys must be listed again.
    pub(super) async fn may_remove(
        &self,
        key: Fingerprint,
        report: &KeyReport,
    ) -> Result<bool, KeysError> {
        if self.forced || was_never_activated(self.local, key) {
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
        let (mut seeds, mut silent) = self.inner.resolve_seeds().await;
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
        if peer.name.as_ref() == Some(&self.inner.shared.context.own) {
            return Ok(Some(status::own(self.local).await));
        }
        status::ask(
            &*self.inner.transport,
            &self.inner.shared.context,
            peer,
            self.local.keyring.primary(),
            false,
        )
        .await
    }
}
