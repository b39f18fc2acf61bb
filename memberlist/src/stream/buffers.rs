//! Reusable buffers for multiplexed streams.
//!
//! Allocating them for each batch would make the allocator return their pages to the operating
//! system every time, and buffers per stream would sit idle. So a stream only borrows one while it
//! has bytes to process. All streams in the process share a pool, which is emptied whenever one of
//! them has been idle.

use std::mem::take;
use std::sync::{Arc, Mutex, Weak};

use bytes::{Bytes, BytesMut};
use memberlist_transport::lock;

const MAX_SPARE_BUFFERS: usize = 8;

#[derive(Default)]
pub(crate) struct Buffers {
    spare: Mutex<Vec<Vec<u8>>>,
    /// The memory of the last large payload that was sent, for the next one that arrives.
    sent_payload: Mutex<BytesMut>,
}

/// Returns to its pool when dropped.
pub(crate) struct Buffer {
    pub(crate) bytes: Vec<u8>,
    pool: Arc<Buffers>,
}

impl Buffers {
    pub(crate) fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Buffers>> = Mutex::new(Weak::new());
        let mut shared = lock(&SHARED);
        let pool = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&pool);
        pool
    }

    pub(crate) fn borrow(self: &Arc<Self>) -> Buffer {
        let bytes = lock(&self.spare).pop().unwrap_or_default();
        Buffer { bytes, pool: Arc::clone(self) }
    }

    /// Keeps a payload's memory, unless something else still refers to it.
    pub(crate) fn recycle(&self, payload: Bytes) {
        if let Ok(memory) = payload.try_into_mut() {
            *lock(&self.sent_payload) = memory;
        }
    }

    pub(crate) fn for_payload(&self, size: usize) -> BytesMut {
        let mut memory = take(&mut *lock(&self.sent_payload));
        memory.clear();
        // The memory limit only counts `size`, so reject a much larger buffer.
        let fits = memory.try_reclaim(size);
        if fits && memory.capacity() <= size + size / 4 {
            memory
        } else {
            BytesMut::with_capacity(size)
        }
    }

    pub(crate) fn clear(&self) {
        lock(&self.spare).clear();
        *lock(&self.sent_payload) = BytesMut::new();
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut spare = lock(&self.pool.spare);
        if spare.len() < MAX_SPARE_BUFFERS {
            self.bytes.clear();
            spare.push(take(&mut self.bytes));
        }
    }
}
