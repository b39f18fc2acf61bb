//! This node's keyring, with its file, its history and the state of rotations.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist_protocol::Peer;
use memberlist_security::{Fingerprint, Keyring, KeyringFile, NONCE_WARNING, SecretKey};
use memberlist_transport::{RateLimit, lock};
use rand::rngs::StdRng;

use super::expected::ExpectedMembers;
use super::given_up::GivenUp;
use super::history::History;
use super::mismatches::{Mismatch, Mismatches};
use super::roster::Roster;
use super::spread::Plan;
use super::successors::Successors;
use super::summary::{Summary, Usage, whole_minutes_since};
use super::transfers::Transfers;
use super::{change, side_file};
use crate::config::Encryption;
use crate::log::macros::warn;
use crate::metrics::sample::KeyringStatus;

/// The number of messages at which a schedule replaces a key: a quarter of the limit, and so well before the warning.
pub(crate) const MESSAGES_PER_KEY: u64 = NONCE_WARNING / 2;
/// The longest time after an activation at which a schedule finishes the rotation of another member.
const ABANDONED_AFTER: Duration = Duration::from_secs(120);

/// The keys of this node. The layers share the keyring.
pub(crate) struct LocalKeys {
    pub(crate) keyring: Keyring,
    pub(crate) roster: Roster,
    pub(crate) file: Option<PathBuf>,
    pub(crate) schedule: Option<Schedule>,
    pub(crate) mismatches: Mismatches,
    pub(crate) plan: Plan,
    pub(super) transfers: Transfers,
    /// This lock is held while the files of the keyring and the history are written.
    pub(crate) saving: Arc<tokio::sync::Mutex<()>>,
    /// This lock is held while the file of these members is written.
    pub(crate) expected: Arc<tokio::sync::Mutex<ExpectedMembers>>,
    /// This lock is held while the keyring is changed.
    pub(crate) changes: Arc<Mutex<Changes>>,
    /// An unfinished rotation that this node started.
    pub(crate) rotating: Mutex<Option<Rotating>>,
    pub(crate) log_limits: Arc<KeyLogLimits>,
}

/// The settings of automatic rotations.
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    pub(crate) interval: Duration,
    pub(crate) grace: Duration,
}

impl LocalKeys {
    /// Loads the files beside the keyring file. `rng` chooses peers.
    pub(crate) fn new(
        encryption: &Encryption,
        roster: Roster,
        stream_timeout: Duration,
        rng: StdRng,
    ) -> Self {
        let file = encryption.keyring_file.as_deref();
        if let Some(file) = file {
            side_file::remove_leftovers(file);
        }
        for key in encryption.keyring.keys() {
            warn_if_hex(&key);
        }

        let members = file.map(|file| side_file::MEMBERS.read(file)).unwrap_or_default();
        let schedule = |interval| Schedule { interval, grace: encryption.grace_for(interval) };
        let keys = Self {
            keyring: encryption.keyring.clone(),
            roster,
            file: file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.to_owned())),
            schedule: encryption.rotate_every.map(schedule),
            mismatches: Mismatches::default(),
            plan: Plan::new(rng),
            transfers: Transfers::new(stream_timeout),
            saving: Arc::default(),
            expected: Arc::new(ExpectedMembers::parse(&members).into()),
            changes: Arc::new(Mutex::new(Changes::at_start(encryption))),
            rotating: Mutex::default(),
            log_limits: Arc::default(),
        };
        // The file may be a restored one. It stays as it is, and the watcher reports it.
        change::drop_removed(&keys, &mut lock(&keys.changes), &fingerprints(&keys.keyring.keys()));
        keys
    }

    pub(crate) fn status(&self) -> KeyringStatus {
        let next_step_in = Some(self.due_in()).filter(|time| *time != Duration::MAX);
        let mut changes = lock(&self.changes);
        let usage = self.measure(&mut changes);
        KeyringStatus {
            primary_age: usage.age,
            primary_messages: usage.messages,
            is_unsaved: changes.made != changes.saved,
            reload_error: changes.reload_error.clone(),
            next_step_in,
            overdue: changes.overdue.clone(),
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        self.measure(&mut lock(&self.changes))
    }

    pub(super) fn measure(&self, changes: &mut Changes) -> Usage {
        changes.history.measure(&self.keyring.list()[0], self.roster.hub.live_count().max(1))
    }

    /// Returns the time until a grace period ends, or the schedule needs a step.
    pub(crate) fn due_in(&self) -> Duration {
        let mut changes = lock(&self.changes);
        let Usage { key: primary, age, messages } = self.measure(&mut changes);
        let held: Vec<_> = self.keyring.list().iter().map(|held| held.fingerprint).collect();
        let Changes { history, successors, .. } = &*changes;
        let lacks_grace =
            |key| successors.succeeds(&primary, key) && history.grace_left(key).is_none();
        let scheduled = self.schedule.map(|Schedule { interval, .. }| match () {
            () if messages >= MESSAGES_PER_KEY => Duration::ZERO,
            () if held.iter().any(lacks_grace) => {
                (interval / 4).min(ABANDONED_AFTER).saturating_sub(age)
            }
            () => interval.saturating_sub(age),
        });
        let graces = held.iter().filter_map(|key| history.grace_left(key));
        graces.chain(scheduled).min().unwrap_or(Duration::MAX)
    }

    /// Compares the keys with one of the seeds that are no live members, if this node has an older key for it.
    pub(crate) fn check_seeds(&self, seeds: &[Peer]) {
        if self.keyring.list().len() == 1 {
            return;
        }
        let live = self.roster.hub.live_members();
        let absent =
            seeds.iter().filter(|seed| live.iter().all(|member| member.addr() != seed.addr));
        if let Some(seed) = self.plan.choose(&absent.collect::<Vec<_>>()) {
            self.mismatches.push(Mismatch::AbsentSeed(Peer::clone(seed)));
        }
    }

    /// Returns advice for a node that is alone, if it may be the one that has missed a rotation.
    pub(crate) fn describe_own_lockout(&self) -> Option<String> {
        let peer = self.mismatches.recent().into_iter().next()?;
        let keyring = match &self.file {
            Some(file) => format!("keyring file {}", file.display()),
            None => "keyring".to_owned(),
        };
        Some(format!(
            "this node is alone, and {peer} has other keys. If the cluster has rotated without this node, its {keyring} \
             is stale; copy that of a current member"
        ))
    }

    /// Describes the latest key mismatch with the peer at this address, or with any peer.
    pub(crate) fn describe_mismatch(&self, with: Option<SocketAddr>) -> Option<String> {
        let mut recent = self.mismatches.recent().into_iter();
        let peer = recent.find(|addr| with.is_none_or(|with| with == *addr))?;
        Some(format!(
            "this node (primary key {}) and {peer} have different keys, so one of them cannot decrypt the other. \
             Compare `keys list` at both, and copy the current keyring file to the outdated node",
            self.keyring.primary()
        ))
    }
}

