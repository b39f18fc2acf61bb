//! The content of an [offer](crate::keys::exchange::offer), and the rules for its keys.
//! `docs/WIRE.md` has the format.

use memberlist_protocol::NodeId;
use memberlist_protocol::sorted::sort_by_key;
use memberlist_security::{Fingerprint, KeyInfo, MAX_KEYS, SecretKey};

use super::summary::Summary;
use super::{KeyState, Origin};
use crate::keys::{KeyFailure, KeyRequest};

/// Keys for a peer, with the history of their sender.
#[derive(PartialEq, Debug)]
pub(crate) struct Offer {
    pub(crate) from: NodeId,
    /// The oldest key comes first.
    pub(crate) keys: Vec<SecretKey>,
    pub(crate) summary: Summary,
}

impl Offer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        write_field(&mut body, self.from.as_bytes());
        body.push(self.keys.len() as u8);
        for key in &self.keys {
            write_field(&mut body, key.expose_bytes());
        }
        body.extend_from_slice(self.summary.to_string().as_bytes());
        body
    }

    pub(crate) fn decode(mut body: &[u8]) -> Option<Self> {
        let from = std::str::from_utf8(read_field(&mut body)?).ok()?.parse().ok()?;
        let (&count, mut rest) = body.split_first()?;
        if usize::from(count) > MAX_KEYS {
            return None;
        }

        let mut keys = Vec::new();
        for _ in 0..count {
            keys.push(SecretKey::from_bytes(read_field(&mut rest)?).ok()?);
        }
        let summary = Summary::parse(std::str::from_utf8(rest).ok()?);
        Some(Self { from, keys, summary })
    }
}

/// Writes a name or a key after its length. Neither has more than 255 bytes.
fn write_field(body: &mut Vec<u8>, field: &[u8]) {
    body.push(field.len() as u8);
    body.extend_from_slice(field);
}

fn read_field<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (&len, rest) = body.split_first()?;
    let (field, rest) = rest.split_at_checked(len.into())?;
    *body = rest;
    Some(field)
}

impl KeyState {
    /// Returns whether keys may travel under this key.
    pub(crate) fn is_trusted(&self, key: Fingerprint) -> bool {
        self.keyring.contains(&key) && !self.is_removed(&key)
    }

    /// Returns the keys for a peer that has used the key `under`, the oldest first.
    ///
    /// A peer that `joins` also gets the other key of a running rotation, whose requests do not
    /// reach the peer yet.
    pub(crate) fn keys_to_offer(&self, under: Fingerprint, joins: bool) -> Vec<SecretKey> {
        let gets_primary = self.newer_primary(under).is_some();
        // A peer that may not have the primary key gets no other key either.
        let may_have_primary = gets_primary || under == self.keyring.primary();
        if !may_have_primary || !self.is_trusted(under) {
            return Vec::new();
        }

        let current = self.current_keys();
        let is_in_rotation = |held: &KeyInfo| {
            let is_newer = self.successors.succeeds(&held.fingerprint, &under);
            is_newer && !held.retired && current.contains(&held.fingerprint)
        };
        let mut offered = self.keyring.list();
        offered
            .retain(|held| if held.primary { gets_primary } else { joins && is_in_rotation(held) });

        // A newer key has more predecessors. Revisions would lose this order in a restart.
        sort_by_key(&mut offered, |held| {
            self.successors.older_than(&held.fingerprint).map(|it| it.len())
        });
        offered.iter().filter_map(|held| self.secret(held.fingerprint)).collect()
    }

    /// Returns the keys that this node accepts from an offer that has arrived under the key
    /// `under`.
    pub(crate) fn acceptable_keys(&self, offer: &Offer, under: Fingerprint) -> Vec<SecretKey> {
        if !self.is_trusted(under) {
            return Vec::new();
        }

        let held = self.keyring.list();
        let is_acceptable = |key: Fingerprint| {
            // An installation would undo a retirement or a removal that the sender has missed.
            let is_retired = held.iter().any(|it| it.fingerprint == key && it.retired);
            !is_retired && !self.is_removed(&key) && !self.is_join_key(&key)
        };
        offer.keys.iter().filter(|key| is_acceptable(key.fingerprint())).cloned().collect()
    }

    /// Returns whether this node encrypts with the sender's primary key, or would switch to it
    /// after a mismatch.
    pub(crate) fn catches_up(&self, offer: &Offer) -> bool {
        let Some(usage) = offer.summary.usage else { return false };
        usage.key == self.keyring.primary() || self.succeeds_primary(usage.key)
    }

    /// Installs the keys of an offer whose history is merged already.
    ///
    /// A node that `joins`, or that encrypts with a join key, also activates the sender's primary
    /// key. The members can decrypt the messages of such a node, so no mismatch would make it
    /// switch.
    pub(crate) fn take_offer(
        &mut self,
        offer: &Offer,
        under: Fingerprint,
        joins: bool,
    ) -> Result<(), KeyFailure> {
        let primary = self.keyring.primary();
        // The offer of another seed may have replaced the key of this stream already.
        let follows_sender = (joins && primary == under) || self.is_join_key(&primary);
        let senders_primary = offer.summary.usage.map(|usage| usage.key);

        for secret in self.acceptable_keys(offer, under) {
            let key = secret.fingerprint();
            self.apply(&KeyRequest::Install(secret), Origin::Network)?;

            // A request to activate the key would also cancel its grace period.
            if follows_sender && senders_primary == Some(key) {
                self.keyring
                    .activate(&key)
                    .map_err(|error| KeyFailure::Refused(error.to_string()))?;
            }
        }
        Ok(())
    }
}
