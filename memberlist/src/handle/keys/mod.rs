//! The methods of [`Keys`], which list, install, activate and remove keys on every live member.

mod ask;
mod joiners;
mod needs;
mod rotate;
pub(super) mod schedule;
mod survey;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use memberlist_protocol::{NodeState, keys};
use memberlist_security::{Fingerprint, KeyInfo, KeyringError, SecretKey};
use memberlist_transport::Transport;

use super::{Inner, Memberlist};
use crate::exchange::shared::Shared;
use crate::keys::local::LocalKeys;
use crate::keys::state::Origin;
use crate::keys::{HeldKey, KeyAnswer, KeyFailure, KeyReport, KeyRequest, KeysError};
use crate::layers::SealingKeys;
use crate::log::macros::warn;
use crate::metrics::sample::KeyringStatus;

/// The maximum number of times that the keys are listed until two lists in a row agree.
const MAX_LISTS: usize = 4;
/// The pause of a rotation if the node does not probe, and so has no probe interval.
const DEFAULT_PAUSE: Duration = Duration::from_secs(1);

/// The keys of a cluster, managed from one member: see [`Memberlist::keys`](crate::Memberlist::keys).
///
/// To replace a key, call [`rotate`](Self::rotate). For single steps, call [`install`](Self::install),
/// [`activate`](Self::activate), and [`remove`](Self::remove) for the old key. All of them can be repeated
/// safely, and called on any member. If two members rotate to different keys at the same time, they may get
/// [`KeysError::Unsettled`].
///
/// A live member that received all requests can always decrypt the messages of the others. This holds for any number of
/// rotations, even if requests are repeated, delayed or abandoned. It may no longer hold after [`forced`](Self::forced)
/// steps or changes by hand.
///
/// A new key is sent encrypted with the current key. If somebody else may know the current key, replace the keyring
/// files by hand instead.
pub struct Keys<'m, T: Transport> {
    /// A rotation on a schedule must not keep its node alive.
    node: Weak<Inner<T>>,
    transport: &'m T,
    shared: &'m Shared,
    local: &'m LocalKeys,
    sealing: &'m SealingKeys,
    /// The time in which messages arrive: the probe interval.
    pause: Duration,
    forced: bool,
    grace: Duration,
    /// Whether a failed request to a suspect is repeated after the suspicion.
    waits_for_suspects: bool,
}

/// # Keys
impl<T: Transport> Memberlist<T> {
    /// Returns the keys of the cluster, or `None` if this node was started without
    /// [`Config::encryption`](crate::Config::encryption).
    ///
    /// ```no_run
    /// # async fn example<T: memberlist::Transport>(node: memberlist::Memberlist<T>) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Some(keys) = node.keys() {
    ///     let (key, report) = keys.rotate().await?;
    ///     println!("{} members now use {key}", report.answers.len());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn keys(&self) -> Option<Keys<'_, T>> {
        let Inner { transport, shared, config, .. } = &*self.inner;
        Keys::new(Arc::downgrade(&self.inner), transport, shared, config.protocol.probe_interval)
    }
}

impl<'m, T: Transport> Keys<'m, T> {
    fn new(
        node: Weak<Inner<T>>,
        transport: &'m T,
        shared: &'m Shared,
        probe_interval: Duration,
    ) -> Option<Self> {
        let (local, sealing) = shared.keys.as_ref().zip(shared.context.layers.sealing.keys())?;
        let pause = if probe_interval.is_zero() { DEFAULT_PAUSE } else { probe_interval };
        Some(Self {
            node,
            transport,
            shared,
            local,
            sealing,
            pause,
            forced: false,
            grace: Duration::ZERO,
            waits_for_suspects: true,
        })
    }

    /// Returns a handle for calls that report a silent member, and do not depend on it.
    fn without_waiting(&self) -> Self {
        Self { node: self.node.clone(), waits_for_suspects: false, ..*self }
    }

    /// Disables the checks of [`activate`](Self::activate) and [`remove`](Self::remove) that keep members
    /// from being cut off.
    ///
    /// A forced rotation still protects live members, but locks out the [failed](KeyReport::failed) ones.
    /// It removes no [join key](crate::Encryption::join_keys), so hosts with that key can still join.
    #[must_use]
    pub fn forced(self) -> Self {
        Self { forced: true, ..self }
    }

    /// Makes [`rotate`](Self::rotate) and [`rotate_to`](Self::rotate_to) keep the old keys for this time. Default: zero.
    ///
    /// A member that has left, and returns within the grace period, gets the new key. The rotation returns after the
    /// activation, and one of the members removes the old keys later. That removal is never forced.
    #[must_use]
    pub fn with_grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Returns the keys of this node, the primary first.
    pub fn local(&self) -> Vec<KeyInfo> {
        self.local.keyring.list()
    }

    /// Returns the age and the use of this node's primary key, and the state of its keyring file.
    pub fn status(&self) -> KeyringStatus {
        self.local.status()
    }

