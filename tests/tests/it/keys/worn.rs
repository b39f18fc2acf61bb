//! Keys that have encrypted too many messages in a cluster without a schedule, in virtual time.

use std::fs;
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Config, Finding};
use memberlist_tests::Cluster;
use memberlist_tests::keys::{fingerprint, key};
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);
const WORN: u64 = 1 << 30;
const LIMIT: u64 = 1 << 32;

fn with_join_key(config: &mut Config) {
    config.encryption.as_mut().unwrap().join_keys = vec![key(9)];
}

/// Starts members whose saved estimates for key 1 are `counts`. `prepare` runs just before each
/// member starts with its count.
async fn cluster_with(
    counts: [u64; 3],
    configure: impl Fn(&mut Config) + Send + Sync + 'static,
    prepare: impl Fn(&Cluster, usize),
) -> Cluster {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(configure).with_members(3).await;
    for (i, count) in counts.into_iter().enumerate() {
        cluster.crash(i).await;
        let history = format!("primary {} 0 {count}", fingerprint(1));
        fs::write(cluster.keyring_file(i).with_extension("history"), history).unwrap();
        prepare(&cluster, i);
        cluster.start_member(i).await;
        cluster.until_whole().await;
    }
    cluster
}

fn set_read_only(cluster: &Cluster, i: usize, is_read_only: bool) {
    let mut permissions = fs::metadata(cluster.keyring_file(i)).unwrap().permissions();
    permissions.set_readonly(is_read_only);
    fs::set_permissions(cluster.keyring_file(i), permissions).unwrap();
}

async fn is_reported_overused(cluster: &Cluster, i: usize) -> bool {
    let health = cluster.members[&i].health().await.unwrap();
    let is_reported = health.findings.contains(&Finding::KeyOverused);
    assert_eq!(health.is_healthy(), !is_reported, "{health}");
    is_reported
}

#[tokio::test(start_paused = true)]
async fn a_worn_key_is_replaced_once_and_keeps_a_day_of_grace() {
    let cluster = cluster_with([WORN; 3], with_join_key, |_, _| {}).await;
    sleep(MINUTE * 2).await;

    let new = cluster.primary(0);
    assert_ne!(new, fingerprint(1));
    for i in 0..3 {
        assert_eq!(cluster.stored(i), [new, fingerprint(1)]);
        let status = cluster.keys(i).status();
        assert_eq!(status.next_step_in.unwrap().as_secs().div_ceil(3600), 24);
        assert_eq!(status.overdue, None);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_usage_of_the_whole_cluster_starts_a_rotation() {
    for counts in [[0; 3], [0, 0, WORN + WORN / 2]] {
        let cluster = cluster_with(counts, with_join_key, |_, _| {}).await;
        // A manual rotation that is halfway through must stay as it is.
        for i in 0..3 {
            cluster.keys(i).install_here(key(2)).await.unwrap();
        }
        cluster.keys(0).activate_here(fingerprint(2)).await.unwrap();
        sleep(MINUTE * 15).await;

        let primaries = [0, 1, 2].map(|i| cluster.primary(i));
        assert_eq!(primaries, [2, 1, 1].map(fingerprint), "{counts:?}");
        let listed = cluster.keys(0).list().await;
        assert!(listed.expiring.is_empty() && listed.overdue.is_none(), "{listed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_without_the_join_key_prevents_the_rotation() {
    let all_but_one = |config: &mut Config| {
        if config.name != "n002" {
            with_join_key(config);
        }
    };
    let cluster = cluster_with([WORN; 3], all_but_one, |_, _| {}).await;
    sleep(MINUTE * 2).await;

    assert!((0..3).all(|i| cluster.stored(i) == [fingerprint(1)]));
    let overdue = cluster.keys(2).list().await.overdue.unwrap();
    assert!(overdue.contains("share no join key"), "{overdue}");
}

#[tokio::test(start_paused = true)]
async fn a_read_only_keyring_file_postpones_the_rotation() {
    // The first member takes the step, so it checks its own file without a request.
    for member in [0, 2] {
        let protect = |cluster: &Cluster, _| set_read_only(cluster, member, true);
        let cluster = cluster_with([WORN; 3], with_join_key, protect).await;
        sleep(MINUTE * 2).await;

        assert!(cluster.all_hold(&[1, 9].map(fingerprint)));
        let overdue = cluster.keys(1).list().await.overdue.unwrap();
        assert!(overdue.contains(&format!("keyring file: n00{member};")), "{overdue}");

        set_read_only(&cluster, member, false);
        let is_replaced = || (0..3).all(|i| cluster.primary(i) != fingerprint(1));
        cluster.until("the key is replaced", 600, is_replaced).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_beyond_its_limit_makes_the_node_unhealthy_until_it_is_replaced() {
    let cluster = cluster_with([LIMIT; 3], |_| {}, |_, _| {}).await;
    sleep(MINUTE * 11).await;
    assert!(cluster.all_hold(&[fingerprint(1)]));
    assert_eq!(cluster.keys(0).status().overdue, None);
    for i in 0..3 {
        assert!(is_reported_overused(&cluster, i).await);
    }

    cluster.keys(0).rotate().await.unwrap();
    for i in 0..3 {
        assert!(!is_reported_overused(&cluster, i).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_estimate_of_one_busy_member_does_not_make_it_unhealthy() {
    let cluster = cluster_with([0, 0, 2 * LIMIT], |_| {}, |_, _| {}).await;
    sleep(MINUTE).await;
    assert!(cluster.keys(2).status().primary_messages >= LIMIT);
    assert!(!is_reported_overused(&cluster, 2).await);
}

#[tokio::test(start_paused = true)]
async fn a_check_without_responses_reports_no_overuse() {
    let cluster = cluster_with([0, 0, 2 * LIMIT], |_| {}, |_, _| {}).await;
    let [a, b, busy] = [0, 1, 2].map(|i| cluster.members[&i].addr());
    let without_streams = LinkConfig { streams_ok: false, ..LinkConfig::default() };
    for other in [a, b] {
        cluster.network().set_link(busy, other, without_streams);
    }
    for _ in 0..25 {
        sleep(MINUTE).await;
        let health = cluster.members[&2].health().await.unwrap();
        assert!(!health.findings.contains(&Finding::KeyOverused));
    }
}
