use std::{collections::BTreeMap, sync::Arc, sync::Mutex, time::Duration};

use futures::future::join_all;
use memberlist::typed::msgpack::{decode, encode};
use memberlist::{IncomingRequests, Memberlist, StateError, Transport};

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
    pub fn start(node: Memberlist<T>, requests: IncomingRequests) -> Arc<Self> {
        let cache = Arc::new(Self { node, entries: Mutex::default(), readers: Mutex::default() });
        tokio::spawn(cache.clone().serve(requests));
        tokio::spawn(cache.clone().hand_over());
        cache
    }

    pub async fn get(&self, key: &str) -> Option<Entry> {
        let owners = self.node.placement("read").owners(key, 3);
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
        writers.owners(key, 3 + joiners).iter().map(|owner| owner.name().into()).collect()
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
                pulled.into_iter().for_each(|(key, entry)| self.store(key, entry));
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
        entries.entry(key).and_modify(|old| *old = new.clone().max(old.clone())).or_insert(new);
    }

    async fn call<R: serde::de::DeserializeOwned>(&self, name: &str, call: Call) -> Option<R> {
        let answer = self.node.request(name, encode(&call).ok()?, Duration::from_secs(1)).await;
        decode(&answer.ok()?).ok()
    }
}