    /// Returns the [join keys](crate::Encryption::join_keys) of this node.
    pub fn join_keys(&self) -> Vec<Fingerprint> {
        self.local.state().join_keys().to_vec()
    }

    /// Replaces the join keys of this node by `first` and `others`.
    ///
    /// A node with a [`join_key_file`](crate::Encryption::join_key_file) follows that file instead.
    /// The manual has [the steps](crate::guide::rotation#replace-the-join-key).
    ///
    /// # Errors
    /// Returns [`KeyringError::Full`] if the keyring has no room. Nothing changes then.
    pub fn set_join_keys(
        &self,
        first: SecretKey,
        others: impl IntoIterator<Item = SecretKey>,
    ) -> Result<(), KeyringError> {
        let keys: Vec<_> = [first].into_iter().chain(others).collect();
        self.local.set_join_keys(&keys)
    }

    /// Returns whether this node encrypts what it sends.
    pub fn encrypts_outgoing(&self) -> bool {
        self.sealing.encrypt_outgoing.load(Ordering::Relaxed)
    }

    /// Changes [`encrypt_outgoing`](crate::Encryption::encrypt_outgoing) on this node.
    pub fn set_encrypt_outgoing(&self, on: bool) {
        self.sealing.encrypt_outgoing.store(on, Ordering::Relaxed);
    }

    /// Returns whether this node rejects messages that are not encrypted.
    pub fn verifies_incoming(&self) -> bool {
        self.sealing.verify_incoming.load(Ordering::Relaxed)
    }

    /// Changes [`verify_incoming`](crate::Encryption::verify_incoming) on this node.
    ///
    /// Over QUIC without certificates, the check stays on, and the node logs a warning.
    pub fn set_verify_incoming(&self, on: bool) {
        if !on && self.transport.needs_cluster_keys() {
            return warn!("`verify_incoming` stays on, because the transport has no certificates");
        }
        self.sealing.verify_incoming.store(on, Ordering::Relaxed);
    }

    /// Adds a key to the keyring of this node only.
    ///
    /// This is for clusters with nodes of Go memberlist, whose keyrings cannot be changed over the network. Complete
    /// each step on every node before the next step. Nodes never send such a key to each other.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] if the keyring is full, and [`KeyFailure::NotSaved`] if its file could not be
    /// written.
    pub async fn install_here(&self, key: SecretKey) -> Result<Vec<HeldKey>, KeyFailure> {
        self.local.apply(&KeyRequest::Install(key), Origin::Operator).await
    }

    /// Makes an installed key the primary key of this node only: see [`install_here`](Self::install_here).
    ///
    /// Install the key on every node first.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] if the key is not installed on this node, and [`KeyFailure::NotSaved`] if the
    /// keyring file could not be written.
    pub async fn activate_here(&self, key: Fingerprint) -> Result<Vec<HeldKey>, KeyFailure> {
        self.local.apply(&KeyRequest::Activate(key.to_bytes(), None), Origin::Operator).await
    }

    /// Removes a key from the keyring of this node only: see [`install_here`](Self::install_here).
    ///
    /// Activate another key on every node first. Unlike [`remove`](Self::remove), this leaves no record of the removal.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] for the primary key or a join key, and [`KeyFailure::NotSaved`] if the keyring file
    /// could not be written.
    pub async fn remove_here(&self, key: Fingerprint) -> Result<Vec<HeldKey>, KeyFailure> {
        self.reject_join_key(key).map_err(|error| KeyFailure::Refused(error.to_string()))?;
        self.local.apply(&KeyRequest::Remove(key.to_bytes(), None), Origin::Operator).await
    }

    /// Returns the keys of every live member. A member that cannot save a change counts as a failure.
    async fn list_saved(&self) -> KeyReport {
        self.ask_all(&KeyRequest::List).await
    }

    /// Adds a key to the keyring of every live member. The members can then decrypt messages that use the key.
    ///
    /// A [join key](crate::Encryption::join_keys) is never sent, so the call then only lists the keys.
    pub async fn install(&self, key: SecretKey) -> KeyReport {
        if self.reject_join_key(key.fingerprint()).is_err() {
            return self.list().await;
        }
        self.surveyed(self.ask_all(&KeyRequest::Install(key)).await).await
    }

