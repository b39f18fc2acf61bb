//! The cache of the example `replicas`.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::LinkConfig;
use memberlist_tests::cluster::builder;
use memberlist_tests::{Cluster, TestTransport};
use tokio::time::{Instant, sleep};

use super::{SECOND, cache, keys};

type Cache = Arc<cache::Cache<TestTransport>>;

async fn start_cache(cluster: &Cluster, number: usize) -> Cache {
    let (builder, requests) = builder(number).requests();
    let node = cluster.start_and_join(number, builder).await;
    if number > 0 {
        node.wait_until_settled(SECOND * 60).await.unwrap();
    }
    cache::Cache::start(node, requests)
}

/// Starts five caches that hold version 1 of each key.
async fn filled_caches(cluster: &Cluster) -> Vec<Cache> {
    let delay = SECOND / 500;
    cluster.network().set_default_link(LinkConfig {
        delay,
        jitter: delay,
        ..LinkConfig::default()
    });
    let mut caches = Vec::new();
    for number in 0..5 {
        caches.push(start_cache(cluster, number).await);
    }
    sleep(SECOND * 10).await;
    for key in keys() {
        assert!(caches[0].put(&key, (1, key.clone())).await);
    }
    caches
}

fn assert_three_copies(caches: &[Cache]) {
    for key in keys() {
        let has_key = |cache: &&Cache| cache.entries.lock().unwrap().contains_key(&key);
        assert_eq!(caches.iter().filter(has_key).count(), 3, "{key}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_cache_misses_no_read_while_four_members_join() {
    for (seed, gap) in [(1, Duration::ZERO), (2, SECOND * 7 / 10)] {
        let cluster = Cluster::in_memory(seed);
        let mut caches = filled_caches(&cluster).await;
        let end = Instant::now() + SECOND * 4 + gap * 3;
        let reads = Cell::new(0);
        // Each client reads old keys, and reads each of its writes at another member.
        let client = async |number: usize| {
            let mut old_keys = keys().collect::<Vec<_>>().into_iter().cycle().skip(number * 60);
            let reader = &caches[(number + 1) % 5];
            while Instant::now() < end {
                let new = format!("new/{number}/{}", reads.get());
                assert!(caches[number].put(&new, (1, new.clone())).await);
                let batch: Vec<_> = old_keys.by_ref().take(4).chain([new]).collect();
                let found = join_all(batch.iter().map(|key| reader.get(key))).await;
                for (key, entry) in batch.into_iter().zip(found) {
                    assert_eq!(entry, Some((1, key)), "seed {seed}");
                    reads.set(reads.get() + 1);
                }
                sleep(SECOND / 50).await;
            }
        };
        let joiner = async |index: u8| {
            sleep(gap * index.into()).await;
            start_cache(&cluster, 5 + usize::from(index)).await
        };
        let (_, joined) = tokio::join!(join_all((0..5).map(client)), join_all((0..4).map(joiner)));
        assert!(reads.get() > 1000, "only {} reads", reads.get());
        caches.extend(joined);
        // The clients have covered the whole hand-over.
        assert!(caches.iter().all(|cache| cache.node.placement("read").members().len() == 9));
        sleep(SECOND * 3).await;
        assert_three_copies(&caches);
        join_all(caches.iter().map(|cache| cache.node.shutdown())).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_without_holders_confirms_no_write() {
    let cache = start_cache(&Cluster::in_memory(1), 0).await;
    assert!(!cache.put("key", (1, "value".into())).await);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_cache_restores_three_copies_after_a_crash() {
    let cluster = Cluster::in_memory(1);
    let mut caches = filled_caches(&cluster).await;
    caches.pop().unwrap().node.shutdown().await;
    for key in keys() {
        assert_eq!(caches[0].get(&key).await, Some((1, key)));
    }
    sleep(SECOND * 30).await;
    assert_three_copies(&caches);
}
