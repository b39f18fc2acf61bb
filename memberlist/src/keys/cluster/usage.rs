//! Judges a key by how many messages the whole cluster has encrypted with it.
//!
//! Each member estimates that number by assuming that all others send as much as it does. A busy
//! member therefore overestimates, but the mean over all members is exact.

use memberlist_protocol::NodeId;
use memberlist_security::Fingerprint;
use tokio::time::sleep;

use super::manager::KeyManager;
use super::schedule::{CHECK_INTERVAL, SLOW_INTERVAL};
use crate::keys::state::summary::Summary;
use crate::keys::state::{MESSAGE_LIMIT, MESSAGES_PER_KEY};
use crate::keys::{KeyReport, report};

impl KeyManager<'_> {
    /// Returns whether this node should replace the primary key because of its usage.
    pub(super) async fn is_worn(&self, listed: &KeyReport) -> bool {
        let may_be_worn = self.local.state().may_be_worn();
        let key = self.local.keyring.primary();
        may_be_worn && self.mean_messages(key, &listed.members()).await >= MESSAGES_PER_KEY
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
        // Counts only grow, so the members need to confirm each key just once.
        let mut confirmed = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let own = self.local.state().usage();
            if own.messages < MESSAGE_LIMIT || confirmed == Some(own.key) {
                continue;
            }

            let members = Vec::from_iter(self.live().into_keys());
            let messages = self.without_waiting().mean_messages(own.key, &members).await;
            let overused = (messages >= MESSAGE_LIMIT).then_some(own.key);
            self.local.state().set_overused(overused);

            // A lone node has only its own estimate, so it asks again as soon as it has members.
            if members.len() > 1 {
                confirmed = overused;
                sleep(SLOW_INTERVAL).await;
            }
        }
    }

    /// Returns the mean estimate of those `members` that encrypt with `key`.
    async fn mean_messages(&self, key: Fingerprint, members: &[NodeId]) -> u64 {
        let summaries = self.exchange_histories(members).await;
        let usages = summaries.values().filter_map(|it| it.usage).filter(|it| it.key == key);
        let counts: Vec<_> = usages.map(|usage| u128::from(usage.messages)).collect();
        let mean = counts.iter().sum::<u128>().checked_div(counts.len() as u128);
        mean.unwrap_or(0) as u64
    }
}
