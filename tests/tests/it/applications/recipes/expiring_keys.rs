use std::{collections::BTreeMap, sync::Arc, time::Duration};

use memberlist::{Memberlist, StateError, Transport};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

pub struct ExpiringKeys<T: Transport> {
    node: Memberlist<T>,
    /// Locked during each write, so that an old deadline never deletes a renewed key.
    deadlines: Mutex<BTreeMap<String, Instant>>,
}

impl<T: Transport> ExpiringKeys<T> {
    pub fn start(node: Memberlist<T>) -> Arc<Self> {
        let keys = Arc::new(Self { node, deadlines: Mutex::default() });
        tokio::spawn(keys.clone().delete_expired());
        keys
    }

    /// Sets or renews a key. If the call is cancelled, the key may be set without a deadline.
    pub async fn set(&self, key: &str, value: &str, ttl: Duration) -> Result<(), StateError> {
        let mut deadlines = self.deadlines.lock().await;
        self.node.set_state(key, value).await?;
        deadlines.insert(key.into(), Instant::now() + ttl);
        Ok(())
    }

    async fn delete_expired(self: Arc<Self>) -> Result<(), StateError> {
        while timeout(Duration::from_secs(1), self.node.wait_for_shutdown()).await.is_err() {
            let mut deadlines = self.deadlines.lock().await;
            let now = Instant::now();
            for (key, _) in deadlines.iter().filter(|(_, deadline)| **deadline <= now) {
                self.node.delete_state(key).await?;
            }
            deadlines.retain(|_, deadline| *deadline > now);
        }
        Ok(())
    }
}
