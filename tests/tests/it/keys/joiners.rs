//! A host has the current keys before it is a member, in virtual time. Key 1 is the join key.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::security::KeyringFile;
use memberlist::transport::lock;
use memberlist::{Builder, Config, Delegate, Encryption, Event, Node, Peer, Refusal, RemoteRecord};
use memberlist_tests::cluster::{addr, with_reader};
use memberlist_tests::keys::{encrypted, fingerprint, held, key, keyring, keys};
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(150);
const LONG_GRACE: Duration = Duration::from_secs(9000);
const MEMBERS: usize = 6;
/// The hosts that `admit_alive` and `admit_merge` reject.
const NOT_ALIVE: usize = 90;
const NOT_MERGED: usize = 91;

struct Gate;

impl Delegate for Gate {
    fn notify_message(&self, _: memberlist::UserMessage) {}

    fn admit_alive(&self, node: &Node) -> Result<(), Refusal> {
        if node.addr == addr(NOT_ALIVE) { Err(Refusal("no".into())) } else { Ok(()) }
    }

    fn admit_merge(&self, _: &Peer, records: &[RemoteRecord]) -> Result<(), Refusal> {
        let is_rejected = records.iter().any(|record| record.node.addr == addr(NOT_MERGED));
        if is_rejected { Err(Refusal("no".into())) } else { Ok(()) }
    }
}

/// The results of all calls, and an error for each suspicion.
type Outcomes = Arc<Mutex<Vec<Result<(), String>>>>;

/// A distant cluster whose applications call each member at its `Joined` event.
struct Site {
    cluster: Cluster,
    outcomes: Outcomes,
}

fn join_key() -> Encryption {
    Encryption::from_join_key(key(1))
}

impl Site {
    /// Starts the members, and rotates to key 2.
    async fn rotated(seed: u64) -> Self {
        let mut site = Self { cluster: Cluster::in_memory(seed), outcomes: Outcomes::default() };
        let link = LinkConfig { delay: ROUND_TRIP / 2, ..LinkConfig::default() };
        site.cluster.network().set_default_link(link);

        for number in 0..MEMBERS {
            site.add(number).await;
        }
        site.cluster.until_whole().await;
        site.cluster.keys(0).rotate_to(key(2)).await.unwrap();
        lock(&site.outcomes).clear();
        site
    }

    /// Starts a host without seeds.
    async fn start(&mut self, number: usize, encryption: Encryption) -> TestNode {
        let mut config = Config::wan(format!("n{number}"));
        config.encryption = Some(encryption);
        let builder = if number < MEMBERS {
            Builder::new(config).delegate(Gate)
        } else {
            with_reader(config)
        };
        let (builder, mut requests) = builder.requests();
        let node = self.cluster.start_at(addr(number), builder).await;

        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                request.respond("ok");
            }
        });
        tokio::spawn(call_joiners(node.clone(), Arc::clone(&self.outcomes)));
        self.cluster.members.insert(number, node.clone());
        node
    }

    /// Starts a host that has only the join key, and whose seed is member 0.
    async fn add(&mut self, number: usize) {
        self.start(number, join_key()).await.set_seeds(addr(0)).unwrap();
    }

    /// Waits until the calls have ended, and checks them and the primary keys.
    async fn assert_unnoticed(&self) {
        self.cluster.until_whole().await;
        sleep(10 * SECOND).await;

        let outcomes = lock(&self.outcomes);
        let errors: Vec<_> = outcomes.iter().filter(|outcome| outcome.is_err()).collect();
        assert!(errors.is_empty(), "{errors:#?}");
        assert!(outcomes.len() >= 2 * MEMBERS, "only {} calls have ended", outcomes.len());
        for number in self.cluster.members.keys() {
            assert_eq!(self.cluster.primary(*number), self.cluster.primary(1), "n{number}");
        }
    }

    /// Joins with one key, and checks that the host has exactly the `expected` keys, the primary
    /// first.
    async fn assert_given(&mut self, number: usize, has: u8, expected: &[u8]) {
        let encryption = if has == 1 { join_key() } else { Encryption::new(keyring(&[has])) };
        let node = self.start(number, encryption).await;
        let joined = node.join(addr(0)).await;

        for wait in [Duration::ZERO, 20 * SECOND] {
            sleep(wait).await;
            let held = held(&node);
            let number_of = |held| (1..10).find(|number| fingerprint(*number) == held).unwrap();
            let mut numbers: Vec<u8> = held.into_iter().map(number_of).collect();
            numbers[1..].sort_unstable();
            assert_eq!(numbers, expected, "n{number} after {wait:?}: {joined:?}");
        }
        self.cluster.stop(number).await;
        self.cluster.until_whole().await;
    }
}

