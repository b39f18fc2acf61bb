//! Key rotations in virtual time, mostly with long delays between the members.
//!
//! Meanwhile other members rotate, join, cancel or leave. Each seed has other delays and another
//! time for that.

use std::time::Duration;

use memberlist::security::{KeySize, SecretKey};
use memberlist::transport::memory::LinkConfig;
use memberlist::{Builder, Config, Encryption, KeyFailure, KeysError, NodeState, WireFormat};
use memberlist_tests::keys::{fingerprint, held, key, keyring, keys};
use memberlist_tests::wait::until;
use memberlist_tests::{Cluster, TestNode};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Checks that all members can decrypt what the others encrypt.
fn check_no_member_is_cut_off(nodes: &[TestNode], what: &str) {
    let all: Vec<_> = nodes.iter().map(held).collect();
    let understood = |sealing: &Vec<_>| all.iter().all(|held| held.contains(&sealing[0]));
    assert!(all.iter().all(understood), "{what}: {all:?}");
}

/// The longest delay between members in milliseconds, and their settings for it.
type Distance = (u64, fn(&str) -> Config);
const FAR: Distance = (150, |name| Config::wan(name));
const NEAR: Distance = (3, |name| Config::lan(name));

async fn start_with_keys(
    cluster: &Cluster,
    (_, preset): Distance,
    name: &str,
    keys: &[u8],
) -> TestNode {
    let mut config = preset(name);
    config.encryption = Some(Encryption::new(keyring(keys)));
    cluster.start(Builder::new(config)).await
}

