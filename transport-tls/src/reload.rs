//! Replaces the certificates of a running transport, and reports their state.
//!
//! TCP and QUIC share the [`Reloader`], which checks, schedules and watches new certificates. A
//! transport only installs them.
//!
//! A transport is only given certificates that its peers can accept, and keeps its current ones
//! after any error.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use humantime::format_rfc3339_seconds;
use memberlist_transport::{CertificateStatus, blocking, catch_panic, lock};
use rustls::pki_types::UnixTime;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::files::Versions;
use crate::{TlsConfig, TlsError, TlsFiles, alerts};

/// How often we poll watched files, and check whether a scheduled certificate has become valid.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const WARN_INTERVAL: Duration = Duration::from_secs(3600);
const MAX_REJECTIONS: usize = 16;
const MAX_REJECTION_AGE: Duration = Duration::from_secs(120);

/// The transport's side of a [`Reloader`].
pub trait TlsUser: Send + Sync {
    /// Returns the certificates in use.
    fn tls(&self) -> Option<TlsConfig>;

    /// Switches to certificates that have already been checked. Called within the transport's
    /// runtime.
    ///
    /// # Errors
    /// Fails if the transport cannot use them.
    fn install(self: Arc<Self>, tls: TlsConfig) -> Result<(), TlsError>;

    /// Returns the names or addresses of the connected peers.
    fn peers(&self) -> Vec<String>;
}

/// When reloaded certificates take effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reload {
    /// They took effect immediately.
    Now,
    /// They become valid at this time, and take effect then unless another reload succeeds first.
    At(SystemTime),
}

#[derive(Clone, Copy)]
enum Cause {
    /// Requested by the application, so it goes ahead even if it cuts off peers.
    Explicit,
    /// Triggered by a file change, so it's refused if it would cut off connected peers.
    Watch,
}

/// A handle for replacing a transport's certificates.
///
/// Clones share state, and don't keep the transport open.
#[derive(Clone, Debug)]
pub struct Reloader(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    transport: Weak<dyn TlsUser>,
    runtime: Handle,
    /// Counts successful reloads. The lock also serializes them.
    reloads: Mutex<u64>,
    /// The file versions at the last load. The lock also serializes loads.
    loaded: tokio::sync::Mutex<Option<Versions>>,
    state: Mutex<State>,
    panicked_task: OnceLock<&'static str>,
}

#[derive(Debug, Default)]
struct State {
    reload_error: Option<String>,
    checked: Option<Check>,
    warned_at: Option<Instant>,
    has_checked_lists: bool,
    rejections: VecDeque<(IpAddr, String, Instant)>,
}

#[derive(Debug)]
struct Check {
    /// Why peers would reject the certificate.
    problem: Option<String>,
    /// Whether the whole chain was within its validity period when it was checked.
    had_valid_dates: bool,
}

impl Reloader {
    /// Creates a reloader for a transport. Applications should get theirs from the transport
    /// instead.
    pub fn new(transport: Weak<dyn TlsUser>, runtime: Handle) -> Self {
        let loaded = tokio::sync::Mutex::default();
        Self(Arc::new(Inner {
            transport,
            runtime,
            reloads: Mutex::default(),
            loaded,
            state: Mutex::default(),
            panicked_task: OnceLock::new(),
        }))
    }