async fn call_joiners(node: TestNode, outcomes: Outcomes) {
    let mut events = node.subscribe();
    while let Some(event) = events.next().await {
        match event {
            Event::Joined(member) => {
                tokio::spawn(call(node.clone(), member.id().to_string(), Arc::clone(&outcomes)));
            }
            Event::Suspected(member) => {
                lock(&outcomes).push(Err(format!("{} is suspect", member.id())))
            }
            _ => {}
        }
    }
}

async fn call(node: TestNode, to: String, outcomes: Outcomes) {
    let (message, request) =
        tokio::join!(node.send_reliable(&to, "hello"), node.request(&to, "hello", 5 * SECOND));
    lock(&outcomes).push(message.map_err(|error| error.to_string()));
    lock(&outcomes).push(request.map(drop).map_err(|error| error.to_string()));
}

#[tokio::test(start_paused = true)]
async fn a_joiner_can_be_called_at_once() {
    let mut site = Site::rotated(1).await;
    site.add(MEMBERS).await;
    site.assert_unnoticed().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn thirty_joiners_cause_no_suspicion() {
    let mut site = Site::rotated(1).await;
    for number in MEMBERS..MEMBERS + 30 {
        site.add(number).await;
    }
    site.assert_unnoticed().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_host_can_join_at_each_moment_of_a_rotation() {
    for moment in 0..30 {
        let mut site = Site::rotated(moment.into()).await;
        let rotating = site.cluster.members[&3].clone();
        let rotation = async {
            sleep(SECOND).await;
            keys(&rotating).rotate().await.unwrap();
        };
        let join = async {
            sleep(SECOND / 4 * moment).await;
            site.add(MEMBERS).await;
        };
        tokio::join!(rotation, join);
        site.assert_unnoticed().await;

        for node in site.cluster.members.values() {
            node.shutdown().await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_joiner_gets_only_the_keys_that_it_may_have() {
    let mut site = Site::rotated(1).await;
    site.cluster.keys(0).rotate_to(key(3)).await.unwrap();
    site.assert_given(10, 3, &[3]).await;

    // Key 2 is removed, and key 3 is in its grace period.
    site.cluster.keys(0).with_grace(LONG_GRACE).rotate_to(key(4)).await.unwrap();
    site.assert_given(11, 1, &[4, 1]).await;
    site.assert_given(12, 3, &[4, 3]).await;
    site.assert_given(13, 2, &[2]).await;
    site.assert_given(NOT_ALIVE, 1, &[1]).await;
    site.assert_given(NOT_MERGED, 1, &[1]).await;

    assert!(site.cluster.keys(0).install(key(5)).await.is_complete());
    site.assert_given(14, 1, &[4, 1, 5]).await;
    site.assert_given(15, 4, &[4, 5]).await;

    // A key that was installed by hand never travels.
    for number in 0..MEMBERS {
        site.cluster.keys(number).install_here(key(6)).await.unwrap();
    }
    site.assert_given(16, 1, &[4, 1, 5]).await;
    site.cluster.keys(0).activate(fingerprint(6)).await.unwrap();
    site.assert_given(17, 1, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn an_older_key_costs_a_join_one_round_trip() {
    let mut site = Site::rotated(1).await;
    site.cluster.keys(0).with_grace(LONG_GRACE).rotate_to(key(3)).await.unwrap();

    let current = Encryption::new(keyring(&[3]));
    let older = Encryption::new(keyring(&[2]));
    for (number, encryption, expected) in [(10, current, 3), (11, older, 4), (12, join_key(), 4)] {
        let node = site.start(number, encryption).await;
        let began = Instant::now();
        node.join(addr(0)).await.unwrap();
        assert_eq!(began.elapsed().as_millis() / ROUND_TRIP.as_millis(), expected, "n{number}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_outdated_keyring_file_is_current_when_the_join_returns() {
    for (grace, join_keys) in [(LONG_GRACE, vec![]), (Duration::ZERO, vec![key(1)])] {
        let mut site = Site::rotated(1).await;
        site.cluster.keys(0).with_grace(grace).rotate_to(key(3)).await.unwrap();

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keyring");
        let mut encryption = Encryption::from_file(&path, vec![key(2)]).unwrap();
        encryption.join_keys = join_keys;
        site.start(MEMBERS, encryption).await.join(addr(0)).await.unwrap();

        assert_eq!(KeyringFile::load(&path).unwrap().keys[0], key(3));
        site.assert_unnoticed().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_that_accepts_no_streams_gets_each_key() {
    let mut site = Site::rotated(1).await;
    site.cluster.rules().block_dials_to(addr(MEMBERS));
    let node = site.start(MEMBERS, join_key()).await;
    node.join(addr(0)).await.unwrap();
    assert_eq!(held(&node)[0], fingerprint(2));

    // No request reaches the host, so it fetches the key after its first mismatch.
    assert!(!site.cluster.keys(0).install(key(3)).await.is_complete());
    site.cluster.keys(0).forced().activate(fingerprint(3)).await.unwrap();
    site.cluster.until("the host has the key", 10, || held(&node).contains(&fingerprint(3))).await;
}

#[tokio::test(start_paused = true)]
async fn the_only_seed_returns_with_the_hosts_that_have_joined_it_meanwhile() {
    let mut site = Site::rotated(1).await;
    site.cluster.stop(0).await;
    site.cluster.stop(5).await;

    // The partition only delays the next seed check.
    let apart = [0, 5, 6];
    site.cluster.network().partition(&apart.map(addr), &[1, 2, 3, 4].map(addr));
    for number in apart {
        site.add(number).await;
    }
    sleep(3 * SECOND).await;
    assert_eq!(site.cluster.members[&0].member_count(), apart.len());

    site.cluster.network().heal();
    site.assert_unnoticed().await;
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_a_member_joins_gets_the_key_of_a_running_rotation() {
    let mut site = Site::rotated(1).await;
    assert!(site.cluster.keys(0).install(key(3)).await.is_complete());

    let current = Encryption::new(keyring(&[2]));
    let seed = site.start(MEMBERS, current).await;
    site.cluster.members[&1].join(addr(MEMBERS)).await.unwrap();
    assert_eq!(held(&seed), [2, 3].map(fingerprint));
}

#[tokio::test(start_paused = true)]
async fn a_seed_gets_the_key_of_a_rotation_that_begins_during_the_dial() {
    let mut site = Site::rotated(1).await;
    let seed = site.start(MEMBERS, Encryption::new(keyring(&[2]))).await;
    site.cluster.network().block(addr(1), addr(MEMBERS));

    let installing = async {
        assert!(site.cluster.keys(0).install(key(3)).await.is_complete());
        site.cluster.network().heal();
    };
    let (joined, ()) = tokio::join!(site.cluster.members[&1].join(addr(MEMBERS)), installing);
    joined.unwrap();
    assert_eq!(held(&seed), [2, 3].map(fingerprint));
}

#[tokio::test(start_paused = true)]
async fn a_seed_with_room_for_one_stream_gets_the_key_of_a_running_rotation() {
    let site = Site::rotated(1).await;
    assert!(site.cluster.keys(0).install(key(3)).await.is_complete());

    let mut config = encrypted("seed", &[2]);
    config.max_inbound_streams = 1;
    let seed = site.cluster.start_at(addr(MEMBERS), Builder::new(config)).await;
    site.cluster.members[&1].join(addr(MEMBERS)).await.unwrap();
    assert_eq!(held(&seed), [2, 3].map(fingerprint));
}

#[tokio::test(start_paused = true)]
async fn a_call_reaches_a_member_that_has_joined_just_before_an_activation() {
    let cluster = Cluster::in_memory(1);
    let caller = cluster.start_at(addr(0), Builder::new(encrypted("caller", &[1]))).await;
    let (builder, mut messages) = Builder::new(encrypted("late", &[1])).messages();
    let late = cluster.start_at(addr(1), builder).await;

    assert!(keys(&caller).install(key(2)).await.is_complete());
    caller.join(addr(1)).await.unwrap();
    keys(&caller).activate_here(fingerprint(2)).await.unwrap();
    assert_eq!(held(&late), [fingerprint(1)]);

    caller.send_reliable("late", "hello").await.unwrap();
    assert_eq!(messages.next().await.unwrap().payload, "hello");
}
