//! Reusable buffers for multiplexed streams.
//!
//! Allocating them for each batch would make the allocator return their pages to the operating
//! system every time, and buffers per stream would sit idle. So a stream only borrows one while it
//! has bytes to process. All streams in the process share a pool, which is freed with the last one.

use std::mem::take;
use std::sync::{Arc, Mutex, Weak};

use memberlist_transport::lock;

/// Holds the largest batch, including its framing and encryption.
pub(crate) const BUFFER_BYTES: usize = 256 * 1024;
const MAX_SPARE_BUFFERS: usize = 8;

#[derive(Default)]
pub(crate) struct Buffers(Mutex<Vec<Vec<u8>>>);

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
        let bytes = lock(&self.0).pop().unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES));
        Buffer { bytes, pool: Arc::clone(self) }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut spare = lock(&self.pool.0);
        if spare.len() < MAX_SPARE_BUFFERS {
            self.bytes.clear();
            spare.push(take(&mut self.bytes));
        }
    }
}