    /// Spawns a task that looks after the transport's credentials. If it panics, the transport
    /// keeps running and [`status`](Self::status) reports it.
    #[doc(hidden)]
    pub fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        let reloader = self.clone();
        let task = Box::pin(task);
        let supervised = async move {
            if catch_panic(name, task).await.is_none() {
                reloader.0.panicked_task.get_or_init(|| name);
            }
        };
        self.0.runtime.spawn(supervised).abort_handle()
    }

    fn current(&self) -> Option<TlsConfig> {
        self.0.transport.upgrade()?.tls()
    }

    /// Replaces the certificates.
    ///
    /// Can be called from any thread, and does nothing on a transport without TLS.
    ///
    /// # Errors
    /// Fails if the new certificate doesn't pass [`TlsConfig::check`], or changes the name while
    /// name binding is on.
    pub fn reload(&self, tls: TlsConfig) -> Result<Reload, TlsError> {
        self.record(self.replace(tls, &mut lock(&self.0.reloads)))
    }

    /// Reads the files, and [reloads](Self::reload) them.
    ///
    /// # Errors
    /// Fails if a file is unusable or the reload is rejected.
    pub async fn reload_files(&self, files: &TlsFiles) -> Result<Reload, TlsError> {
        self.load(files, Cause::Explicit).await
    }

    /// Reloads the files whenever they change, until the transport is dropped. Call this once.
    ///
    /// A change is picked up once the files have been stable for a second. Errors are reported in
    /// the log and metrics, and unreadable files are retried every second. A change that would [cut
    /// off all peers](TlsError::WouldCutOff) is deferred until none is connected.
    pub fn watch(&self, files: TlsFiles) {
        self.watch_with(files, drop);
    }

    /// Like [`watch`](Self::watch), but also passes the result of each change to `report`.
    pub fn watch_with(
        &self,
        files: TlsFiles,
        mut report: impl FnMut(Result<Reload, TlsError>) + Send + 'static,
    ) {
        let reloader = self.clone();
        self.spawn("certificate reloading", async move {
            let mut before = files.at_start.clone();
            let mut waits_for_peers = false;
            while let Some(transport) = reloader.0.transport.upgrade() {
                // Retry a reload that would have cut off peers, once none are connected.
                let is_due = waits_for_peers && transport.peers().is_empty();
                // Don't keep the transport alive while we wait.
                drop(transport);

                let Ok(now) = reloader.read(&files, TlsFiles::versions).await else { return };
                let has_changed =
                    now != *reloader.0.loaded.lock().await.as_ref().unwrap_or(&files.at_start);

                // Wait until the files stop changing, since they may be only partly written.
                if (has_changed || is_due) && now == before {
                    let last_error = lock(&reloader.0.state).reload_error.clone();
                    let result = reloader.load(&files, Cause::Watch).await;
                    waits_for_peers = matches!(result, Err(TlsError::WouldCutOff { .. }));
                    if !repeats_read_error(&result, last_error) {
                        report(result);
                    }
                }

                before = now;
                sleep(CHECK_INTERVAL).await;
            }
        });
    }

    /// Reads on a blocking thread, since the files may be on a network file system.
    async fn read<R: Send + 'static>(
        &self,
        files: &TlsFiles,
        read: impl FnOnce(&TlsFiles) -> R + Send + 'static,
    ) -> Result<R, TlsError> {
        let copy = files.clone();
        // Spawn on the transport's runtime, since the caller may be outside it.
        let reading = self.0.runtime.spawn(blocking::run(move || read(&copy)));
        reading.await.ok().flatten().ok_or_else(|| TlsError::Read {
            path: files.paths()[0].clone(),
            source: io::Error::other("the read was aborted"),
        })
    }

    async fn load(&self, files: &TlsFiles, cause: Cause) -> Result<Reload, TlsError> {
        let mut loaded = self.0.loaded.lock().await;
        let current = self.current();
        let read = move |files: &TlsFiles| (files.versions(), files.load_after(current.as_ref()));
        let (versions, tls) = self.read(files, read).await?;

        // Fixing a file's owner or mode doesn't change its version, so give unreadable files
        // versions that never match.
        let is_unread = matches!(tls, Err(TlsError::Read { .. }));
        *loaded = Some(if is_unread { Versions::new() } else { versions });

        let tls = match cause {
            Cause::Explicit => tls,
            Cause::Watch => tls.and_then(|tls| self.check_overlap(tls)),
        };
        match tls {
            Ok(tls) => self.reload(tls),
            Err(error) => self.record(Err(error)),
        }
    }

    /// Fails if the certificate and the CA both change at once, which would cut off connected
    /// peers.
    fn check_overlap(&self, tls: TlsConfig) -> Result<TlsConfig, TlsError> {
        let (Some(old), Some(new)) = (self.current().and_then(|old| old.own), &tls.own) else {
            return Ok(tls);
        };

        // In a jump, neither config trusts the other's certificate. If the new config doesn't even
        // trust its own, leave the decision to `judge`.
        let is_jump = new.has_issuer_of(new) && !new.has_issuer_of(&old) && !old.has_issuer_of(new);
        let mut peers = self.0.transport.upgrade().map(|it| it.peers()).unwrap_or_default();
        peers.sort();
        peers.dedup();
        if is_jump && !peers.is_empty() { Err(TlsError::WouldCutOff { peers }) } else { Ok(tls) }
    }

    fn replace(&self, tls: TlsConfig, reloads: &mut u64) -> Result<Reload, TlsError> {
        let (Some(transport), Some(old)) = (self.0.transport.upgrade(), self.current()) else {
            return Ok(Reload::Now);
        };
        let reload = judge(&old, &tls)?;

        let _within = self.0.runtime.enter();
        match reload {
            Reload::Now => {
                transport.install(tls)?;
                *lock(&self.0.state) = State::default();
                self.log_warnings();
            }
            Reload::At(from) => {
                self.spawn(
                    "certificate reloading",
                    self.clone().replace_at(from, tls, *reloads + 1),
                );
            }
        }
        *reloads += 1;
        Ok(reload)
    }

    async fn replace_at(self, from: SystemTime, tls: TlsConfig, number: u64) {
        while self.0.transport.strong_count() > 0 {
            sleep(CHECK_INTERVAL).await;
            let mut reloads = lock(&self.0.reloads);
            // A later reload has superseded this one.
            if *reloads != number {
                return;
            }

            if SystemTime::now() >= from {
                // `record` has already logged any error.
                let _ = self.record(self.replace(tls, &mut reloads));
                return;
            }
        }
    }

    fn record(&self, result: Result<Reload, TlsError>) -> Result<Reload, TlsError> {
        let error = result.as_ref().err().map(ToString::to_string);
        let last_error = std::mem::replace(&mut lock(&self.0.state).reload_error, error.clone());
        if let Some(error) = error
            && !repeats_read_error(&result, last_error)
        {
            warn!(target: "memberlist", "certificates not reloaded, keeping the current ones: {error}");
        }
        result
    }

    /// Records a connection error for [`status`](Self::status), if it comes from [`alerts`].
    pub fn note_failure(&self, peer: IpAddr, text: &str) {
        if alerts::is_rejection(text) {
            let rejections = &mut lock(&self.0.state).rejections;
            rejections.retain(|(other, ..)| *other != peer);
            if rejections.len() == MAX_REJECTIONS {
                rejections.pop_front();
            }
            rejections.push_back((peer, text.to_owned(), Instant::now()));
        }
    }

    /// Returns the state of the certificates, or `None` without TLS unless a task has panicked.
    pub fn status(&self) -> Option<CertificateStatus> {
        // Take the lock first, or a concurrent reload could clear the state and we would store the
        // old certificate's result for the new one.
        let mut state = lock(&self.0.state);
        let mut status = CertificateStatus::default();
        status.panicked_task = self.0.panicked_task.get().copied();
        let Some(tls) = self.current() else {
            return status.panicked_task.is_some().then_some(status);
        };
        if let Some([own, issuers]) = tls.own.as_ref().map(|own| own.dates) {
            status.expires_at = own.end();
            status.ca_expires_at = issuers.end();

            // Checking verifies signatures, so reuse the result until the chain enters or leaves
            // its validity period.
            let has_valid_dates = own.overlap(issuers).contains(UnixTime::now());
            let check = match state.checked.take() {
                Some(check) if check.had_valid_dates == has_valid_dates => check,
                _ => Check {
                    problem: tls.check().err().map(|error| error.to_string()),
                    had_valid_dates: has_valid_dates,
                },
            };
            status.problem = check.problem.clone();
            state.checked = Some(check);
        }

        let missing_list = || tls.own.as_ref()?.verifier.revocations.missing_file_error.clone();
        status.reload_error = state.reload_error.clone().or_else(missing_list);
        state.rejections.retain(|(.., at)| at.elapsed() < MAX_REJECTION_AGE);
        status.rejections =
            state.rejections.iter().map(|(peer, text, _)| (*peer, text.clone())).collect();
        Some(status)
    }

    /// Warns, at most once an hour, if the certificate is invalid or expires soon. Transports call
    /// this periodically.
    ///
    /// The first call after a load also warns of revocation lists that lack a CA or a file.
    pub fn log_warnings(&self) {
        let Some(own) = self.current().and_then(|tls| tls.own) else { return };

        if !std::mem::replace(&mut lock(&self.0.state).has_checked_lists, true) {
            if let Some(error) = &own.verifier.revocations.missing_file_error {
                warn!(target: "memberlist", "{error}");
            }
            for list in &own.verifier.revocations.of_unknown_cas {
                warn!(
                    target: "memberlist",
                    "{list} is not signed by a CA in {}, so it has no effect unless peers present its CA as an \
                     intermediate; remove the list, or add its CA",
                    own.ca
                );
            }
        }

        let mut dates = own.dates.into_iter().zip(["the certificate", "the CA"]);
        let expiry = dates.find_map(|(dates, what)| {
            let end = dates.end()?;
            if !dates.ends_soon(UnixTime::now()) {
                return None;
            }
            Some(format!(
                "{what} of this node expires at {}; renew it",
                format_rfc3339_seconds(end)
            ))
        });
        let Some(text) = self.status().and_then(|status| status.problem).or(expiry) else { return };

        let warned_at = &mut lock(&self.0.state).warned_at;
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
            *warned_at = Some(Instant::now());
            warn!(target: "memberlist", "{text}");
        }
    }
}

