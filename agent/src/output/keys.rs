//! The report of a `keys` command.

use std::collections::BTreeMap;
use std::time::Duration;

use memberlist::security::{Fingerprint, SecretKey};
use memberlist::{HeldKey, KeyReport, NodeId};
use memberlist_serf::KeyCommand;
use serde::Serialize;

use super::plaintext::Plaintext;

/// The result of a command, and the keys that the members have after it.
#[derive(Default, Serialize)]
pub(crate) struct KeysReport {
    pub(super) step: &'static str,
    /// The fingerprint of the key that the step installs, activates or removes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    /// The number of members that received the request, including this node.
    pub(crate) members: usize,
    /// The number of members that completed the step.
    pub(crate) done: usize,
    pub(super) keys: Vec<KeyRow>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) join_keys: Vec<JoinKeyRow>,
    /// The members that did not complete the step, with their errors.
    pub(super) failures: BTreeMap<String, String>,
    /// The members that have failed or left. They receive no request.
    pub(super) absent: Vec<String>,
    /// The members that an exclusion has not reached. The command must be repeated after their
    /// return.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) missed_exclusion: Vec<String>,
    /// The failed members that keep old keys from being removed.
    pub(super) blocking: Vec<String>,
    /// The failed members that a forced removal has locked out.
    pub(super) locked_out: Vec<String>,
    /// The members that cannot store their keys.
    pub(super) unsaved: Vec<String>,
    /// The members that have left recently, and lack the new key after this removal.
    pub(super) left: Vec<String>,
    /// The members whose keyring file has a removed key.
    pub(super) stale: Vec<String>,
    /// Why a scheduled step is overdue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) overdue: Option<String>,
    /// Whether a rotation has finished an earlier one, and so has made no new key.
    pub(super) resumed: bool,
    /// Set if this node still uses plaintext. Other members may too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) plaintext: Option<Plaintext>,
    /// A further remark about the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<&'static str>,
}

#[derive(Serialize)]
pub(super) struct KeyRow {
    pub(super) fingerprint: String,
    pub(super) bits: usize,
    /// The number of members that have the key.
    pub(super) held_by: usize,
    /// The number of members that encrypt with the key.
    pub(super) primary_of: usize,
    /// The rest of the key's grace period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) removed_in_s: Option<u64>,
    /// The given-up members that may have the key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) still_admits: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct JoinKeyRow {
    pub(super) fingerprint: String,
    /// The number of members that have the key.
    pub(super) held_by: usize,
    /// The members that have answered, and lack the key.
    pub(super) missing_at: Vec<String>,
}

impl KeysReport {
    pub(crate) fn new(step: &'static str, key: Option<Fingerprint>, report: &KeyReport) -> Self {
        let held = report.answers.values().flat_map(|answer| answer.result.iter().flatten());
        let bits: BTreeMap<Fingerprint, usize> =
            held.map(|held| (held.fingerprint, held.size.bytes() * 8)).collect();
        let names = |members: &[NodeId]| members.iter().map(ToString::to_string).collect();
        let row = |(fingerprint, uses): (Fingerprint, memberlist::KeyUse)| KeyRow {
            fingerprint: fingerprint.to_string(),
            bits: bits.get(&fingerprint).copied().unwrap_or_default(),
            held_by: uses.holders,
            primary_of: uses.primary_of,
            removed_in_s: report.expiring.get(&fingerprint).map(Duration::as_secs),
            still_admits: names(report.still_admit.get(&fingerprint).map_or(&[], Vec::as_slice)),
        };
        let join_key_row = |(fingerprint, holders): (&Fingerprint, &Vec<NodeId>)| JoinKeyRow {
            fingerprint: fingerprint.to_string(),
            held_by: holders.len(),
            missing_at: answering_except(report, holders),
        };
        // With a join key, an absent member neither delays a removal nor is locked out by it.
        let at_risk = |members: &[NodeId]| {
            if report.has_common_join_key { Vec::new() } else { names(members) }
        };
        let has_removed = step == "remove" || step == "rotate" && report.expiring.is_empty();
        let failures: BTreeMap<String, String> =
            report.failures().map(|(id, why)| (id.to_string(), why.to_string())).collect();
        Self {
            step,
            key: key.map(|key| key.to_string()),
            members: report.answers.len(),
            done: report.answers.len() - failures.len(),
            keys: report.keys().into_iter().map(row).collect(),
            join_keys: report.join_keys.iter().map(join_key_row).collect(),
            failures,
            absent: names(&report.absent),
            missed_exclusion: Vec::new(),
            blocking: if has_removed { Vec::new() } else { at_risk(&report.failed) },
            locked_out: if has_removed { at_risk(&report.failed) } else { Vec::new() },
            unsaved: names(&report.unsaved),
            left: if has_removed { at_risk(&report.left) } else { Vec::new() },
            stale: names(&report.stale),
            overdue: report.overdue.clone(),
            resumed: report.resumed,
            plaintext: None,
            note: None,
        }
    }

