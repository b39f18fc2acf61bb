//! Joins.

use std::time::Duration;

use memberlist::address::AddressError;
use memberlist::{Builder, ExchangeError, JoinError, SeedError, SeedResult, Transport};
use tokio::io::AsyncReadExt;

use memberlist_tests::fake_peer::FakePeer;
use memberlist_tests::wait::{agree, until, within};
use memberlist_tests::{Cluster, Setup, TestNode, quick};

scenarios! {
    connections: [
        a_node_can_list_itself_as_a_seed,
        a_join_burst_converges,
        two_clusters_merge,
    ],
    general: [
        each_seed_has_its_own_result,
        a_dropped_join_closes_its_streams,
        failed_joins_return_typed_errors,
    ],
}

/// A deadline that no test reaches.
const NEVER: Duration = Duration::from_secs(3600);

fn error(result: &SeedResult) -> &ExchangeError {
    result.attempts[0].result.as_ref().unwrap_err()
}

fn seeds_of(results: &Result<Vec<SeedResult>, JoinError>) -> &[SeedResult] {
    match results {
        Ok(results) | Err(JoinError::NoneReached(results)) => results,
        Err(error) => panic!("{error}"),
    }
}

/// Starts a node whose streams do not time out.
async fn node_without_timeout(cluster: &Cluster, name: &str) -> TestNode {
    let mut config = quick(name);
    config.protocol.stream_timeout = NEVER;
    cluster.start(Builder::new(config)).await
}

/// Joins valid, dead, hostile and misspelt seeds at the same time. The seed that never answers does
/// not delay the others.
async fn each_seed_has_its_own_result(setup: Setup) {
    let cluster = Cluster::new(setup);
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let joiner = node_without_timeout(&cluster, "joiner").await;
    let silent = FakePeer::silent(cluster.dialler());
    let garbage = FakePeer::answering(cluster.dialler(), b"HTTP/1.1 400 Bad Request\r\n\r\n");
    let dead = cluster.unused_addr().await;

    let seeds = [
        silent.addr().to_string(),
        a.addr().to_string(),
        garbage.addr().to_string(),
        dead.to_string(),
        b.addr().to_string(),
        "[::1".to_owned(),
        format!("wrong-name/{}", a.addr()),
        format!("b/{}", b.addr()),
        a.addr().to_string(),
    ];
    let joining = {
        let (joiner, seeds) = (joiner.clone(), seeds.clone());
        tokio::spawn(async move { joiner.join(seeds).await })
    };
    // The join still waits for the silent seed.
    agree(&[&a, &b, &joiner]).await;
    silent.until_accepted(1).await;
    assert!(!joining.is_finished());
    drop(silent);

    let results = within("the join", joining).await.unwrap().unwrap();
    let given: Vec<_> = results.iter().map(|result| &result.seed).collect();
    assert_eq!(given, seeds.iter().collect::<Vec<_>>());
    let joined: Vec<_> = results.iter().map(SeedResult::is_joined).collect();
    assert_eq!(joined, [false, true, false, false, true, false, false, true, true]);
    let garbled = error(&results[2]);
    if setup.has_keys() {
        assert!(matches!(garbled, ExchangeError::Layer { .. }), "{garbled}");
    } else {
        assert!(matches!(garbled, ExchangeError::BadAnswer { .. }), "{garbled}");
    }
    assert!(has_no_listener(error(&results[3])), "{results:?}");
    let malformed = SeedError::Address(AddressError::Malformed {
        address: "[::1".to_owned(),
        fault: "the brackets do not match",
    });
    assert_eq!(results[5].error.as_ref().unwrap().to_string(), malformed.to_string());
    // The text has the expected name and the name of the node that answered.
    let wrong_name = error(&results[6]).to_string();
    let has_real_name = ["is a,", "a answered"].iter().any(|text| wrong_name.contains(text));
    assert!(wrong_name.contains("wrong-name") && has_real_name, "{wrong_name}");
    assert_eq!(results[1].attempts[0].addr, a.addr());
}

/// Returns whether the error fits an address at which nothing listens: TCP is refused, and QUIC
/// gets no answer.
fn has_no_listener(error: &ExchangeError) -> bool {
    matches!(error, ExchangeError::Io { .. } | ExchangeError::Timeout { .. })
}

