//! A limit on inbound streams with reliable messages or requests.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Limits the streams with messages. They can wait for a slow application, so they do not use the
/// protocol's streams.
pub(crate) struct MessageSlots {
    free: Semaphore,
    total: usize,
}

impl MessageSlots {
    pub(crate) fn new(total: usize) -> Self {
        let total = total.min(Semaphore::MAX_PERMITS);
        Self { free: Semaphore::new(total), total }
    }

    pub(crate) fn take(&self) -> Option<SemaphorePermit<'_>> {
        self.free.try_acquire().ok()
    }

    pub(crate) fn used(&self) -> usize {
        self.total - self.free.available_permits()
    }
}
