//! Limits inbound streams that carry a single reliable message, as in Go's format.

use tokio::sync::{Semaphore, SemaphorePermit};

/// These streams can block on a slow application, so they don't share the protocol's limit.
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
