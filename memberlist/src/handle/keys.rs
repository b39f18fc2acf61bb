//! The methods of [`Keys`], which list, install, activate and remove keys on every live member.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use memberlist_security::{Fingerprint, KeyInfo, KeyringError, SecretKey};
use memberlist_transport::Transport;

use super::{Inner, Memberlist};
use crate::keys::cluster::KeyManager;
use crate::keys::state::Origin;
use crate::keys::{HeldKey, KeyFailure, KeyReport, KeyRequest, KeysError};
use crate::log::macros::warn;
use crate::metrics::sample::KeyringStatus;

/// The keys of a cluster, managed from one member: see
/// [`Memberlist::keys`](crate::Memberlist::keys).
///
/// To replace a key, call [`rotate`](Self::rotate). For single steps, call
/// [`install`](Self::install), [`activate`](Self::activate), and [`remove`](Self::remove) for the
/// old key. All of them can be repeated safely, and called on any member. If two members rotate to
/// different keys at the same time, they may get [`KeysError::Unsettled`].
///
/// A live member that received all requests can always decrypt the messages of the others. This
/// holds for any number of rotations, even if requests are repeated, delayed or abandoned. It may
/// no longer hold after [`forced`](Self::forced) steps or changes by hand.
///
/// A new key is sent encrypted with the current key. If somebody else may know the current key,
/// take the steps for [a stolen key](crate::guide::stolen_key) instead.
pub struct Keys<'m, T: Transport> {
    manager: KeyManager<'m>,
    transport: PhantomData<&'m T>,
}

impl<T: Transport> fmt::Debug for Keys<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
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
        let Inner { transport, shared, .. } = &*self.inner;
        let manager = shared.keys.manager(&**transport, Arc::<Inner>::downgrade(&self.inner))?;
        Some(Keys { manager, transport: PhantomData })
    }
}

