//! Changes keys without cutting off members.
//!
//! Serf's key requests are unversioned, so a member can't reject a stale one. We therefore list
//! every member's keys right before each step, and delay a removal until a concurrent activation
//! would be visible.

use std::collections::BTreeSet;
use std::time::Duration;

use memberlist::Transport;
use memberlist::security::{Fingerprint, SecretKey};

use crate::error::SendError;
use crate::handle::Serf;
use crate::keys::{KeyCommand, KeyReport};
use crate::member::Status;

/// The minimum pause between the two key listings that precede a removal.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Why a key step was not taken, or a rotation did not finish. No member was cut off.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeysError {
    /// A request was not sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// Live members lack the key to activate, still encrypt with the key to remove, or did not
    /// answer.
    #[error("did not {step} key {key}, because this would cut off {}; {advice}", members.join(", "))]
    WouldCutOff {
        /// The step: `activate` or `remove`.
        step: &'static str,
        /// The key.
        key: Fingerprint,
        /// The members that would be cut off.
        members: Vec<String>,
        /// What to do first.
        advice: &'static str,
    },
    /// Members have failed. A pool sends no keys to returning members, so a change must wait for
    /// them.
    #[error(
        "kept the keys, because the change would lock out the failed members {}; repeat it after their return, after \
         `force-leave NAME`, or with --force (`forced_keys`)",
        members.join(", ")
    )]
    WouldLockOut {
        /// The failed members.
        members: Vec<String>,
    },
    /// Members did not carry out a step of a rotation. The report has their reasons.
    #[error("the rotation stopped, because only {} of {} members completed a step; retry it", .0.done, .0.members)]
    Incomplete(Box<KeyReport>),
    /// Another key was installed during the rotation.
    #[error(
        "the pool's keys keep changing; another member may be rotating them, so retry when it has finished"
    )]
    Unsettled,
}

impl<T: Transport> Serf<T> {
    /// Works like [`keys`](Self::keys), but returns a [`KeysError`].
    ///
    /// # Errors
    /// Returns [`KeysError::WouldCutOff`] or [`KeysError::WouldLockOut`] if the check fails.
    /// Nothing changes then.
    pub async fn checked_keys(&self, command: &KeyCommand) -> Result<KeyReport, KeysError> {
        match command {
            KeyCommand::Use(key) => {
                self.check_activation(key.fingerprint(), &self.list_keys().await?)?;
                self.check_no_failed_member()?;
            }
            KeyCommand::Remove(key) => {
                self.check_no_failed_member()?;
                self.check_removals(&[key.fingerprint()]).await?;
                // That check skips a member that fails while it waits for the response.
                self.check_no_failed_member()?;
            }
            KeyCommand::List | KeyCommand::Install(_) => {}
        }
        Ok(self.forced_keys(command).await?)
    }

    /// Rotates the whole pool to `key`, and returns the last step's report.
    ///
    /// With `force`, the rotation locks out failed members. It still protects live ones.
    ///
    /// Serf's protocol leaves a race, because a member cannot reject an outdated request. A step
    /// can still cut off a member that joins between the list and the step. It can also do so if
    /// the activation of a second rotation arrives more than a probe interval late.
    ///
    /// # Errors
    /// Fails at the first step that a member does not take, or that would cut off a member. Repeat
    /// the call to continue.
    pub async fn rotate_keys(&self, key: SecretKey, force: bool) -> Result<KeyReport, KeysError> {
        let new = key.fingerprint();
        // A member may fail while a request waits for it, so each step needs this check.
        let check_failed = || if force { Ok(()) } else { self.check_no_failed_member() };
        check_failed()?;
        let before = self.list_keys().await?;
        self.take_step(KeyCommand::Install(key.clone())).await?;
        let listed = self.list_keys().await?;
        let known: BTreeSet<_> = before.held.values().flatten().chain([&new]).collect();
        if !listed.held.values().flatten().all(|key| known.contains(key)) {
            return Err(KeysError::Unsettled);
        }
        self.check_activation(new, &listed)?;
        check_failed()?;
        let mut last = self.take_step(KeyCommand::Use(key)).await?;
        let old = listed.keys.keys().filter_map(|text| SecretKey::from_base64(text).ok());
        let old: Vec<_> = old.filter(|old| old.fingerprint() != new).collect();
        let names: Vec<_> = old.iter().map(SecretKey::fingerprint).collect();
        self.check_removals(&names).await?;
        for old in old {
            check_failed()?;
            last = self.take_step(KeyCommand::Remove(old)).await?;
        }
        Ok(last)
    }

    async fn list_keys(&self) -> Result<KeyReport, SendError> {
        self.forced_keys(&KeyCommand::List).await
    }

    async fn take_step(&self, command: KeyCommand) -> Result<KeyReport, KeysError> {
        let report = self.forced_keys(&command).await?;
        if report.is_complete() { Ok(report) } else { Err(KeysError::Incomplete(Box::new(report))) }
    }

    fn check_activation(&self, key: Fingerprint, listed: &KeyReport) -> Result<(), KeysError> {
        let members = self.members_without(listed, |held| held.contains(&key));
        let advice = "install the key again, and check that these members answer";
        if members.is_empty() {
            Ok(())
        } else {
            Err(KeysError::WouldCutOff { step: "activate", key, members, advice })
        }
    }

    /// Checks twice that no member encrypts with these keys. The pause in between lets messages
    /// already encrypted with them arrive.
    async fn check_removals(&self, keys: &[Fingerprint]) -> Result<(), KeysError> {
        let pause = self.inner.config.memberlist.protocol.probe_interval.max(MIN_PAUSE);
        for pause in [Duration::ZERO, pause] {
            tokio::time::sleep(pause).await;
            let listed = self.list_keys().await?;
            for key in keys.iter().copied() {
                let members = self.members_without(&listed, |held| held.first() != Some(&key));
                if !members.is_empty() {
                    let advice = "activate another key, and check that these members answer";
                    return Err(KeysError::WouldCutOff { step: "remove", key, members, advice });
                }
            }
        }
        Ok(())
    }

    /// Returns the live members that didn't respond, or whose listed keys fail `fits`.
    fn members_without(
        &self,
        listed: &KeyReport,
        fits: impl Fn(&[Fingerprint]) -> bool,
    ) -> Vec<String> {
        let live = self.members().into_iter().filter(|member| member.status.is_live());
        live.map(|member| member.name)
            .filter(|name| !listed.held.get(name).is_some_and(|held| fits(held)))
            .collect()
    }

    fn check_no_failed_member(&self) -> Result<(), KeysError> {
        let failed = self.members().into_iter().filter(|member| member.status == Status::Failed);
        let members: Vec<_> = failed.map(|member| member.name).collect();
        if members.is_empty() { Ok(()) } else { Err(KeysError::WouldLockOut { members }) }
    }
}