    /// Adds the members that have missed the forced activation of a join key.
    pub(crate) fn note_exclusion(&mut self, report: &KeyReport) {
        let missed = report.absent.iter().chain(report.failures().map(|(name, _)| name));
        self.missed_exclusion = missed.map(ToString::to_string).collect();
    }

    /// Reports a step with `--here`.
    pub(crate) fn of_this_node(step: &'static str, key: Fingerprint, held: &[HeldKey]) -> Self {
        let row = |held: &HeldKey| KeyRow {
            fingerprint: held.fingerprint.to_string(),
            bits: held.size.bytes() * 8,
            held_by: 1,
            primary_of: usize::from(held.primary),
            removed_in_s: None,
            still_admits: Vec::new(),
        };
        Self {
            step,
            key: Some(key.to_string()),
            members: 1,
            done: 1,
            keys: held.iter().map(row).collect(),
            note: Some("of this node alone"),
            ..Self::default()
        }
    }

    /// Reports a step in a Serf pool. Members of a pool name whole keys, which are not printed.
    pub(crate) fn of_pool(
        step: &'static str,
        command: &KeyCommand,
        done: &memberlist_serf::KeyReport,
        listed: &memberlist_serf::KeyReport,
    ) -> Self {
        let row = |(key, held_by): (&String, &usize)| {
            let read = SecretKey::from_base64(key).ok()?;
            Some(KeyRow {
                fingerprint: read.fingerprint().to_string(),
                bits: read.size().bytes() * 8,
                held_by: *held_by,
                primary_of: listed.primary_keys.get(key).copied().unwrap_or_default(),
                removed_in_s: None,
                still_admits: Vec::new(),
            })
        };
        Self {
            step,
            key: command.key().map(|key| key.fingerprint().to_string()),
            members: done.members,
            done: done.done,
            keys: listed.keys.iter().filter_map(row).collect(),
            failures: done.failures.clone(),
            note: (!listed.remarks.is_empty())
                .then_some("members with too many keys have listed only the first ones"),
            ..Self::default()
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.done == self.members && self.failures.is_empty() && self.missed_exclusion.is_empty()
    }
}

fn answering_except(report: &KeyReport, excepted: &[NodeId]) -> Vec<String> {
    let answering = report.answers.iter().filter(|(_, answer)| answer.result.is_ok());
    let others = answering.filter(|(name, _)| !excepted.contains(name));
    others.map(|(name, _)| name.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::report::Report;

    #[test]
    fn the_report_of_a_pool_has_fingerprints_instead_of_keys() {
        let key = SecretKey::from_bytes(&[7; 32]).unwrap();
        let mut listed = memberlist_serf::KeyReport::default();
        listed.keys.insert(key.to_base64().to_string(), 1);

        for command in [KeyCommand::List, KeyCommand::Install(key.clone())] {
            let report = Report::Keys(KeysReport::of_pool("step", &command, &listed, &listed));
            for text in [report.render(false), report.render(true)] {
                assert!(text.contains(&key.fingerprint().to_string()), "{text}");
                assert!(!text.contains(&key.to_base64()[..8]), "{text}");
            }
        }
    }
}
