//! Clusters with a join key, in virtual time. Key 1 is the first join key.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use memberlist::memory::LinkConfig;
use memberlist::security::{Fingerprint, KeyringFile};
use memberlist::{Builder, Config, Encryption, Event, KeysError, WireFormat};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{fingerprint, key};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep, sleep_until};

const SECOND: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(60);

fn schedule(config: &mut Config, mut encryption: Encryption) {
    encryption.rotate_every = Some(INTERVAL);
    config.encryption = Some(encryption);
    config.protocol.reconnect_timeout = INTERVAL * 2;
}

fn with_join_key(config: &mut Config) {
    schedule(config, Encryption::from_join_key(key(1)));
}

/// Starts members without any file.
async fn start(members: usize) -> Cluster {
    let cluster = Cluster::in_memory(1).with_keyring_files(with_join_key);
    let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    cluster.with_members(members).await
}

fn common_primary(cluster: &Cluster) -> Option<Fingerprint> {
    let primaries: BTreeSet<_> = cluster.members.keys().map(|i| cluster.primary(*i)).collect();
    if primaries.len() == 1 { primaries.first().copied() } else { None }
}

/// Waits until all members encrypt with one key that is not this one.
async fn until_replaced(cluster: &Cluster, old: Fingerprint, seconds: u64) -> Fingerprint {
    let is_replaced = || common_primary(cluster).is_some_and(|key| key != old);
    cluster.until("the key is replaced", seconds, is_replaced).await;
    common_primary(cluster).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_replaces_the_join_key_soon_and_reports_that() {
    let cluster = start(3).await;
    let mut events = cluster.members[&2].subscribe();
    let new = until_replaced(&cluster, fingerprint(1), 30).await;

    let mut events = std::iter::from_fn(|| events.next().now_or_never()?);
    assert!(events.any(|event| event == Event::PrimaryKeyChanged(new)));
    let report = cluster.keys(1).list().await;
    assert_eq!(report.keys().into_keys().collect::<Vec<_>>(), [new]);
    assert_eq!(report.join_keys[&fingerprint(1)].len(), 3);
    assert!(report.has_common_join_key && report.unsaved.is_empty());
    assert!(!cluster.keys(1).status().is_unsaved);
}

#[tokio::test(start_paused = true)]
async fn all_hosts_join_again_after_a_restart_with_empty_disks() {
    let mut cluster = start(4).await;
    sleep(INTERVAL * 3).await;
    for i in 0..4 {
        cluster.crash(i).await;
    }
    for i in (0..4).rev() {
        cluster.start_member(i).await;
    }
    cluster.until_whole().await;
    until_replaced(&cluster, fingerprint(1), 30).await;
}

#[tokio::test(start_paused = true)]
async fn a_grace_period_ends_on_time_although_the_first_member_lacks_the_old_key() {
    let mut cluster = start(3).await;
    let old = until_replaced(&cluster, fingerprint(1), 30).await;
    let new = until_replaced(&cluster, old, 90).await;
    let grace_ends_at = Instant::now() + INTERVAL / 2;

    sleep(SECOND * 10).await;
    cluster.stop(0).await;
    cluster.start_member(0).await;
    cluster.until("the member has the key", 10, || cluster.primary(0) == new).await;
    assert!(!cluster.held(0).contains(&old));
    assert!(cluster.held(1).contains(&old));

    sleep_until(grace_ends_at).await;
    cluster.until("the old key is removed", 20, || cluster.all_hold(&[new, fingerprint(1)])).await;
}

#[tokio::test(start_paused = true)]
async fn no_command_removes_or_sends_a_join_key() {
    let mut cluster = start(3).await;
    until_replaced(&cluster, fingerprint(1), 30).await;
    let rejected = Err(KeysError::JoinKey(fingerprint(1)));
    assert_eq!(cluster.keys(0).forced().remove(fingerprint(1)).await, rejected);
    assert_eq!(cluster.keys(0).activate(fingerprint(1)).await, rejected);
    assert_eq!(cluster.keys(0).rotate_to(key(1)).await, rejected);

    cluster.keys(0).set_join_keys(key(1), [key(2)]).unwrap();
    cluster.keys(0).install(key(2)).await;
    assert!(!cluster.held(1).contains(&fingerprint(2)));

    // A failed member does not block a rotation by hand either.
    cluster.crash(2).await;
    cluster.until_whole().await;
    let (new, _) = cluster.keys(1).rotate().await.unwrap();
    assert_eq!(cluster.held(1), [new, fingerprint(1)]);
    cluster.start_member(2).await;
    cluster.until("the member has the key", 10, || cluster.primary(2) == new).await;
}

/// Members without the join key remove it like any other key, as earlier releases do.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_join_key_is_switched_on_by_a_rolling_restart() {
    let upgraded = Arc::new(Mutex::new(false));
    let is_upgraded = Arc::clone(&upgraded);
    let configure = move |config: &mut Config| {
        let mut encryption = config.encryption.take().unwrap();
        if *is_upgraded.lock().unwrap() {
            encryption.join_keys = vec![key(1)];
        }
        schedule(config, encryption);
    };
    let mut cluster = Cluster::in_memory(1).with_keyring_files(configure).with_members(3).await;

    *upgraded.lock().unwrap() = true;
    for i in [2, 1, 0] {
        cluster.stop(i).await;
        cluster.start_member(i).await;
        cluster.until_whole().await;
        sleep(INTERVAL * 2).await;
        assert!(cluster.held(2).contains(&fingerprint(1)));
        assert!(!cluster.stored(i).contains(&fingerprint(1)));
    }

    // The new member's file has only the join key.
    cluster.start_member(3).await;
    cluster.until_whole().await;
    until_replaced(&cluster, fingerprint(1), 10).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_join_key_excludes_a_member_that_has_the_old_one_and_still_runs() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    KeyringFile::save(&secret, &[key(1)]).unwrap();
    let path = secret.clone();
    let configure = move |config: &mut Config| {
        if config.name == "n003" {
            with_join_key(config);
        } else {
            schedule(config, Encryption::from_join_key_file(&path).unwrap());
        }
    };
    let mut cluster = Cluster::in_memory(1).with_keyring_files(configure).with_members(4).await;
    until_replaced(&cluster, fingerprint(1), 30).await;

    for edit in [&[1, 2][..], &[2, 1], &[2]] {
        KeyringFile::save(&secret, &Vec::from_iter(edit.iter().map(|n| key(*n)))).unwrap();
        let wanted = Vec::from_iter(edit.iter().map(|n| fingerprint(*n)));
        let has_arrived = || (0..3).all(|i| cluster.keys(i).join_keys() == wanted);
        cluster.until("the edit has arrived", 3, has_arrived).await;
    }
    let excluded = cluster.members.remove(&3).unwrap();
    assert_eq!(excluded.member_count(), 4);

    let report = cluster.keys(0).forced().activate(fingerprint(2)).await.unwrap();
    assert_eq!(Vec::from_iter(report.failures().map(|(name, _)| name.as_str())), ["n003"]);
    assert!(cluster.all_hold(&[fingerprint(2)]));
    until_replaced(&cluster, fingerprint(2), 120).await;
    cluster.start_member(4).await;
    for _ in 0..INTERVAL.as_secs() * 3 {
        let stolen = excluded.keys().unwrap().local();
        assert!(stolen.iter().all(|it| !cluster.held(0).contains(&it.fingerprint)));
        sleep(SECOND).await;
    }
    cluster.until_whole().await;
    assert_eq!(excluded.member_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_broken_file_keeps_the_join_keys_and_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    let text = |n| format!("\u{feff}[\r\n\"{}\"\r\n]\r\n", key(n).to_base64().as_str());
    fs::write(&secret, text(1)).unwrap();
    let mut config = Config::lan("a");
    config.encryption = Some(Encryption::from_join_key_file(&secret).unwrap());
    let cluster = Cluster::in_memory(1);
    let node = cluster.start(Builder::new(config)).await;
    let keys = node.keys().unwrap();

    fs::write(&secret, "[").unwrap();
    sleep(SECOND * 2).await;
    assert_eq!(keys.join_keys(), [fingerprint(1)]);
    assert!(keys.status().reload_error.is_some());

    fs::write(&secret, text(2)).unwrap();
    sleep(SECOND * 2).await;
    assert_eq!(Vec::from_iter(keys.local().iter().map(|it| it.fingerprint)), [fingerprint(2)]);
    assert_eq!(keys.status().reload_error, None);
}

#[test]
fn formats_with_go_nodes_reject_a_join_key() {
    for format in [WireFormat::Hashicorp, WireFormat::Mixed] {
        let mut config = Config::lan("a");
        config.encryption = Some(Encryption::from_join_key(key(1)));
        config.protocol.wire_format = format;
        let error = config.validate().unwrap_err().to_string();
        assert!(error.contains("join_keys"), "{error}");
    }
}

/// A cluster in which hosts come and go, and what an observer has seen of its keys.
struct Turnover {
    cluster: Cluster,
    rng: StdRng,
    next_host: usize,
    replaced: usize,
    /// The primary keys of member 0 so far.
    primaries: BTreeSet<Fingerprint>,
    rotated_at: Instant,
}

impl Turnover {
    /// Lets a second pass, and checks the keyrings.
    async fn tick(&mut self) {
        sleep(SECOND).await;
        let primary = self.cluster.primary(0);
        if primary != fingerprint(1) && self.primaries.insert(primary) {
            self.rotated_at = Instant::now();
        }
        assert!(
            self.rotated_at.elapsed() < INTERVAL * 2,
            "rotation {} is late",
            self.primaries.len()
        );

        // The join key, and two keys from each side of the partition, and the next one.
        let longest = self.cluster.members.keys().map(|i| self.cluster.held(*i).len()).max();
        assert!(longest <= Some(6), "a keyring has {longest:?} keys");
    }

    async fn run_until(&mut self, end: Instant) {
        while Instant::now() + SECOND < end {
            self.tick().await;
        }
        sleep_until(end).await;
    }

    /// Replaces the oldest host that is no seed, or a seed at its address. Every second host
    /// crashes.
    async fn replace_host(&mut self) {
        let is_seed = self.replaced % 10 == 9;
        let old = if is_seed {
            self.replaced / 10 % 2
        } else {
            *self.cluster.members.keys().nth(2).unwrap()
        };
        // The shift after 20 hosts lets the seeds crash too.
        let crashes = self.replaced % 2 == self.replaced / 20 % 2;
        if crashes {
            self.cluster.network().vanish(addr(old));
            self.cluster.crash(old).await;
        } else {
            self.cluster.stop(old).await;
        }
        self.replaced += 1;

        let new = if is_seed { old } else { self.next_host };
        self.next_host += 1;
        let witness = *self.cluster.members.keys().choose(&mut self.rng).unwrap();
        self.cluster.start_member(new).await;
        let cluster = &self.cluster;
        let name = cluster.members[&new].name();
        let has_joined = || {
            cluster.members[&witness].member(name).is_some_and(|it| it.state.is_live())
                && cluster.members[&new].member_count() >= cluster.members.len()
                && cluster.primary(new) == cluster.primary(witness)
        };
        cluster.until(&format!("{name} has joined"), 10, has_joined).await;
    }

    /// Separates the seeds, each with half of the members, for longer than `reconnect_timeout`.
    async fn partition(&mut self) {
        let numbers = self.cluster.members.keys().copied();
        let (even, odd): (Vec<_>, Vec<_>) = numbers.partition(|i| i % 2 == 0);
        let addrs = |side: Vec<usize>| Vec::from_iter(side.into_iter().map(addr));
        self.cluster.network().partition(&addrs(even), &addrs(odd));
        self.run_until(Instant::now() + INTERVAL * 4).await;
        let other_side = self.cluster.held(1);
        assert!(
            self.cluster.held(0).iter().all(|it| *it == fingerprint(1) || !other_side.contains(it))
        );

        self.cluster.network().heal();
        let deadline = Instant::now() + INTERVAL * 3;
        let count = self.cluster.members.len();
        while self.cluster.members.values().any(|node| node.alive_members().len() != count)
            || common_primary(&self.cluster).is_none()
        {
            assert!(Instant::now() < deadline, "the sides have not merged");
            self.tick().await;
        }
    }
}

/// Replaces a host about once in each interval, with a partition after half of the rotations.
async fn rotate_under_turnover(members: usize, rotations: usize) {
    let mut run = Turnover {
        cluster: start(members).await,
        rng: StdRng::seed_from_u64(1),
        next_host: members,
        replaced: 0,
        primaries: BTreeSet::new(),
        rotated_at: Instant::now(),
    };
    let began = Instant::now();
    for goal in [rotations / 2, rotations] {
        while run.primaries.len() < goal {
            let end = Instant::now() + INTERVAL * 5 / 6;
            run.replace_host().await;
            run.run_until(end).await;
        }
        if goal < rotations {
            run.partition().await;
        }
    }
    assert!(run.replaced >= rotations * 2 / 3, "{} hosts were replaced", run.replaced);
    assert!(began.elapsed() > INTERVAL * (rotations as u32 - 3), "the key was replaced too often");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn six_members_rotate_under_turnover() {
    rotate_under_turnover(6, 20).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes: .ci/full keys"]
async fn twenty_members_rotate_a_hundred_times_under_turnover() {
    rotate_under_turnover(20, 100).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_reaches_a_member_that_has_met_the_caller_under_the_join_key() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|config| {
        config.encryption = Some(Encryption::from_join_key(key(1)));
        config.seeds.clear();
    });
    cluster.start_member(0).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();

    cluster.start_member(1).await;
    let _messages = cluster.start_member(2).await;
    let caller = &cluster.members[&1];
    caller.join(addr(2)).await.unwrap();
    let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
    cluster.network().set_link(addr(1), addr(2), link);
    cluster.network().set_link(addr(0), addr(2), link);

    let mut events = caller.subscribe();
    let calling = async {
        while events.next().await.unwrap() != Event::PrimaryKeyChanged(fingerprint(2)) {}
        assert_eq!(cluster.primary(2), fingerprint(1));
        caller.send_reliable("n002", "hello").await.unwrap();
    };
    let (joined, ()) = tokio::join!(caller.join(addr(0)), calling);
    joined.unwrap();
}
