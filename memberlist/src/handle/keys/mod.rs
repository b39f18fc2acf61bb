//! The methods of [`Keys`], which list, install, activate and remove keys on every live member.

mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use memberlist_protocol::keys::{self, Rotation, Step};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::{ExchangeError, Member, NodeId, NodeState, Peer, Shown};
use memberlist_security::{Fingerprint, KeyInfo, SecretKey};
use memberlist_transport::{Transport, lock};

use super::{Inner, Memberlist};
use crate::keys::local::{LocalKeys, Rotating};
use crate::keys::serve::{self, apply, install_by_hand};
use crate::keys::{
    CONCURRENCY, HeldKey, KeyAnswer, KeyFailure, KeyReport, KeyRequest, KeysError, report,
};
use crate::layers::SealingKeys;
use crate::log::macros::warn;
use crate::metrics::sample::KeyringStatus;

/// The requests of one step, by member.
type Requests = keys::Requests<SecretKey>;

/// The maximum number of rounds for one request. Later rounds are for members that joined in the meantime.
const ROUNDS: usize = 3;
/// The limit of steps in one rotation.
///
/// Each step brings the rotation closer to its end, or reports the member that blocks it. A full keyring needs three
/// steps for each key: retire the key, list it as retired, and remove it.
const ROTATION_STEPS: usize = 32 + 3 * memberlist_security::MAX_KEYS;
/// The maximum number of times that the keys are listed until two lists in a row agree.
const MAX_LISTS: usize = 4;
/// The delay before a removal if the node does not probe, and so has no probe interval.
const DEFAULT_STEP_DELAY: Duration = Duration::from_secs(1);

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
    inner: &'m Inner<T>,
    local: &'m LocalKeys,
    sealing: &'m SealingKeys,
    forced: bool,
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
        let Inner { shared, .. } = &*self.inner;
        let (local, sealing) = shared.keys.as_ref().zip(shared.context.layers.sealing.keys())?;
        Some(Keys { inner: &self.inner, local, sealing, forced: false })
    }
}

