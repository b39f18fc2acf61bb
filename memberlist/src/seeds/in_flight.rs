//! Lets concurrent lookups of one name share a result, so that a silent server never gets a pile of
//! them.

use std::sync::{Arc, Mutex, Weak};

use memberlist_transport::lock;
use tokio::sync::OwnedMutexGuard;

type Slot<V> = tokio::sync::Mutex<Option<V>>;

/// The running lookups. A result is forgotten once everyone who waited for it has it.
pub(crate) struct InFlight<K, V>(Mutex<Vec<(K, Weak<Slot<V>>)>>);

impl<K, V> Default for InFlight<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: PartialEq, V> InFlight<K, V> {
    /// Waits for any running lookup of `key`, and returns its result.
    ///
    /// If the slot is empty, the caller does the lookup and fills it. If the caller drops it empty,
    /// the next one takes over.
    pub(crate) async fn slot(&self, key: K) -> OwnedMutexGuard<Option<V>> {
        self.find_or_add(key).lock_owned().await
    }

    fn find_or_add(&self, key: K) -> Arc<Slot<V>> {
        let mut running = lock(&self.0);
        running.retain(|(_, slot)| slot.upgrade().is_some_and(|slot| !is_finished(&slot)));
        let same = running.iter().find(|(other, _)| *other == key);
        if let Some(slot) = same.and_then(|(_, slot)| slot.upgrade()) {
            return slot;
        }

        let slot = Arc::default();
        running.push((key, Arc::downgrade(&slot)));
        slot
    }
}

/// Returns whether everyone who waited has the result. The reference count can't tell, because a
/// guard unlocks its slot before it releases it.
fn is_finished<V>(slot: &Slot<V>) -> bool {
    slot.try_lock().is_ok_and(|result| result.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_result_is_not_reused_while_its_thread_is_still_releasing_the_slot() {
        let lookups = InFlight::default();
        let mut slot = lookups.slot("a").await;
        *slot = Some(1);
        let _releasing = Arc::clone(OwnedMutexGuard::mutex(&slot));
        drop(slot);
        assert_eq!(*lookups.slot("a").await, None);
    }
}