/// The node itself keeps running.
async fn a_dropped_join_closes_its_streams(setup: Setup) {
    let cluster = Cluster::new(setup);
    let joiner = node_without_timeout(&cluster, "joiner").await;
    let fake = cluster.dialler();
    let seed = fake.advertise_addr().to_string();
    let joining = {
        let joiner = joiner.clone();
        tokio::spawn(async move { joiner.join([seed]).await })
    };
    let (mut stream, _) = within("the dial", fake.accept_stream()).await.unwrap();
    stream.read_u8().await.unwrap();
    joining.abort();
    // The read ends only if the node closes the stream.
    let mut rest = Vec::new();
    let _ = within("the end of the stream", stream.read_to_end(&mut rest)).await;

    let other = cluster.node("other").await;
    joiner.join([other.addr().to_string()]).await.unwrap();
    agree(&[&joiner, &other]).await;
}

/// Failed joins do not change the member table.
async fn failed_joins_return_typed_errors(setup: Setup) {
    let cluster = Cluster::new(setup);
    let node = cluster.node("a").await;
    let none: [&str; 0] = [];
    assert!(matches!(node.join(none).await, Err(JoinError::NoSeeds)));

    let long = format!("{}/10.0.0.1", "x".repeat(256));
    let bad = ["", "[::1", "/10.0.0.1", "10.0.0.1:65536", &long];
    let results = node.join(bad).await;
    for (seed, result) in bad.iter().zip(seeds_of(&results)) {
        let named = matches!(result.error, Some(SeedError::Name(_)));
        let malformed = matches!(result.error, Some(SeedError::Address(_)));
        assert!(named || malformed, "{seed}: {result:?}");
        assert_eq!(named, *seed == long);
        assert_eq!((result.attempts.len(), &*result.seed), (0, *seed));
    }

    let unresolved = node.join(["no-such-host.invalid:7946"]).await.unwrap_err();
    assert!(unresolved.to_string().contains("no-such-host.invalid"), "{unresolved}");
    let results = Err(unresolved);
    assert!(matches!(seeds_of(&results)[0].error, Some(SeedError::Resolve { .. })));

    let dead = cluster.unused_addr().await;
    let unanswered = node.join([dead.to_string()]).await;
    assert!(has_no_listener(error(&seeds_of(&unanswered)[0])), "{unanswered:?}");
    assert!(unanswered.unwrap_err().to_string().contains(&dead.to_string()));

    let mut config = quick("short-timeout");
    config.protocol.stream_timeout = Duration::from_millis(200);
    let short_timeout = cluster.start(Builder::new(config)).await;
    let silent = FakePeer::silent(cluster.dialler());
    let late = within("the timeout", short_timeout.join([silent.addr().to_string()])).await;
    assert!(matches!(error(&seeds_of(&late)[0]), ExchangeError::Timeout { .. }), "{late:?}");

    for node in [&node, &short_timeout] {
        assert_eq!((node.member_count(), node.known_members().len()), (1, 1));
    }
}

/// Nodes with shared settings have their own address among the seeds.
async fn a_node_can_list_itself_as_a_seed(setup: Setup) {
    let cluster = Cluster::new(setup);
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let seeds = [a.addr().to_string(), b.addr().to_string()];
    let results = within("the join of a", a.join(&seeds)).await.unwrap();
    assert_eq!(results.iter().map(SeedResult::is_own).collect::<Vec<_>>(), [true, false]);
    within("the join of b", b.join(&seeds)).await.unwrap();
    agree(&[&a, &b]).await;
    assert_eq!(a.local_member().unwrap().incarnation, 1);
    let alone = cluster.node("c").await;
    let result = within("the join of c to itself", alone.join([alone.addr().to_string()])).await;
    assert!(result.unwrap()[0].is_own());
    assert_eq!(alone.member_count(), 1);
}

/// Twenty nodes join one seed at the same moment.
async fn a_join_burst_converges(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = Vec::new();
    for i in 0..20 {
        nodes.push(cluster.node(&format!("n{i}")).await);
    }
    let seed = nodes[0].addr().to_string();
    let joins: Vec<_> = nodes[1..]
        .iter()
        .map(|node| {
            let (node, seed) = (node.clone(), seed.clone());
            tokio::spawn(async move { node.join([seed]).await.map(drop) })
        })
        .collect();
    for join in joins {
        within("a join", join).await.unwrap().unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

/// One member of the first cluster joins one member of the second.
async fn two_clusters_merge(setup: Setup) {
    let cluster = Cluster::new(setup);
    let one = cluster.joined(3).await;
    let others = [cluster.node("x").await, cluster.node("y").await];
    others[0].join([others[1].addr().to_string()]).await.unwrap();
    agree(&[&others[0], &others[1]]).await;
    others[1].join([one[2].addr().to_string()]).await.unwrap();
    let all: Vec<_> = one.iter().chain(&others).collect();
    agree(&all).await;
    until("all nodes have five members", || all.iter().all(|n| n.member_count() == 5)).await;
}