impl<T: Transport> Keys<'_, T> {
    /// Disables the checks of [`activate`](Self::activate) and [`remove`](Self::remove) that keep members
    /// from being cut off.
    ///
    /// A forced rotation still protects live members, but locks out the [failed](KeyReport::failed) ones.
    #[must_use]
    pub fn forced(self) -> Self {
        Self { forced: true, ..self }
    }

    /// Returns the keys of this node, the primary first.
    pub fn local(&self) -> Vec<KeyInfo> {
        self.local.keyring.list()
    }

    /// Returns the age of this node's primary key, and the state of its keyring file.
    pub fn status(&self) -> KeyringStatus {
        self.local.status()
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
    pub fn set_verify_incoming(&self, on: bool) {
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
        install_by_hand(self.local, key).await
    }

    /// Makes an installed key the primary key of this node only: see [`install_here`](Self::install_here).
    ///
    /// Install the key on every node first.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] if the key is not installed on this node, and [`KeyFailure::NotSaved`] if the
    /// keyring file could not be written.
    pub async fn activate_here(&self, key: Fingerprint) -> Result<Vec<HeldKey>, KeyFailure> {
        apply(self.local, &KeyRequest::Activate(key.to_bytes(), None)).await
    }

    /// Removes a key from the keyring of this node only: see [`install_here`](Self::install_here).
    ///
    /// Activate another key on every node first.
    ///
    /// # Errors
    /// Returns [`KeyFailure::Refused`] if the key is the primary key, and [`KeyFailure::NotSaved`] if the keyring file
    /// could not be written.
    pub async fn remove_here(&self, key: Fingerprint) -> Result<Vec<HeldKey>, KeyFailure> {
        apply(self.local, &KeyRequest::Remove(key.to_bytes(), None)).await
    }

    /// Returns the keys of every live member. A member that cannot save a change counts as a failure.
    async fn list_saved(&self) -> KeyReport {
        self.ask_all(&KeyRequest::List).await
    }

    /// Adds a key to the keyring of every live member. The members can then decrypt messages that use the key.
    pub async fn install(&self, key: SecretKey) -> KeyReport {
        self.surveyed(self.ask_all(&KeyRequest::Install(key)).await).await
    }

    /// Makes an installed key the primary key of every live member. The members then encrypt with the key.
    ///
    /// # Errors
    /// In these cases nothing changes:
    ///
    /// - [`KeysError::WouldCutOff`] if a live member does not have the key, has [retired](HeldKey::retired) it, or does
    ///   not answer. A [`forced`](Self::forced) activation skips this check.
    /// - [`KeysError::Unsettled`] if the key is installed or removed at the same time. A forced activation skips this
    ///   check.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn activate(&self, key: Fingerprint) -> Result<KeyReport, KeysError> {
        self.check_present()?;
        if self.forced {
            return Ok(self.ask_all(&KeyRequest::Activate(key.to_bytes(), None)).await);
        }
        let report = self.agreed("activate", &key, |answer| answer.may_activate(&key)).await?;
        Ok(self.ask(keys::activate(&key.to_bytes(), &report.table())).await)
    }

    /// Removes a key from the keyring of every live member.
    ///
    /// The key is retired everywhere first, so that no member can activate it in the meantime. Messages that
    /// use the key are dropped after the removal. So wait a moment between the activation of the new key and
    /// this call. Open streams continue.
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
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn remove(&self, key: Fingerprint) -> Result<KeyReport, KeysError> {
        self.check_present()?;
        if self.forced {
            return Ok(self
                .surveyed(self.ask_all(&KeyRequest::Remove(key.to_bytes(), None)).await)
                .await);
        }
        let report = self.list_saved().await;
        let report = report.check("remove", key, |answer| answer.primary() != Some(key))?;
        let is_held = report.keys().contains_key(&key);
        if is_held {
            self.may_remove(key, &report).await?;
        }
        let retired = |answer: &KeyAnswer| !answer.may_activate(&key);
        self.ask_all(&KeyRequest::Retire(key.to_bytes())).await.check("remove", key, retired)?;
        let report = self.agreed("remove", &key, retired).await?;
        if is_held && !self.may_remove(key, &report).await? {
            return Err(KeysError::Unsettled);
        }
        Ok(self.surveyed(self.ask(keys::remove(&key.to_bytes(), &report.table())).await).await)
    }

    /// Lists the keys until two lists in a row agree about this key. The agreement proves that the first list was true
    /// for all members at one moment.
    async fn agreed(
        &self,
        step: &'static str,
        key: &Fingerprint,
        fits: impl Fn(&KeyAnswer) -> bool,
    ) -> Result<KeyReport, KeysError> {
        let mut seen = None;
        for _ in 0..MAX_LISTS {
            let report = self.list_saved().await.check(step, *key, &fits)?;
            let revisions = report.revisions(key);
            if seen.as_ref() == Some(&revisions) {
                return Ok(report);
            }
            seen = Some(revisions);
        }
        Err(KeysError::Unsettled)
    }

    /// Replaces all keys by a new one of the same size as the primary key.
    ///
    /// Returns the fingerprint of the new key and the last answer of each member. After this call, every live
    /// member has the new key only.
    ///
    /// A member without a [`keyring_file`](crate::Encryption::keyring_file) has the new key in memory only.
    /// If it is restarted with its old key, the others reject it. The log and [`KeyReport::unsaved`] name such members.
    ///
    /// # Errors
    /// The same as for [`rotate_to`](Self::rotate_to). Call this method again to continue with the same key.
    pub async fn rotate(&self) -> Result<(Fingerprint, KeyReport), KeysError> {
        let key = self.rotating()?;
        let name = key.fingerprint();
        let report = self.rotate_to(key).await?;
        lock(&self.local.rotating).take_if(|rotating| rotating.key.fingerprint() == name);
        Ok((name, report))
    }

    /// Returns the key of an unfinished rotation, or a new one. Two calls at the same time share one key.
    ///
    /// An unfinished rotation is not continued if the keys of the cluster were replaced in the meantime, or if the new
    /// key is being removed.
    fn rotating(&self) -> Result<SecretKey, KeysError> {
        let held = self.local();
        let primary = self.local.keyring.primary();
        let mut rotating = lock(&self.local.rotating);
        let wanted = |rotating: &&Rotating| {
            let name = rotating.key.fingerprint();
            let retired = held.iter().any(|held| held.fingerprint == name && held.retired);
            !retired && [rotating.primary, name].contains(&primary)
        };
        if let Some(rotating) = rotating.as_ref().filter(wanted) {
            return Ok(rotating.key.clone());
        }
        let size = held.first().map_or(memberlist_security::KeySize::Bits256, |k| k.size);
        let key = SecretKey::generate(size)?;
        *rotating = Some(Rotating { key: key.clone(), primary });
        Ok(key)
    }

    /// Replaces all keys by the given one.
    ///
    /// The rotation has these steps:
    ///
    /// 1. Install the key on every live member.
    /// 2. Activate the key when all members have it.
    /// 3. Retire the other keys when all members encrypt with the new one.
    /// 4. Wait for one [`probe_interval`](memberlist_protocol::Config::probe_interval), or 1 s if that is
    ///    zero. Messages that use the old keys arrive in this time.
    /// 5. Remove the other keys.
    ///
    /// Members that join during the rotation receive the key as well. A rotation that is stopped cuts off no
    /// member. To continue it, call this method with the same key. If another rotation has retired keys, this
    /// one waits for it first, for two probe intervals.
    ///
    /// # Errors
    /// - [`KeysError::Incomplete`] if a live member did not carry out a step. The report names the member and
    ///   the reason. No step is taken that would cut the member off.
    /// - [`KeysError::WouldLockOut`] if a failed member may lack the new key. The live members then encrypt with the
    ///   new key, and keep the old ones. A [`forced`](Self::forced) rotation removes them.
    /// - [`KeysError::Unsettled`] if another rotation reverts steps of this one, or installs another key.
    ///   This is returned after at most one more interval.
    /// - [`KeysError::Left`] if this node has left the cluster.
    pub async fn rotate_to(&self, key: SecretKey) -> Result<KeyReport, KeysError> {
        let probe_interval = self.inner.config.protocol.probe_interval;
        let delay = if probe_interval.is_zero() { DEFAULT_STEP_DELAY } else { probe_interval };
        let name = key.fingerprint();
        let ended = self.rotate_with(Rotation::new(key, name.to_bytes()), delay).await;
        if ended == Err(KeysError::Unsettled) {
            // If both callers repeat their rotations at once, these must not block each other again. So each caller
            // waits for a different part of the delay, which depends on its key.
            let [high, low, ..] = name.to_bytes();
            let share = u32::from(u16::from_be_bytes([high, low]));
            tokio::time::sleep(delay / (1 << 16) * share).await;
        }
        ended
    }

    async fn rotate_with(
        &self,
        mut rotation: Rotation<SecretKey>,
        delay: Duration,
    ) -> Result<KeyReport, KeysError> {
        for _ in 0..ROTATION_STEPS {
            self.check_present()?;
            let report = self.list_saved().await.complete("list")?;
            match rotation.next(&report.table()).map_err(|_| KeysError::Unsettled)? {
                Step::Done => return Ok(warn_of_lockouts(self.surveyed(report).await)),
                Step::Look => {}
                Step::Pause(times) => tokio::time::sleep(delay.saturating_mul(times)).await,
                Step::Ask(requests) => {
                    if let Some(KeyRequest::Remove(key, _)) = requests.values().next() {
                        if !self.may_remove(Fingerprint::from_bytes(*key), &report).await? {
                            continue;
                        }
                    }
                    let step = requests.values().next().map_or("list", KeyRequest::name);
                    self.ask(requests).await.complete(step)?;
                }
            }
        }
        Err(KeysError::Unsettled)
    }

    /// Fails if this node has left the cluster. Such a node receives no updates, so its list of members is outdated.
    fn check_present(&self) -> Result<(), KeysError> {
        let own = self.inner.shared.hub.member(self.inner.shared.context.own.as_str());
        match own.is_some_and(|own| own.state == NodeState::Left) {
            true => Err(KeysError::Left),
            false => Ok(()),
        }
    }

    /// Sends a request to all live members, and to those that join in the meantime.
    async fn ask_all(&self, request: &KeyRequest) -> KeyReport {
        let mut report = KeyReport::default();
        for _ in 0..ROUNDS {
            let live = self.live().into_keys();
            let new = live.filter(|id| !report.answers.contains_key(id));
            let requests: Requests = new.map(|id| (id, request.clone())).collect();
            if requests.is_empty() {
                break;
            }
            report.answers.append(&mut self.ask(requests).await.answers);
        }
        report.absent = self.absent().await;
        report
    }

    /// Sends each request to its member. This node carries out its own request last, so that it can decrypt the
    /// messages of all others until then.
    async fn ask(&self, mut requests: Requests) -> KeyReport {
        let own = &self.inner.shared.context.own;
        let own_request = requests.remove(own);
        let mut live = self.live();
        let asked =
            requests.into_iter().filter_map(|(id, request)| Some((live.remove(&id)?, request)));
        let asked: Vec<(Member, KeyRequest)> = asked.collect();
        let asking = asked.into_iter().map(|(member, request)| async move {
            let peer = Peer::of(&member.node);
            let result = self.ask_one(&request, &peer).await;
            (member.id().clone(), KeyAnswer { addr: member.addr(), result })
        });
        let mut answers: BTreeMap<NodeId, KeyAnswer> =
            stream::iter(asking).buffer_unordered(CONCURRENCY).collect().await;
        if let Some(request) = own_request {
            let addr = self.inner.transport.advertise_addr();
            let result = apply(self.local, &request).await;
            answers.insert(own.clone(), KeyAnswer { addr, result });
        }
        KeyReport { answers, absent: self.absent().await, ..KeyReport::default() }
    }

    async fn ask_one(&self, request: &KeyRequest, peer: &Peer) -> Result<Vec<HeldKey>, KeyFailure> {
        let (transport, context) = (&*self.inner.transport, &self.inner.shared.context);
        match self.inner.shared.dialect_for(peer).await {
            Ok(Dialect::Native) => {}
            Ok(Dialect::Hashicorp) => return Err(KeyFailure::NotNative),
            Err(_closed) => return Err(ExchangeError::Cancelled.into()),
        }
        let asked = serve::ask(transport, context, peer, None, None, request).await;
        if let Err(KeyFailure::Exchange(error)) = &asked {
            self.inner.shared.count_layer_error(error).await;
        }
        asked
    }

    fn live(&self) -> BTreeMap<NodeId, Member> {
        let members = self.inner.shared.hub.members();
        let live = members.iter().filter(|member| member.state.is_live());
        live.map(|member| (member.id().clone(), member.clone())).collect()
    }

    /// Returns the members that failed or left, including forgotten ones.
    ///
    /// These members miss every change until they return. A member that left may still run, and return with its old
    /// keys.
    async fn absent(&self) -> Vec<NodeId> {
        let gone = self.local.roster.all().await.into_iter().filter(|known| !known.state.is_live());
        gone.map(|known| known.name).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

fn warn_of_lockouts(report: KeyReport) -> KeyReport {
    if !report.unsaved.is_empty() {
        let members = report::names(&report.unsaved);
        warn!(members = %Shown(members), "these members cannot store the new key; a restart locks them out");
    }
    if !report.failed.is_empty() {
        let members = report::names(&report.failed);
        warn!(members = %Shown(members), "these failed members may lack the new key; they need a copy of the keyring");
    }
    report
}