impl<T: Transport> Keys<'_, T> {
    /// Disables the checks of [`activate`](Self::activate) and [`remove`](Self::remove) that keep
    /// members from being cut off.
    ///
    /// A forced rotation still protects live members, but locks out the [failed](KeyReport::failed)
    /// ones. It removes no [join key](crate::Encryption::join_keys), so hosts with that key can
    /// still join.
    #[must_use]
    pub fn forced(mut self) -> Self {
        self.manager.forced = true;
        self
    }

    /// Makes [`rotate`](Self::rotate) and [`rotate_to`](Self::rotate_to) keep the old keys for this
    /// time. Default: zero.
    ///
    /// A member that has left, and returns within the grace period, gets the new key. The rotation
    /// returns after the activation, and one of the members removes the old keys later. That
    /// removal is never forced.
    #[must_use]
    pub fn with_grace(mut self, grace: Duration) -> Self {
        self.manager.grace = grace;
        self
    }

    /// Returns the keys of this node, the primary first.
    pub fn local(&self) -> Vec<KeyInfo> {
        self.manager.local.keyring.list()
    }

    /// Returns the age and the use of this node's primary key, and the state of its keyring file.
    pub fn status(&self) -> KeyringStatus {
        self.manager.local.status()
    }

    /// Returns the [join keys](crate::Encryption::join_keys) of this node.
    pub fn join_keys(&self) -> Vec<Fingerprint> {
        self.manager.join_keys()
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
        self.manager.local.set_join_keys(&keys)
    }

    /// Returns whether this node encrypts what it sends.
    pub fn encrypts_outgoing(&self) -> bool {
        self.manager.sealing.encrypt_outgoing.load(Ordering::Relaxed)
    }

    /// Changes [`encrypt_outgoing`](crate::Encryption::encrypt_outgoing) on this node.
    pub fn set_encrypt_outgoing(&self, on: bool) {
        self.manager.sealing.encrypt_outgoing.store(on, Ordering::Relaxed);
    }

    /// Returns whether this node rejects messages that are not encrypted.
    pub fn verifies_incoming(&self) -> bool {
        self.manager.sealing.verify_incoming.load(Ordering::Relaxed)
    }

    /// Changes [`verify_incoming`](crate::Encryption::verify_incoming) on this node.
    ///
    /// Over QUIC without certificates, the check stays on, and the node logs a warning.
    pub fn set_verify_incoming(&self, on: bool) {
        if !on && self.manager.client.transport.needs_cluster_keys() {
            return warn!("`verify_incoming` stays on, because the transport has no certificates");
        }
        self.manager.sealing.verify_incoming.store(on, Ordering::Relaxed);
    }

    /// Adds a key to the keyring of this node only.
    ///
    /// This is for clusters with nodes of Go memberlist, whose keyrings cannot be changed over the
    /// network. Complete each step on every node before the next step. Nodes never send such a key
    /// to each other.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] if the keyring is full, and [`KeyFailure::NotSaved`] if its
    /// file could not be written.
    pub async fn install_here(&self, key: SecretKey) -> Result<Vec<HeldKey>, KeyFailure> {
        self.manager.local.apply(&KeyRequest::Install(key), Origin::Operator).await
    }

    /// Makes an installed key the primary key of this node only: see
    /// [`install_here`](Self::install_here).
    ///
    /// Install the key on every node first.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] if the key is not installed on this node, and
    /// [`KeyFailure::NotSaved`] if the keyring file could not be written.
    pub async fn activate_here(&self, key: Fingerprint) -> Result<Vec<HeldKey>, KeyFailure> {
        self.manager
            .local
            .apply(&KeyRequest::Activate(key.to_bytes(), None), Origin::Operator)
            .await
    }

    /// Removes a key from the keyring of this node only: see [`install_here`](Self::install_here).
    ///
    /// Activate another key on every node first. Unlike [`remove`](Self::remove), this leaves no
    /// record of the removal.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] for the primary key or a join key, and
    /// [`KeyFailure::NotSaved`] if the keyring file could not be written.
    pub async fn remove_here(&self, key: Fingerprint) -> Result<Vec<HeldKey>, KeyFailure> {
        self.manager
            .reject_join_key(key)
            .map_err(|error| KeyFailure::Refused(error.to_string()))?;
        self.manager.local.apply(&KeyRequest::Remove(key.to_bytes(), None), Origin::Operator).await
    }

    /// Returns the keys of every live member, also of those that [cannot save](KeyReport::unsaved)
    /// them.
    pub async fn list(&self) -> KeyReport {
        self.manager.list().await
    }

    /// Replaces all keys by a new one of the same size as the primary key.
    ///
    /// Returns the fingerprint of the new key and the last answer of each member. After this call,
    /// every live member uses the new key. The old keys are removed, except during a
    /// [grace period](Self::with_grace). A member that joins during the rotation can keep them for
    /// longer.
    ///
    /// A member without a [`keyring_file`](crate::Encryption::keyring_file) has the new key in
    /// memory only. If it is restarted with its old key, the others reject it. The log and
    /// [`KeyReport::unsaved`] name such members.
    ///
    /// Each step retries an unresponsive member for five probe intervals. If the member is suspect
    /// by then, the step also waits for that suspicion to end.
    ///
    /// If an earlier rotation is unfinished, this call finishes it instead, and sets
    /// [`KeyReport::resumed`]. It never ends with a key that a [given-up](Self::give_up) member may
    /// have.
    ///
    /// # Errors
    /// The same as for [`rotate_to`](Self::rotate_to). Call this method again to continue with the
    /// same key. If failed members have blocked the rotation, a call on any member continues it.
    /// After [`KeysError::Cancelled`], the next call makes another key.
    pub async fn rotate(&self) -> Result<(Fingerprint, KeyReport), KeysError> {
        self.manager.rotate().await
    }

    /// Replaces all keys by the given one.
    ///
    /// The rotation has these steps:
    ///
    /// 1. Install the key on every live member.
    /// 2. Activate the key when all members have it.
    /// 3. Retire the other keys when all members encrypt with the new one.
    /// 4. Wait for one [`probe_interval`](memberlist_protocol::Config::probe_interval), or 1 s if
    ///    that is zero. Messages that use the old keys arrive in this time.
    /// 5. Remove the other keys.
    ///
    /// With a [grace period](Self::with_grace), the call returns after step 2.
    ///
    /// Members may join and leave during the rotation. One that joins during step 5 drops the old
    /// keys a few seconds later. A rotation that is stopped cuts off no member. To continue it,
    /// call this method with the same key. If another rotation has retired keys, this one waits for
    /// it first, for two probe intervals.
    ///
    /// # Errors
    /// - [`KeysError::Incomplete`] if a live member did not carry out a step. The report names the
    ///   member and the reason. No step is taken that would cut the member off.
    /// - [`KeysError::WouldLockOut`] if a failed member may lack the new key. The live members then
    ///   encrypt with the new key, and keep the old ones. A [`forced`](Self::forced) rotation
    ///   removes them.
    /// - [`KeysError::Unsettled`] if another rotation reverts steps of this one, or installs
    ///   another key. This is returned after at most one more interval.
    /// - [`KeysError::Cancelled`] if a host is excluded meanwhile. That host may have `key`, so a
    ///   retry fails too.
    /// - [`KeysError::StaleKeyring`] if the cluster has removed this node's primary key, and `key`
    ///   is another one.
    /// - [`KeysError::JoinKey`] if `key` is a join key.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn rotate_to(&self, key: SecretKey) -> Result<KeyReport, KeysError> {
        self.manager.rotate_to(key).await
    }

    /// Adds a key to the keyring of every live member. The members can then decrypt messages that
    /// use the key.
    ///
    /// A [join key](crate::Encryption::join_keys) is never sent, so the call then only lists the
    /// keys.
    pub async fn install(&self, key: SecretKey) -> KeyReport {
        self.manager.install(key).await
    }

    /// Makes an installed key the primary key of every live member. The members then encrypt with
    /// the key.
    ///
    /// The [`forced`](Self::forced) activation of a join key also removes all keys that are no join
    /// keys. It [excludes the hosts](crate::guide::stolen_key#with-a-join-key) that lack this one.
    /// A member in [`KeyReport::absent`] or [`KeyReport::failures`] can bring them back, so repeat
    /// the call after its return.
    ///
    /// # Errors
    /// In these cases nothing changes:
    ///
    /// - [`KeysError::WouldCutOff`] if a live member does not have the key, has
    ///   [retired](HeldKey::retired) it, or does not answer. A [`forced`](Self::forced) activation
    ///   skips this check.
    /// - [`KeysError::Unsettled`] if the key is installed or removed at the same time, or a member
    ///   restarts. A forced activation skips this check.
    /// - [`KeysError::JoinKey`] for a join key, unless the activation is forced.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn activate(&self, key: Fingerprint) -> Result<KeyReport, KeysError> {
        self.manager.activate(key).await
    }

    /// Removes a key from the keyring of every live member.
    ///
    /// The key is retired everywhere first, so that no member can activate it in the meantime.
    /// Messages that use the key are dropped after the removal. So wait a moment between the
    /// activation of the new key and this call. Open streams continue.
    ///
    /// The members record the removal. A member that returns with the key drops it, and only a new
    /// [`install`](Self::install) brings it back.
    ///
    /// A [`forced`](Self::forced) removal takes place at once. A member never removes its primary
    /// key.
    ///
    /// # Errors
    /// In these cases no key is removed:
    ///
    /// - [`KeysError::WouldCutOff`] if a live member still encrypts with the key, or does not
    ///   answer. A forced removal skips this check.
    /// - [`KeysError::WouldLockOut`] if a failed member may still need the key. A forced removal
    ///   skips this check.
    /// - [`KeysError::Unsettled`] if the key is installed at the same time. A forced removal skips
    ///   this check.
    /// - [`KeysError::JoinKey`] for a join key.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn remove(&self, key: Fingerprint) -> Result<KeyReport, KeysError> {
        self.manager.remove(key).await
    }

    /// Lets key changes on all members ignore these absent hosts, and returns the keys of every
    /// live member.
    ///
    /// Name a failed member, or an unreachable seed as the error of a rotation names it.
    ///
    /// The next rotation makes a key that these hosts never had. They are locked out once the older
    /// keys are removed, which [`KeyReport::still_admit`] lists. Other absent hosts still keep
    /// their keys from being removed. A member that returns before the removal counts again.
    ///
    /// A host with a [join key](crate::Encryption::join_keys) is never locked out in this way.
    ///
    /// # Errors
    /// - [`KeysError::NotFailed`] if a name is not that of a [failed](KeyReport::failed) member or
    ///   an unreachable seed. Nothing changes then.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn give_up(&self, names: &[impl AsRef<str>]) -> Result<KeyReport, KeysError> {
        let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
        self.manager.give_up(&names).await
    }
}