/// Detects a retry that hit the same read error again, so that we only report it once.
fn repeats_read_error(result: &Result<Reload, TlsError>, last_error: Option<String>) -> bool {
    matches!(result, Err(error @ TlsError::Read { .. }) if last_error == Some(error.to_string()))
}

/// Decides whether and when the new certificates can replace the old ones.
fn judge(old: &TlsConfig, new: &TlsConfig) -> Result<Reload, TlsError> {
    // A running node can't be renamed.
    if let Some((bound, found)) = old.bound_name().zip(new.bound_name()).filter(|(a, b)| a != b) {
        return Err(TlsError::OtherName { found: found.clone(), bound: bound.clone() });
    }

    match (new.check(), &new.own) {
        // Schedule a certificate that isn't valid yet, provided that it will pass every check by
        // then.
        (Err(TlsError::NotValidYet { from, .. }), Some(own)) => {
            let then = from.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            own.check(UnixTime::since_unix_epoch(then)).map(|()| Reload::At(from))
        }
        // Our CAs didn't cover the old certificate either, so they are only meant for verifying
        // peers.
        (Err(TlsError::UnknownIssuer { .. }), _)
            if matches!(old.check(), Err(TlsError::UnknownIssuer { .. })) =>
        {
            Ok(Reload::Now)
        }
        (checked, _) => checked.map(|()| Reload::Now),
    }
}
