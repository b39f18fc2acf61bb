//! A replicated cache. It needs the cargo feature `typed`.
//!
//! - The writer chooses the version. With several writers of one key, use the time of day or a
//!   counter that they share.
//! - A read waits for all three owners. If a host is lost, reads of its keys take 1 s, and `put`
//!   returns `false` for them, until the member is declared dead.
//! - A failed pull is repeated only at the next snapshot. The new member still gets each entry,
//!   unless its pulls from all three holders fail.
//! - An answer may have 20 MiB and take 1 s. Pull a larger cache in pages, and only if the member
//!   has gained keys.
//!
//! A cluster's first member sets `read`, and starts serving reads, 2 s after it starts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use memberlist::typed::msgpack::{decode, encode};
use memberlist::{IncomingRequests, Memberlist, StateError, Transport};

const REPLICAS: usize = 3;
/// The first request to a member takes three round trips, which must fit this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A version and a value. The highest version wins.
pub type Entry = (u64, String);

#[derive(serde::Serialize, serde::Deserialize)]
enum Call {
    Get(String),
    Put(String, Entry),
    Pull,
}

pub struct Cache<T: Transport> {
    pub node: Memberlist<T>,
    pub entries: Mutex<BTreeMap<String, Entry>>,
    /// The number of members in the last snapshot of the flag `read`.
    readers: Mutex<usize>,
}

impl<T: Transport> Cache<T> {
    /// Starts the cache on a node that has joined its cluster.
    pub fn start(node: Memberlist<T>, requests: IncomingRequests) -> Arc<Self> {
        let cache = Arc::new(Self { node, entries: Mutex::default(), readers: Mutex::default() });
        tokio::spawn(cache.clone().serve(requests));
        let handing_over = cache.clone().hand_over();
        tokio::spawn(async move {
            match handing_over.await {
                Ok(()) | Err(StateError::Closed) => {}
                Err(error) => eprintln!("the cache could not set a flag: {error}"),
            }
        });
        cache
    }

    /// Returns the newest entry, or `None` if no owner has one or answers.
    pub async fn get(&self, key: &str) -> Option<Entry> {
        let owners = self.node.placement("read").owners(key, REPLICAS);
        let calls = owners.iter().map(|owner| self.call(owner.name(), Call::Get(key.into())));
        join_all(calls).await.into_iter().flatten().max()?
    }

    /// Returns whether the entry has holders, and all of them have stored it.
    pub async fn put(&self, key: &str, entry: Entry) -> bool {
        let put = async |name: String| self.call(&name, Call::Put(key.into(), entry.clone())).await;
        let stored: Vec<Option<()>> = join_all(self.holders(key).into_iter().map(put)).await;
        !stored.is_empty() && !stored.contains(&None)
    }

    /// Returns three owners, and one more for each member that is still joining.
    fn holders(&self, key: &str) -> Vec<String> {
        let writers = self.node.placement("write");
        let joiners = writers.members().len().saturating_sub(*self.readers.lock().unwrap());
        writers.owners(key, REPLICAS + joiners).iter().map(|owner| owner.name().into()).collect()
    }

    async fn hand_over(self: Arc<Self>) -> Result<(), StateError> {
        self.node.set_state("write", "").await?;
        // In this time, the flag spreads, and earlier writes end.
        tokio::time::sleep(Duration::from_secs(2)).await;

        let mut watch = self.node.watch_placement("read");
        while let Some(readers) = watch.next().await {
            *self.readers.lock().unwrap() = readers.members().len();
            for reader in readers.members() {
                let pulled: Vec<_> = self.call(reader.name(), Call::Pull).await.unwrap_or_default();
                for (key, entry) in pulled {
                    self.store(key, entry);
                }
            }
            self.node.set_state("read", "").await?;

            let own = self.node.name().to_owned();
            self.entries.lock().unwrap().retain(|key, _| self.holders(key).contains(&own));
        }
        Ok(())
    }

    async fn serve(self: Arc<Self>, mut requests: IncomingRequests) {
        while let Some(request) = requests.next().await {
            let is_due = |key: &str| self.holders(key).contains(&request.origin.as_str().into());
            let answer = match decode(&request.payload) {
                Ok(Call::Get(key)) => encode(&self.entries.lock().unwrap().get(&key)),
                Ok(Call::Put(key, entry)) => encode(&self.store(key, entry)),
                Ok(Call::Pull) => {
                    let entries = self.entries.lock().unwrap();
                    encode(&Vec::from_iter(entries.iter().filter(|(key, _)| is_due(key))))
                }
                Err(_) => continue,
            };
            request.respond(answer.unwrap_or_default());
        }
    }

    fn store(&self, key: String, new: Entry) {
        let mut entries = self.entries.lock().unwrap();
        if entries.get(&key).is_none_or(|old| *old < new) {
            entries.insert(key, new);
        }
    }

    async fn call<R: serde::de::DeserializeOwned>(&self, name: &str, call: Call) -> Option<R> {
        let answer = self.node.request(name, encode(&call).ok()?, CALL_TIMEOUT).await;
        decode(&answer.ok()?).ok()
    }
}
