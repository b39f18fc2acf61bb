//! Nodes in a process that may start no thread for a moment.
//!
//! The limit belongs to the process, so one test runs the cases in turn. Each has a new runtime,
//! because tokio panics only if it has no thread for blocking work.
#![cfg(target_os = "linux")]

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use memberlist::memory::MemoryNetwork;
use memberlist::quic::{QuicConfig, QuicTransport, TlsConfig, TlsFiles};
use memberlist::{Delegate, Event};
use memberlist_serf::Serf;
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::{Cluster, skip, until, within};
use rlimit::Resource;
use rustix::thread::{Uid, set_thread_uid};
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Forbids new threads until it is dropped.
struct ThreadLimit {
    soft: u64,
    hard: u64,
}

impl ThreadLimit {
    fn reach() -> Self {
        let (soft, hard) = Resource::NPROC.get().unwrap();
        Resource::NPROC.set(1, hard).unwrap();
        Self { soft, hard }
    }

    /// Keeps the limit while the runtime polls its other tasks.
    async fn hold(self) {
        sleep(Duration::from_millis(300)).await;
    }
}

impl Drop for ThreadLimit {
    fn drop(&mut self) {
        Resource::NPROC.set(self.soft, self.hard).unwrap();
    }
}

struct CountsJoins(Arc<AtomicUsize>);

impl Delegate for CountsJoins {
    fn notify_event(&self, event: &Event) {
        if matches!(event, Event::Joined(member) if member.id().as_str() != "n0") {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn notifications_resume() {
    let cluster = Cluster::in_memory(1);
    let joins = Arc::new(AtomicUsize::new(0));

    let limit = ThreadLimit::reach();
    let _node = cluster.start_at(addr(0), builder(0).delegate(CountsJoins(joins.clone()))).await;
    limit.hold().await;

    let _other = cluster.start_and_join(1, builder(1)).await;
    until("the delegate gets the join", || joins.load(Ordering::Relaxed) == 1).await;
}

async fn the_reload_of_certificates_resumes() {
    let directory = tempfile::tempdir().unwrap();
    let ca = TlsConfig::cluster_ca().unwrap();
    let issue = || {
        let node = ca.issue("node").unwrap();
        fs::write(directory.path().join("ca.crt"), ca.cert_pem()).unwrap();
        fs::write(directory.path().join("tls.crt"), &node.cert_pem).unwrap();
        fs::write(directory.path().join("tls.key"), &node.key_pem).unwrap();
    };
    issue();
    let files = TlsFiles::in_dir(directory.path());
    let config = QuicConfig::new(([127, 0, 0, 1], 0).into(), files.load().unwrap());
    let transport = QuicTransport::bind(config).unwrap();

    let limit = ThreadLimit::reach();
    let (sender, mut reloads) = mpsc::unbounded_channel();
    transport.reloader().watch_with(files, move |result| drop(sender.send(result)));
    limit.hold().await;

    issue();
    within("the reload", reloads.recv()).await.expect("the watcher has ended").unwrap();
}

async fn the_snapshot_of_serf_resumes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let network = MemoryNetwork::new(1);
    let start = async |number: usize, snapshot| {
        let mut config = memberlist_serf::Config::new(format!("n{number}"));
        config.snapshot = snapshot;
        Serf::start(network.bind(addr(number)).unwrap(), config).await.unwrap()
    };

    let limit = ThreadLimit::reach();
    let _member = start(0, Some(path.clone())).await;
    // Serf writes its first snapshot within this time.
    sleep(Duration::from_secs(1)).await;
    limit.hold().await;

    let other = start(1, None).await;
    other.memberlist().join(addr(0)).await.unwrap();
    let has_other = || fs::read_to_string(&path).is_ok_and(|text| text.contains("n1"));
    until("the snapshot has the new member", has_other).await;
}

fn run(case: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(case);
}

#[test]
fn blocking_work_resumes_after_a_moment_at_the_limit_of_threads() {
    // The limit does not apply to root. The call fails for other users, who need no change.
    let _ = set_thread_uid(Uid::from_raw(65_534));
    let limit = ThreadLimit::reach();
    let is_enforced = std::thread::Builder::new().spawn(|| {}).is_err();
    drop(limit);
    if !is_enforced {
        return skip::report("thread-limit");
    }

    run(notifications_resume());
    run(the_reload_of_certificates_resumes());
    run(the_snapshot_of_serf_resumes());
}