/// Starts members with these keys, and waits until they know each other. Then each link gets a
/// random delay.
async fn distant_members(
    distance: Distance,
    seed: u64,
    members: usize,
    keys: &[u8],
) -> (Cluster, Vec<TestNode>, StdRng) {
    let cluster = Cluster::in_memory(seed);
    let mut nodes = Vec::new();
    for i in 0..members {
        nodes.push(start_with_keys(&cluster, distance, &format!("n{i}"), keys).await);
    }
    for node in &nodes[1..] {
        node.join([nodes[0].addr().to_string()]).await.unwrap();
    }
    let agree = || nodes.iter().all(|node| node.alive_members().len() == members);
    until("they know each other", agree).await;
    let mut rng = StdRng::seed_from_u64(seed);
    let ms = Duration::from_millis;
    cluster
        .network()
        .set_default_link(LinkConfig { delay: ms(distance.0 / 2), ..Default::default() });
    for from in &nodes {
        for to in &nodes {
            let delay = ms(rng.random_range(1..distance.0));
            let link = LinkConfig { delay, jitter: ms(distance.0 / 4), ..Default::default() };
            cluster.network().set_link(from.addr(), to.addr(), link);
        }
    }
    (cluster, nodes, rng)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn simultaneous_rotations_cut_off_no_member() {
    for seed in 0..20 {
        // In half of the runs, the new keys are already installed, as after an earlier attempt.
        let all: &[u8] = if seed % 2 == 0 { &[1] } else { &[1, 2, 3] };
        let (_, nodes, mut rng) = distant_members(FAR, seed, 4, all).await;
        let wait = Duration::from_millis(rng.random_range(0..8000));
        let (one, other) = (keys(&nodes[0]), keys(&nodes[3]));
        let late = async {
            tokio::time::sleep(wait).await;
            other.rotate_to(key(3)).await
        };
        let ended = tokio::join!(one.rotate_to(key(2)), late);
        check_no_member_is_cut_off(&nodes, &format!("seed {seed}, {ended:?}"));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn simultaneous_rotations_succeed_if_they_are_repeated() {
    async fn until_done(node: &TestNode, wait: u64) {
        tokio::time::sleep(Duration::from_millis(wait)).await;
        for _ in 0..30 {
            let new = SecretKey::generate(KeySize::Bits256).unwrap();
            if keys(node).rotate_to(new).await.is_ok() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        panic!("the rotations always block each other");
    }
    for seed in 0..10 {
        let (_, nodes, mut rng) = distant_members(FAR, seed, 4, &[1]).await;
        let wait = rng.random_range(0..2000);
        tokio::join!(until_done(&nodes[0], 0), until_done(&nodes[3], wait));
        let primary = held(&nodes[0])[0];
        assert!(nodes.iter().all(|node| held(node) == [primary]), "seed {seed}");
    }
}

/// The node joins through another member, so that the rotating one receives the update late.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_joins_during_a_rotation_gets_the_new_key() {
    for seed in 0..30 {
        let (cluster, mut nodes, mut rng) = distant_members(NEAR, seed, 4, &[1]).await;
        // Shortly before the old key is removed.
        let wait = Duration::from_millis(rng.random_range(900..1100));
        let seed_addr = nodes[3].addr().to_string();
        let joining = async {
            tokio::time::sleep(wait).await;
            let joiner = start_with_keys(&cluster, NEAR, "joiner", &[1]).await;
            joiner.join([seed_addr]).await.is_ok().then_some(joiner)
        };
        let rotator = keys(&nodes[0]);
        let (ended, joiner) = tokio::join!(rotator.rotate_to(key(2)), joining);
        tokio::time::sleep(Duration::from_secs(30)).await;
        nodes.extend(joiner);
        if ended.is_err() {
            keys(&nodes[0]).rotate_to(key(2)).await.unwrap();
        }
        check_no_member_is_cut_off(&nodes, &format!("seed {seed}, {wait:?}, {ended:?}"));
        assert!(nodes.iter().all(|node| held(node)[0] == fingerprint(2)), "seed {seed}, {wait:?}");
    }
}

/// Messages that were encrypted with the old key have time to arrive, even if probes are off.
#[tokio::test(start_paused = true)]
async fn the_old_key_stays_for_a_while() {
    let cluster = Cluster::in_memory(1);
    let quiet = |name: &str| {
        let mut config = Config::lan(name);
        config.protocol.probe_interval = Duration::ZERO;
        config
    };
    let node = start_with_keys(&cluster, (1, quiet), "n0", &[1]).await;
    let began = tokio::time::Instant::now();
    keys(&node).rotate_to(key(2)).await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1));
}

/// The rotation was cancelled when some members had its key. Then another rotation replaced all
/// keys.
#[tokio::test(start_paused = true)]
async fn the_key_of_a_cancelled_rotation_is_not_used_again() {
    let (_, nodes, _) = distant_members(FAR, 1, 4, &[1]).await;
    // The members have no files, so a generated key must be forced.
    let has_begun = || nodes[1..].iter().any(|node| held(node).len() == 2);
    tokio::select! {
        _ = async { keys(&nodes[0]).forced().rotate().await } => panic!("the rotation ended before it was cancelled"),
        () = until("a member has the new key", has_begun) => {}
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(held(&nodes[0]), [fingerprint(1)]);
    let begun = nodes[1..].iter().find_map(|node| held(node).get(1).copied()).unwrap();
    keys(&nodes[1]).rotate_to(key(9)).await.unwrap();
    assert!(nodes.iter().all(|node| held(node) == [fingerprint(9)]));
    let (again, _) = keys(&nodes[0]).forced().rotate().await.unwrap();
    assert_ne!(again, begun);
}

/// The node still runs, and could return with the old key.
#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_is_reported_and_cannot_rotate() {
    let (_, nodes, _) = distant_members(FAR, 1, 3, &[1]).await;
    nodes[2].leave(Duration::from_secs(30)).await.unwrap();
    for refused in [
        keys(&nodes[2]).rotate_to(key(2)).await.map(drop),
        keys(&nodes[2]).activate(fingerprint(1)).await.map(drop),
        keys(&nodes[2]).remove(fingerprint(1)).await.map(drop),
    ] {
        assert_eq!(refused, Err(KeysError::Left));
    }
    let left = || nodes[0].member("n2").is_some_and(|n2| n2.state == NodeState::Left);
    until("n2 has left", left).await;
    let report = keys(&nodes[0]).with_grace(Duration::ZERO).rotate_to(key(2)).await.unwrap();
    let absent: Vec<_> = report.absent.iter().map(|id| id.as_str()).collect();
    assert_eq!(absent, ["n2"]);
    // It is still reported when its record has been reaped.
    until("n2 is reaped", || nodes[0].member("n2").is_none()).await;
    assert_eq!(keys(&nodes[0]).list().await.absent.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_keeps_changing_at_a_member_is_not_activated() {
    let cluster = Cluster::in_memory(1);
    let with_keys =
        |config: &mut Config| config.encryption = Some(Encryption::new(keyring(&[1, 2])));
    let nodes = cluster.joined_with(2, with_keys).await;
    let delay = Duration::from_millis(20);
    cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });
    let [first, second] = [&nodes[0], &nodes[1]].map(keys);

    let reinstalling = async {
        loop {
            second.remove_here(fingerprint(2)).await.unwrap();
            second.install_here(key(2)).await.unwrap();
            tokio::time::sleep(delay).await;
        }
    };
    tokio::select! {
        () = reinstalling => {}
        result = first.activate(fingerprint(2)) => assert_eq!(result, Err(KeysError::Unsettled)),
    }
    assert!(nodes.iter().all(|node| held(node)[0] == fingerprint(1)));
    assert!(first.activate(fingerprint(2)).await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn no_key_is_sent_to_a_member_in_the_hashicorp_format() {
    let configure = |config: &mut Config| {
        config.encryption = Some(Encryption::new(keyring(&[1])));
        config.protocol.wire_format = WireFormat::Hashicorp;
    };
    let nodes = Cluster::in_memory(1).joined_with(2, configure).await;

    let report = keys(&nodes[0]).install(key(2)).await;
    let failures = Vec::from_iter(report.failures().map(|(name, why)| (name.as_str(), why)));
    assert_eq!(failures, [("n1", &KeyFailure::NotNative)]);
    assert_eq!(held(&nodes[1]), [fingerprint(1)]);
}
