//! A replicated map on member state. Every node has the whole map, and accepts writes at any time.
//!
//! A node publishes its writes in its member state, and merges the states of all members, so a
//! write also reaches nodes that join later or were cut off. When a member goes, the others publish
//! its entries.
//!
//! Writes of one key are ordered by a counter, and then by the writer's name, so the last writer
//! wins on all nodes, whatever the order of arrival. A deleted key leaves a tombstone, so that an
//! older write does not return.
//!
//! This is not a database:
//! - There is no consensus. Of two simultaneous writes of a key, one is lost without an error.
//! - Nothing is stored on disk, and tombstones stay for ever. The map must stay below 1 MiB.
//!
//! ```text
//! cargo run --release --example kv
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use memberlist::typed::msgpack;
use memberlist::{Config, Memberlist, StateChange};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

type Failure = Box<dyn Error + Send + Sync>;

/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(60);

/// One write. The highest entry of a key wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Entry {
    counter: u64,
    writer: String,
    /// `None` if the key was deleted.
    value: Option<String>,
}

/// A node and its map.
#[derive(Clone)]
struct Replica {
    node: Memberlist,
    entries: watch::Sender<BTreeMap<String, Entry>>,
}

impl Replica {
    async fn start(name: &str, seed: Option<&Self>) -> Result<Self, Failure> {
        let node = Memberlist::bind("127.0.0.1:0", Config::lan(name)).await?;
        if let Some(seed) = seed {
            node.join(seed.node.addr()).await?;
        }
        let replica = Self { node, entries: watch::Sender::default() };
        tokio::spawn(replica.clone().follow());
        Ok(replica)
    }

    /// Merges the writes of all members, until the node is shut down.
    async fn follow(self) {
        let mut watch = self.node.watch_state("");
        while let Some(changes) = watch.next().await {
            for change in changes {
                if let Err(error) = self.merge(change).await {
                    println!("ignored a change: {error}");
                }
            }
        }
    }

    async fn merge(&self, StateChange { key, value, .. }: StateChange) -> Result<(), Failure> {
        match (value, self.entry(&key)) {
            (Some(bytes), _) => self.keep_highest(key, msgpack::decode(&bytes)?),
            // The member is gone. Nodes that join later still need the entry.
            (None, Some(entry)) => self.node.set_state(key, msgpack::encode(&entry)?).await?,
            (None, None) => {}
        }
        Ok(())
    }

    fn keep_highest(&self, key: String, new: Entry) {
        self.entries.send_modify(|entries| {
            if entries.get(&key).is_none_or(|old| *old < new) {
                entries.insert(key, new);
            }
        });
    }

    fn entry(&self, key: &str) -> Option<Entry> {
        self.entries.borrow().get(key).cloned()
    }

    /// Writes a value. `None` deletes the key.
    async fn write(&self, key: &str, value: Option<&str>) -> Result<(), Failure> {
        let counter = self.entry(key).map_or(1, |entry| entry.counter.saturating_add(1));
        let entry =
            Entry { counter, writer: self.node.name().into(), value: value.map(Into::into) };
        self.node.set_state(key, msgpack::encode(&entry)?).await?;
        self.keep_highest(key.into(), entry);
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let a = Replica::start("a", None).await?;
    let b = Replica::start("b", Some(&a)).await?;
    let c = Replica::start("c", Some(&a)).await?;
    a.write("colour", Some("red")).await?;
    b.write("lunch", Some("soup")).await?;
    expect(
        "two writes have reached all nodes",
        &[&a, &b, &c],
        &[("colour", "red"), ("lunch", "soup")],
    )
    .await?;

    let poem = "and so on, ".repeat(500);
    b.write("colour", Some("green")).await?;
    b.write("poem", Some(&poem)).await?;
    c.write("lunch", None).await?;
    let map = [("colour", "green"), ("poem", &poem)];
    expect("a new value, a deletion and a large value have too", &[&a, &b, &c], &map).await?;

    b.node.leave(BOUND).await?;
    b.node.shutdown().await;
    let d = Replica::start("d", Some(&a)).await?;
    expect("the writer has left, and a new node has the whole map", &[&a, &c, &d], &map).await
}

/// Waits until all replicas have exactly these keys and values.
async fn expect(what: &str, replicas: &[&Replica], map: &[(&str, &str)]) -> Result<(), Failure> {
    let is_expected = |entries: &BTreeMap<String, Entry>| {
        let live =
            entries.iter().filter_map(|(key, entry)| Some((&**key, entry.value.as_deref()?)));
        live.eq(map.iter().copied())
    };
    for replica in replicas {
        let mut entries = replica.entries.subscribe();
        let waiting = timeout(BOUND, entries.wait_for(is_expected));
        drop(waiting.await.map_err(|_| format!("{what}: not within {BOUND:?}"))??);
    }
    println!("{}", what);
    Ok(())
}