/// Warns of a key that its author has probably written in hexadecimal.
pub(super) fn warn_if_hex(key: &SecretKey) {
    if key.looks_like_hex() {
        warn!(key = %key.fingerprint(), "this key has 32 hexadecimal digits, and is read as base64 for a key of 192 bits; \
            a program that reads it as hexadecimal has another key");
    }
}

/// The maximum number of log lines of each kind about keys within one interval. A rotation causes a few such lines, but
/// members could cause any number.
pub(crate) const KEY_LINES: u64 = 30;

/// The rate limits of log lines about keys.
pub(crate) struct KeyLogLimits {
    /// A member changed the keys.
    pub(crate) changed: RateLimit,
    /// The primary key was sent to a member, or could not be sent.
    pub(crate) given: RateLimit,
    /// The file was not written.
    pub(crate) unsaved: RateLimit,
}

impl Default for KeyLogLimits {
    fn default() -> Self {
        let [changed, given, unsaved] = [(); 3].map(|()| RateLimit::of(KEY_LINES));
        Self { changed, given, unsaved }
    }
}

/// The history of the keyring, and the state of its file.
pub(crate) struct Changes {
    /// The number of changes to the keyring.
    pub(crate) made: u64,
    /// The number of changes that are in the file.
    pub(crate) saved: u64,
    /// The content of the file when this node last wrote it or applied it. `None` if it has never been readable.
    pub(crate) in_file: Option<Vec<Fingerprint>>,
    pub(crate) reload_error: Option<String>,
    /// Whether the file has a key that the cluster has removed.
    pub(crate) is_stale: bool,
    pub(crate) successors: Successors,
    pub(crate) history: History,
    pub(crate) given_up: GivenUp,
    /// Whether the files of the successors and the history are outdated.
    pub(crate) has_unsaved_history: bool,
    /// Why this node's last automatic step has failed.
    pub(crate) overdue: Option<String>,
}

impl Changes {
    fn at_start(encryption: &Encryption) -> Self {
        let file = encryption.keyring_file.as_deref();
        let read = |side_file: &side_file::SideFile| {
            file.map(|file| side_file.read(file)).unwrap_or_default()
        };
        let modified = file.and_then(|file| file.metadata().ok()?.modified().ok());
        let file_age = modified.map(whole_minutes_since).unwrap_or_default();
        let stored = Summary::parse(&read(&side_file::HISTORY));
        Self {
            made: 0,
            saved: 0,
            in_file: file
                .and_then(|file| KeyringFile::load(file).ok())
                .map(|file| fingerprints(&file.keys)),
            reload_error: None,
            is_stale: false,
            successors: Successors::parse(&read(&side_file::ROTATION)),
            history: History::restore(&stored, encryption.keyring.primary(), file_age),
            given_up: stored.given_up,
            has_unsaved_history: false,
            overdue: None,
        }
    }

    pub(super) fn is_saved(&self) -> bool {
        self.made == self.saved && !self.has_unsaved_history
    }
}

/// Returns the fingerprints of the primary key, and of the other keys in ascending order.
pub(crate) fn fingerprints(keys: &[SecretKey]) -> Vec<Fingerprint> {
    let mut all: Vec<_> = keys.iter().map(SecretKey::fingerprint).collect();
    if let [_, others @ ..] = &mut all[..] {
        others.sort_unstable();
    }
    all
}

/// The new key of a rotation, and the primary key when the rotation began.
pub(crate) struct Rotating {
    pub(crate) key: SecretKey,
    pub(crate) primary: Fingerprint,
    pub(crate) is_forced: bool,
}

#[cfg(test)]
impl LocalKeys {
    /// Creates the keys of a node without a driver.
    pub(crate) fn testing(own: &str, encryption: &Encryption) -> Self {
        let (own, format) = (own.parse().unwrap(), Default::default());
        let roster = Roster { own, format, hub: Arc::default(), commands: Default::default() };
        Self::new(encryption, roster, Duration::from_secs(1), rand::SeedableRng::seed_from_u64(0))
    }
}
