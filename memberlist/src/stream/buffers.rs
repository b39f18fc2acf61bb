//! Reusable buffers for multiplexed streams.
//!
//! Allocating them for each batch would make the allocator return their pages to the operating
//! system every time, and buffers per stream would sit idle. So a stream only borrows one while it
//! has bytes to process. All streams in the process share a pool, which is emptied whenever one of
//! them opens or has been idle.

use std::mem::take;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use memberlist_transport::lock;

const MAX_SPARE_BUFFERS: usize = 8;
/// The largest payload. A slice can belong to a far larger allocation.
const MAX_RECYCLED_BYTES: usize = 20 << 20;

#[derive(Default)]
pub(crate) struct Buffers {
    spare: Mutex<Vec<Vec<u8>>>,
    /// The memory of the last large payload that was sent, for the next one that arrives.
    sent_payload: Mutex<Vec<u8>>,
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
        let Ok(mut payload) = payload.try_into_mut() else { return };
        payload.clear();
        let memory = Vec::from(payload);
        if memory.capacity() <= MAX_RECYCLED_BYTES {
            *lock(&self.sent_payload) = memory;
        }
    }

    pub(crate) fn for_payload(&self, size: usize) -> Vec<u8> {
        let memory = take(&mut *lock(&self.sent_payload));
        // The memory limit only counts `size`, so reject a much larger buffer.
        let fits = (size..=size + size / 4).contains(&memory.capacity());
        if fits { memory } else { Vec::with_capacity(size) }
    }

    pub(crate) fn clear(&self) {
        lock(&self.spare).clear();
        *lock(&self.sent_payload) = Vec::new();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unshared_payload_of_a_similar_size_is_reused() {
        let buffers = Buffers::default();
        let reused_capacity = |payload: Bytes, size| {
            buffers.recycle(payload);
            buffers.for_payload(size).capacity()
        };
        let rest_of = |mut payload: Bytes| payload.split_off(600);
        let payload = || Bytes::from(vec![7; 1000]);
        assert_eq!(reused_capacity(rest_of(payload()), 900), 1000);
        assert_eq!(reused_capacity(payload(), 500), 500);

        let shared = payload();
        assert_eq!(reused_capacity(shared.clone(), 900), 900);
        assert_eq!(shared, payload());

        buffers.recycle(rest_of(vec![0; MAX_RECYCLED_BYTES + 1].into()));
        assert_eq!(lock(&buffers.sent_payload).capacity(), 0);
    }
}
