//! Nodes that have seen many rotations or many former members, in virtual time.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use memberlist::{Builder, Config, Encryption};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{fingerprint, key, keyring};
use memberlist_tests::{Cluster, MAX_WAIT};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(300);
/// The limit for the records of members that have left, and again for those that have failed.
const MAX_EXPIRED: usize = 256;

fn with_short_timeout(config: &mut Config) {
    config.protocol.reconnect_timeout = RECONNECT_TIMEOUT;
}

fn hex(name: &str) -> String {
    name.bytes().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the names in the first member's `.members` file, except those that a later line drops.
fn stored_members(cluster: &Cluster) -> Vec<String> {
    let text = fs::read_to_string(cluster.keyring_file(0).with_extension("members")).unwrap();
    let last_lines: BTreeMap<_, _> = text.lines().filter_map(|it| it.split_once(' ')).collect();
    let kept = last_lines.into_iter().filter(|(_, rest)| *rest != "0 -");
    kept.map(|(name, _)| name.to_owned()).collect()
}

/// Writes the file of 0.1.6 after 600 crashes. The last name in it is that of a seed.
fn write_long_members_file(cluster: &Cluster, seed: SocketAddr) {
    let line = |name: &str, addr| format!("{} 0 {addr} {}\n", hex(name), fingerprint(1));
    let mut text: String = (0..600).map(|n| line(&format!("former{n}"), addr(1000 + n))).collect();
    text += &line("seed", seed);
    fs::write(cluster.keyring_file(0).with_extension("members"), text).unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_host_that_returns_after_seventy_rotations_brings_no_key_back() {
    let with_join_key = |config: &mut Config| {
        config.encryption.as_mut().unwrap().join_keys = vec![key(1)];
        config.seeds = [0, 1, 2, 3].map(|seed| addr(seed).to_string()).into();
    };
    let mut cluster = Cluster::in_memory(1).with_keyring_files(with_join_key).with_members(2).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    cluster.stop(1).await;
    for _ in 0..70 {
        cluster.keys(0).rotate().await.unwrap();
    }

    // Only hosts that have never had the old key remain.
    for (old, new) in [(0, 2), (2, 3)] {
        cluster.start_member(new).await;
        cluster.until_whole().await;
        sleep(20 * SECOND).await;
        cluster.stop(old).await;
    }

    cluster.start_member(1).await;
    cluster.until_whole().await;
    sleep(90 * SECOND).await;
    for member in [1, 3] {
        assert!(!cluster.held(member).contains(&fingerprint(2)), "member {member}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_members_file_stays_short_while_members_are_replaced() {
    let cluster = Cluster::in_memory(1).with_keyring_files(with_short_timeout);
    cluster.network().set_shows_crashes(true);
    let cluster = cluster.with_members(2).await;
    let live_and_end = async |number: usize| {
        let mut config = Config::lan(format!("worker{number}"));
        config.encryption = Some(Encryption::new(keyring(&[1])));
        let node = cluster.start_and_join(100 + number, Builder::new(config)).await;
        sleep(2 * SECOND).await;

        if number.is_multiple_of(2) {
            cluster.network().crash(node.addr());
        } else {
            node.leave(MAX_WAIT).await.unwrap();
        }
        node.shutdown().await;
    };

    for first in (0..3 * MAX_EXPIRED).step_by(6) {
        join_all((first..first + 6).map(live_and_end)).await;
        sleep(SECOND).await;
    }
    sleep(RECONNECT_TIMEOUT + 120 * SECOND).await;

    let mut former = stored_members(&cluster);
    former.retain(|name| *name != hex("n001"));
    assert_eq!(former.len(), 2 * MAX_EXPIRED);
}

#[tokio::test(start_paused = true)]
async fn a_long_members_file_shrinks_and_keeps_the_record_of_a_seed() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(with_short_timeout);
    write_long_members_file(&cluster, addr(1));
    cluster.start_member(0).await;
    sleep(180 * SECOND).await;

    let stored = stored_members(&cluster);
    assert_eq!(stored.len(), MAX_EXPIRED + 1);
    assert!(stored.contains(&hex("seed")));
}

#[tokio::test(start_paused = true)]
async fn no_record_is_dropped_before_all_seeds_are_resolved() {
    let with_unresolved_seed = |config: &mut Config| config.seeds.push("no address".to_owned());
    let mut cluster = Cluster::in_memory(1).with_keyring_files(with_unresolved_seed);
    write_long_members_file(&cluster, addr(7));
    cluster.start_member(0).await;
    sleep(600 * SECOND).await;
    assert_eq!(stored_members(&cluster).len(), 601);

    cluster.members[&0].set_seeds(addr(7)).unwrap();
    sleep(120 * SECOND).await;
    let stored = stored_members(&cluster);
    assert_eq!(stored.len(), MAX_EXPIRED + 1);
    assert!(stored.contains(&hex("seed")));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_leave_of_a_seed_counts_although_another_name_has_failed_at_its_address() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(with_short_timeout);
    for member in [0, 1, 2] {
        cluster.start_member(member).await;
    }
    cluster.until_whole().await;
    cluster.crash(1).await;
    sleep(60 * SECOND).await;

    let mut config = Config::lan("successor");
    config.encryption = Some(Encryption::new(keyring(&[1])));
    let successor = cluster.start_and_join(1, Builder::new(config)).await;
    sleep(2 * RECONNECT_TIMEOUT).await;
    successor.leave(MAX_WAIT).await.unwrap();
    successor.shutdown().await;
    sleep(120 * SECOND).await;

    cluster.keys(0).with_grace(Duration::ZERO).rotate_to(key(2)).await.unwrap();
    assert!(cluster.all_hold(&[fingerprint(2)]));
}
