//! Rotations in clusters that are large, merge, or keep replacing members, in virtual time.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Config, Encryption, KeysError};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{fingerprint, key, keys};
use memberlist_tests::transport::Traffic;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const MONTH: Duration = Duration::from_secs(30 * 86_400);

fn with_join_key(config: &mut Config) {
    config.encryption = Some(Encryption::from_join_key(key(1)));
}

fn monthly(config: &mut Config) {
    config.encryption.as_mut().unwrap().rotate_every = Some(MONTH);
}

fn monthly_with_join_key(config: &mut Config) {
    with_join_key(config);
    monthly(config);
}

/// Returns an empty cluster with round trips of 150 ms.
fn distant(configure: fn(&mut Config)) -> Cluster {
    let cluster = Cluster::in_memory(1).with_keyring_files(configure);
    let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    cluster
}

fn primaries(cluster: &Cluster) -> usize {
    cluster.members.keys().map(|i| cluster.primary(*i)).collect::<BTreeSet<_>>().len()
}

/// Rotates, and then removes an old key by hand.
async fn rotate_and_remove(node: TestNode) {
    keys(&node).rotate_to(key(3)).await.unwrap();
    keys(&node).with_grace(MONTH).rotate_to(key(4)).await.unwrap();
    keys(&node).remove(fingerprint(3)).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn old_keys_are_removed_while_members_keep_joining() {
    let mut cluster = distant(with_join_key).with_members(12).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();

    let commands = tokio::spawn(rotate_and_remove(cluster.members[&0].clone()));
    let began = Instant::now();
    let mut oldest = 2;
    while !commands.is_finished() {
        assert!(began.elapsed() < 90 * SECOND, "the commands have not ended");
        cluster.replace(oldest, oldest + 10).await;
        oldest += 1;
        sleep(SECOND / 2).await;
    }

    commands.await.unwrap();
    let has_only_new_key = || cluster.all_hold(&[fingerprint(4), fingerprint(1)]);
    cluster.until("the joiners have dropped the old keys", 30, has_only_new_key).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rotation_ends_while_members_keep_restarting() {
    let mut cluster = distant(with_join_key).with_members(12).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();

    let node = cluster.members[&0].clone();
    let rotation = tokio::spawn(async move { keys(&node).rotate_to(key(3)).await });
    let began = Instant::now();
    for member in (2..12).cycle().take_while(|_| !rotation.is_finished()) {
        assert!(began.elapsed() < 60 * SECOND, "the rotation has not ended");
        cluster.stop(member).await;
        cluster.start_member(member).await;
        sleep(SECOND / 4).await;
    }
    rotation.await.unwrap().unwrap();
}

/// Makes a suspicion last much longer than `stream_timeout`, as it does in a large cluster.
fn with_slow_detection(config: &mut Config) {
    with_join_key(config);
    config.protocol.suspicion_mult = 90;
    config.protocol.suspicion_max_timeout_mult = 1;
}

#[tokio::test(start_paused = true)]
async fn a_rotation_waits_for_a_suspect_and_a_list_does_not() {
    let mut cluster = distant(with_slow_detection).with_members(5).await;
    cluster.network().vanish(addr(4));
    cluster.crash(4).await;

    assert_eq!(cluster.keys(0).list().await.failures().count(), 1);
    let report = cluster.keys(0).rotate_to(key(2)).await.unwrap();
    assert_eq!(report.answers.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_step_that_runs_late_is_overdue_until_it_ends() {
    let mut cluster = distant(with_slow_detection).with_members(5).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    cluster.keys(0).with_grace(10 * SECOND).rotate_to(key(3)).await.unwrap();
    cluster.network().vanish(addr(4));
    cluster.crash(4).await;

    let overdue = || cluster.keys(0).status().overdue;
    cluster.until("the step is overdue", 80, || overdue().is_some()).await;
    let reason = overdue().unwrap();
    assert!(reason.contains("has been running") && reason.contains("n004"), "{reason}");

    cluster.until("the step has ended", 60, || overdue().is_none()).await;
    assert!(cluster.all_hold(&[fingerprint(3), fingerprint(1)]));
}

/// Returns the streams for each node of a removal that is due at every second member only.
async fn streams_of_removal(members: usize) -> usize {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(with_join_key);
    for even in (0..members).step_by(2) {
        cluster.start_member(even).await;
    }
    cluster.until_whole().await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    cluster.keys(0).with_grace(20 * SECOND).rotate_to(key(3)).await.unwrap();
    for odd in (1..members).step_by(2) {
        cluster.start_member(odd).await;
    }
    sleep(19 * SECOND).await;

    cluster.rules().start_recording();
    let is_removed = || cluster.all_hold(&[fingerprint(3), fingerprint(1)]);
    cluster.until("the old key is removed", 30, is_removed).await;
    let recording = cluster.rules().take_recording();
    recording.iter().filter(|(traffic, _)| *traffic == Traffic::Streams).count() / members
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_streams_of_a_step_for_each_node_do_not_grow_with_the_cluster() {
    let small = streams_of_removal(12).await;
    let large = streams_of_removal(40).await;
    assert!(small > 0 && large <= small + 2, "{small} and {large} streams for each node");
}

/// Returns the line of a `.members` file for a member that has just failed.
fn failed_line(number: usize, needed_key: u8) -> String {
    let name: String = format!("x{number:03}").bytes().map(|byte| format!("{byte:02x}")).collect();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    format!("{name} {now} {} {}\n", addr(100 + number), fingerprint(needed_key))
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_failed_members_keep_only_their_own_keys() {
    let mut cluster = distant(|_| {}).with_members(3).await;
    for new in [2, 3, 4] {
        cluster.keys(0).with_grace(MONTH).rotate_to(key(new)).await.unwrap();
    }

    // Only member 2 has the records, and only the last name needs key 2.
    cluster.stop(2).await;
    let text: String = (0..300).map(|number| failed_line(number, 1)).collect();
    let path = cluster.keyring_file(2).with_extension("members");
    fs::write(path, text + &failed_line(300, 2)).unwrap();
    cluster.start_member(2).await;
    cluster.until_whole().await;

    for needed in [1, 2] {
        let removed = cluster.keys(0).remove(fingerprint(needed)).await;
        assert!(matches!(removed, Err(KeysError::WouldLockOut { .. })), "key {needed}");
    }
    assert!(cluster.keys(0).remove(fingerprint(3)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_join_only_appends_to_the_members_file_and_outlasts_a_crash() {
    let mut cluster = distant(|_| {}).with_members(2).await;
    for member in [3, 4, 5] {
        cluster.start_member(member).await;
    }
    sleep(5 * SECOND).await;
    let path = cluster.keyring_file(0).with_extension("members");
    let before = fs::read_to_string(&path).unwrap();

    cluster.start_member(2).await;
    sleep(2 * SECOND).await;
    let after = fs::read_to_string(&path).unwrap();
    assert_eq!(after.strip_prefix(&before).map(|added| added.lines().count()), Some(1));

    for member in 0..6 {
        cluster.crash(member).await;
    }
    cluster.start_member(0).await;
    let error = cluster.keys(0).rotate().await.unwrap_err().to_string();
    assert!(error.contains("lock out the failed members n001, n002, n003"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_joined_only_itself_does_not_rotate() {
    let mut cluster = distant(|config| {
        with_join_key(config);
        config.encryption.as_mut().unwrap().rotate_every = Some(200 * SECOND);
    });
    cluster.start_member(0).await;
    cluster.members[&0].join(addr(0)).await.unwrap();
    sleep(300 * SECOND).await;

    assert_eq!(cluster.held(0), [fingerprint(1)]);
    assert!(cluster.keys(0).status().overdue.unwrap().contains("has reached no member"));
}

#[tokio::test(start_paused = true)]
async fn hosts_that_have_run_alone_bring_no_keys() {
    let mut cluster = distant(|config| {
        monthly_with_join_key(config);
        config.seeds.clear();
    });
    for member in 0..8 {
        cluster.start_member(member).await;
    }
    sleep(300 * SECOND).await;
    assert!(cluster.all_hold(&[fingerprint(1)]));

    for member in 1..8 {
        cluster.members[&member].join(addr(0)).await.unwrap();
    }
    let has_traffic_key = || cluster.all_hold(&[cluster.primary(0), fingerprint(1)]);
    cluster.until("all members have one traffic key", 130, has_traffic_key).await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_host_replaces_the_join_key_after_the_interval() {
    let mut cluster = distant(|config| {
        with_join_key(config);
        config.encryption.as_mut().unwrap().rotate_every = Some(600 * SECOND);
        config.seeds.clear();
    });
    cluster.start_member(0).await;
    cluster.until("the key is replaced", 610, || cluster.primary(0) != fingerprint(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_host_soon_replaces_a_key_that_it_cannot_send() {
    let mut cluster = distant(|config| {
        monthly(config);
        config.encryption.as_mut().unwrap().join_keys = vec![key(2)];
        config.seeds.clear();
    });
    cluster.start_member(0).await;
    cluster.until("the key is replaced", 130, || cluster.primary(0) != fingerprint(1)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn groups_that_have_rotated_apart_get_one_primary_key() {
    let mut cluster = distant(monthly_with_join_key);
    cluster.network().partition(&[0, 2, 4].map(addr), &[1, 3, 5].map(addr));
    for member in 0..6 {
        cluster.start_member(member).await;
    }
    sleep(300 * SECOND).await;
    assert_eq!(primaries(&cluster), 2);

    cluster.network().heal();
    cluster.until("all members have one primary key", 300, || primaries(&cluster) == 1).await;
    cluster.until_whole().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_group_that_has_missed_a_rotation_follows_within_the_grace_period() {
    let cluster = distant(monthly).with_members(6).await;
    cluster.network().partition(&[0, 2, 4].map(addr), &[1, 3, 5].map(addr));
    sleep(120 * SECOND).await;
    cluster.keys(0).with_grace(MONTH).rotate_to(key(2)).await.unwrap();

    cluster.network().heal();
    cluster.until("all members have one primary key", 300, || primaries(&cluster) == 1).await;
    assert_eq!(cluster.primary(1), fingerprint(2));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_schedule_does_not_interfere_with_steps_by_hand() {
    let cluster = distant(monthly).with_members(3).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    cluster.keys(0).install(key(3)).await;
    for member in 0..3 {
        cluster.keys(member).install_here(key(4)).await.unwrap();
    }
    cluster.keys(1).activate_here(fingerprint(4)).await.unwrap();
    sleep(400 * SECOND).await;

    assert_eq!([0, 1, 2].map(|i| cluster.primary(i)), [2, 4, 2].map(fingerprint));
    assert!(cluster.keys(0).list().await.expiring.is_empty());
}
