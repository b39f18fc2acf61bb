//! Judges a key by how many messages the whole cluster has encrypted with it.
//!
//! Each member estimates that number by assuming that all others send as much as it does. A busy
//! member therefore overestimates, but the mean over all members is exact.

use memberlist_protocol::{NodeId, WireFormat};
use memberlist_security::Fingerprint;
use tokio::time::sleep;

use super::manager::KeyManager;
use super::schedule::{CHECK_INTERVAL, SLOW_INTERVAL};
use crate::keys::state::summary::{Summary, Usage};
use crate::keys::state::{MESSAGE_LIMIT, MESSAGES_PER_KEY};
use crate::keys::{KeyReport, report};

/// How many members a node asks before it reports an overused key.
const SAMPLED_MEMBERS: usize = 8;

impl KeyManager<'_> {
    /// Returns whether this node should replace the primary key because of its usage.
    pub(super) async fn is_worn(&self, listed: &KeyReport) -> bool {
        if !self.local.state().may_be_worn() {
            return false;
        }
        let key = self.local.keyring.primary();
        let summaries = self.exchange_histories(&listed.members()).await;
        mean_of(key, summaries.values()).is_some_and(|messages| messages >= MESSAGES_PER_KEY)
    }

    /// Checks that a rotation needs nothing from the operator, who hasn't asked for one.
    pub(super) async fn check_unscheduled_rotation(
        &self,
        listed: &KeyReport,
    ) -> Result<(), String> {
        if !listed.has_common_join_key {
            return Err("the key is worn, but the members share no join key; give them one, or \
                run `keys rotate`"
                .to_owned());
        }

        // Ask first, because a member that fails to save a new key rejects all later requests.
        let members = listed.members();
        let extend = |own: &mut Summary| own.asks_if_read_only = true;
        let mut summaries = self.exchange_extended_histories(&members, &extend).await;
        if let Some(own) = summaries.get_mut(&self.local.roster.own) {
            own.is_read_only = self.local.has_read_only_file().await;
        }

        let live = self.live();
        let may_be_read_only = |name: &NodeId| {
            summaries.get(name).map_or(live.contains_key(name), |summary| summary.is_read_only)
        };
        let read_only: Vec<_> = members.into_iter().filter(may_be_read_only).collect();
        if read_only.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the key is worn, but these members did not confirm that they can write their keyring \
             file: {}; make it writable, or replace the key in the file",
            report::names(&read_only)
        ))
    }

    /// Records for the health report when the primary key passes its limit.
    pub(super) async fn watch_limit(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let own = self.local.state().usage();
            if own.messages < MESSAGE_LIMIT {
                continue;
            }

            let others = self.live().len().saturating_sub(1);
            // If no member responds, we keep the previous result.
            if let Some(messages) = self.sampled_mean(own, others).await {
                self.local.state().overused = (messages >= MESSAGE_LIMIT).then_some(own.key);
            }
            // A lone node has only its own estimate, so it asks again as soon as it has members.
            if others > 0 {
                sleep(SLOW_INTERVAL).await;
            }
        }
    }

    /// Estimates the mean from a few members, because in an idle cluster all reach the limit at
    /// once. Returns `None` if none of them reports on this key.
    async fn sampled_mean(&self, own: Usage, others: usize) -> Option<u64> {
        // Go's format has no histories.
        if others == 0 || self.client.context.format == WireFormat::Hashicorp {
            return Some(own.messages);
        }

        let name = &self.local.roster.own;
        let (before, after): (Vec<_>, Vec<_>) =
            self.live().into_keys().filter(|it| it != name).partition(|it| it < name);
        let sample: Vec<_> = after.into_iter().chain(before).take(SAMPLED_MEMBERS).collect();
        let mut summaries = self.without_waiting().exchange_histories(&sample).await;
        summaries.remove(name);

        let theirs = u128::from(mean_of(own.key, summaries.values())?);
        Some(((u128::from(own.messages) + theirs * others as u128) / (others as u128 + 1)) as u64)
    }
}

/// Returns the mean estimate of the members that encrypt with `key`, if there are any.
fn mean_of<'a>(key: Fingerprint, summaries: impl Iterator<Item = &'a Summary>) -> Option<u64> {
    let usages = summaries.filter_map(|it| it.usage).filter(|it| it.key == key);
    let counts: Vec<_> = usages.map(|usage| u128::from(usage.messages)).collect();
    counts.iter().sum::<u128>().checked_div(counts.len() as u128).map(|mean| mean as u64)
}
