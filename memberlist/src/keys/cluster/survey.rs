//! Finds the members that a key change can lock out: failed ones, and those that cannot store their
//! keys.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use memberlist_protocol::sorted::{SortedMap, SortedSet, collect_btree};
use memberlist_protocol::{NodeId, NodeState, Peer};
use memberlist_security::Fingerprint;

use super::manager::KeyManager;
use crate::keys::exchange::status;
use crate::keys::state::summary::Summary;
use crate::keys::{HeldKey, KeyAnswer, KeyFailure, KeyReport};

pub(super) type Statuses = SortedMap<NodeId, status::Answer>;

impl KeyManager<'_> {
    /// Adds the failed members and the unsaved keyrings to a report. Returns the status of each
    /// member that has answered.
    pub(super) fn survey<'a>(&'a self, report: &'a mut KeyReport) -> BoxFuture<'a, Statuses> {
        Box::pin(async move {
            let asked = report.members_where(has_answered);
            let mut statuses = self.statuses_of(&asked).await;
            statuses.insert(self.local.roster.own.clone(), Ok(Some(status::own(self.local).await)));

            let known = || statuses.values().flatten().flatten();
            report.unsaved = known()
                .filter(|status| !status.is_saved)
                .map(|status| status.name.clone())
                .collect();

            // A member that one node lists as failed may have left, or may have answered this node.
            let failed: SortedSet<_> = known().flat_map(|status| status.failed.clone()).collect();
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
            report.left =
                left.map(|member| member.name).collect::<SortedSet<_>>().into_iter().collect();

            let grace = |key| Some((key, self.local.state().grace_left(&key)?));
            report.expiring = collect_btree(report.keys().into_keys().filter_map(grace));
            report.still_admit = self.keys_of_given_up(report);

            // Only the histories name the join keys of the other members. If this node has no join
            // key, none is common to all, so the exchange is skipped.
            if !self.local.state().join_keys().is_empty() {
                let summaries = self.exchange_histories(&asked).await;
                self.note_join_keys(report, &summaries);
            }
            // A node that is alone may be the one that has missed a rotation.
            if report.answers.len() == 1 {
                report.own_lockout = self.local.describe_own_lockout();
            }
            statuses
        })
    }

    pub(super) fn statuses_of<'a>(&'a self, members: &'a [NodeId]) -> BoxFuture<'a, Statuses> {
        Box::pin(async move {
            let ask = |_, peer| async move { self.status_of(&peer).await };
            let answers = self.ask_others(members, ask).await;
            answers.into_iter().map(|(name, (_, status))| (name, status)).collect()
        })
    }

    fn note_join_keys(&self, report: &mut KeyReport, summaries: &SortedMap<NodeId, Summary>) {
        report.join_keys.clear();
        for (name, summary) in summaries {
            // A file can have the same key twice.
            for key in SortedSet::from_iter(&summary.join_keys) {
                report.join_keys.entry(*key).or_default().push(name.clone());
            }
        }

        // A member that has left since the list has sent no summary.
        let mut members = self.live();
        members.retain(|name, _| report.answers.contains_key(name));
        let is_common = |holders: &Vec<NodeId>| members.keys().all(|name| holders.contains(name));
        report.has_common_join_key = report.join_keys.values().any(is_common);
    }

    /// Returns the keys of a report that admit given-up members. A member that has returned does
    /// not count.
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

    /// Implements [`Keys::list`](crate::Keys::list).
    pub(crate) fn list(&self) -> BoxFuture<'_, KeyReport> {
        Box::pin(async move { self.without_waiting().list_in_detail().await })
    }

    async fn list_in_detail(&self) -> KeyReport {
        let mut report = self.list_saved().await;
        let answered = report.members_where(has_answered);
        let summaries = self.exchange_histories(&answered).await;
        self.note_join_keys(&mut report, &summaries);
        for (name, summary) in summaries {
            if summary.is_stale {
                report.stale.push(name);
            }
            report.overdue = report.overdue.or(summary.overdue);
        }

        // A member that cannot save its keyring fails each request, but its status has the keys.
        for (name, status) in self.survey(&mut report).await {
            let unsaved = report.answers.get_mut(&name).filter(|answer| answer.result.is_err());
            if let (Some(answer), Ok(Some(status))) = (unsaved, status) {
                answer.result = Ok(status.keys.iter().filter_map(HeldKey::from_reported).collect());
            }
        }
        report
    }

    pub(super) async fn status_of(&self, peer: &Peer) -> status::Answer {
        if peer.name.as_ref() == Some(&self.local.roster.own) {
            return Ok(Some(status::own(self.local).await));
        }
        status::ask(self.client, peer).await
    }
}

pub(super) fn has_answered(answer: &KeyAnswer) -> bool {
    matches!(answer.result, Ok(_) | Err(KeyFailure::NotSaved(_)))
}