    /// Makes an installed key the primary key of every live member. The members then encrypt with the key.
    ///
    /// The [`forced`](Self::forced) activation of a join key also removes all keys that are no join
    /// keys. It [excludes the hosts](crate::guide::rotation#exclude-a-host) that lack this one. A member in
    /// [`KeyReport::absent`] or [`KeyReport::failures`] can bring them back, so repeat the call after its return.
    ///
    /// # Errors
    /// In these cases nothing changes:
    ///
    /// - [`KeysError::WouldCutOff`] if a live member does not have the key, has [retired](HeldKey::retired) it, or does
    ///   not answer. A [`forced`](Self::forced) activation skips this check.
    /// - [`KeysError::Unsettled`] if the key is installed or removed at the same time, or a member restarts. A forced
    ///   activation skips this check.
    /// - [`KeysError::JoinKey`] for a join key, unless the activation is forced.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn activate(&self, key: Fingerprint) -> Result<KeyReport, KeysError> {
        self.check_present()?;
        if self.forced {
            return Ok(self.without_waiting().force_activation(key).await);
        }
        self.reject_join_key(key)?;
        let report = self.agreed("activate", &key, |answer| answer.may_activate(&key)).await?;
        self.ask_listed(keys::activate(&key.to_bytes(), &report.table())).await
    }

    async fn force_activation(&self, key: Fingerprint) -> KeyReport {
        let mut report = self.ask_all(&KeyRequest::Activate(key.to_bytes(), None)).await;
        if self.local.state().is_join_key(&key) {
            // A member may have joined or returned during the last round.
            let mut unasked = self.live();
            unasked.retain(|name, _| !report.answers.contains_key(name));
            report.absent.extend(unasked.into_keys());

            // Each absent member matters for an exclusion, and a new node lacks some of them.
            let failed = self.surveyed(report.clone()).await.failed;
            report.absent.extend(failed);
            report.absent.sort();
            report.absent.dedup();
        }
        report
    }

    /// Removes a key from the keyring of every live member.
    ///
    /// The key is retired everywhere first, so that no member can activate it in the meantime. Messages that
    /// use the key are dropped after the removal. So wait a moment between the activation of the new key and
    /// this call. Open streams continue.
    ///
    /// The members record the removal. A member that returns with the key drops it, and only a new
    /// [`install`](Self::install) brings it back.
    ///
    /// A [`forced`](Self::forced) removal takes place at once. A member never removes its primary key.
    ///
    /// # Errors
    /// In these cases no key is removed:
    ///
    /// - [`KeysError::WouldCutOff`] if a live member still encrypts with the key, or does not answer. A forced removal
    ///   skips this check.
    /// - [`KeysError::WouldLockOut`] if a failed member may still need the key. A forced removal skips this check.
    /// - [`KeysError::Unsettled`] if the key is installed at the same time. A forced removal skips this check.
    /// - [`KeysError::JoinKey`] for a join key.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn remove(&self, key: Fingerprint) -> Result<KeyReport, KeysError> {
        self.check_present()?;
        self.reject_join_key(key)?;
        if self.forced {
            let keys = self.without_waiting();
            let report = keys.ask_all(&KeyRequest::Remove(key.to_bytes(), None)).await;
            return Ok(keys.surveyed(report).await);
        }

        // These checks come before the first change, so a rejected call leaves the key usable.
        let report = self.list_saved().await;
        let report = report.check("remove", key, |answer| answer.primary() != Some(key))?;
        // If no live member has the key, its removal takes nothing from an absent host.
        let is_held = report.keys().contains_key(&key);
        if is_held {
            // Only the error matters here. A new member is in the next list.
            self.may_remove(key, &report).await?;
        }

        // No member can activate a retired key between the next list and the removal.
        let retired = |answer: &KeyAnswer| !answer.may_activate(&key);
        self.ask_all(&KeyRequest::Retire(key.to_bytes())).await.check("remove", key, retired)?;
        let report = self.agreed("remove", &key, retired).await?;

        // A member may have failed or joined during the retirement.
        if is_held && !self.may_remove(key, &report).await? {
            return Err(KeysError::Unsettled);
        }

        // The list has no revision for a member that has joined or restarted since.
        let requests =
            self.unless_restarted(keys::remove(&key.to_bytes(), &report.table()), &report);
        let removed = self.ask_each(requests, &KeyRequest::Remove(key.to_bytes(), None)).await;
        Ok(self.surveyed(removed).await)
    }

    /// Lists the keys until two lists in a row agree about this key. The agreement proves that the first list was true
    /// for all members at one moment.
    async fn agreed(
        &self,
        step: &'static str,
        key: &Fingerprint,
        fits: impl Fn(&KeyAnswer) -> bool,
    ) -> Result<KeyReport, KeysError> {
        let mut seen = BTreeMap::new();
        for _ in 0..MAX_LISTS {
            let report = self.list_saved().await.check(step, *key, &fits)?;
            let revisions = report.revisions(key);
            // Only the members of both lists count, since a large cluster always has joiners.
            let is_unchanged = |(name, now)| seen.get(name).is_none_or(|before| before == now);
            if !seen.is_empty() && revisions.iter().all(is_unchanged) {
                return Ok(report);
            }
            seen = revisions;
        }
        Err(KeysError::Unsettled)
    }

    fn reject_join_key(&self, key: Fingerprint) -> Result<(), KeysError> {
        if self.local.state().is_join_key(&key) {
            return Err(KeysError::JoinKey(key));
        }
        Ok(())
    }

    /// Fails if this node has left the cluster. Such a node receives no updates, so its list of members is outdated.
    fn check_present(&self) -> Result<(), KeysError> {
        let own = self.shared.hub.member(self.shared.context.own.as_str());
        if own.is_some_and(|own| own.state == NodeState::Left) {
            return Err(KeysError::Left);
        }
        Ok(())
    }
}
