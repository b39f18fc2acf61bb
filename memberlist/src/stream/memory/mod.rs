//! Limits the memory of all streams of a node.
//!
//! A stream reserves memory for each part that it receives. It returns the memory when its message is
//! delivered or merged. If several streams each held a part of the limit and waited for the rest, they would
//! wait for ever. So one stream at a time may exceed the limit, in the order of arrival. It then returns its
//! share of the common memory.
//!
//! All streams together hold at most the limit and one message. While other streams wait for memory, the
//! stream that exceeds the limit must finish within half of `stream_timeout`. Otherwise it is ended.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use memberlist_transport::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

#[cfg(test)]
mod tests;

/// The memory limit of all streams, and the streams that wait for memory.
pub(crate) struct StreamMemory {
    /// The free part of the limit in KiB, because on 32-bit machines a semaphore counts to 2^29 only.
    common: Arc<Semaphore>,
    /// One permit: the right to exceed the limit.
    excess: Arc<Semaphore>,
    waiting: Mutex<Waiting>,
    /// The time for which a stream may exceed the limit while others wait.
    max_excess_time: Duration,
}

#[derive(Default)]
struct Waiting {
    streams: usize,
    /// The time since which at least one stream waits.
    since: Option<Instant>,
}

/// The memory of one stream or message, which is returned when it is dropped.
#[derive(Default)]
pub(crate) struct Share {
    /// The number of bytes that the share covers.
    bytes: usize,
    common: Option<OwnedSemaphorePermit>,
    excess: Option<Arc<Excess>>,
}

/// The right to exceed the limit.
pub(crate) struct Excess {
    _permit: OwnedSemaphorePermit,
    since: Instant,
}

impl StreamMemory {
    pub(crate) fn new(limit_bytes: usize, stream_timeout: Duration) -> Self {
        Self {
            common: Arc::new(Semaphore::new(kibibytes(limit_bytes))),
            excess: Arc::new(Semaphore::new(1)),
            waiting: Mutex::default(),
            max_excess_time: stream_timeout / 2,
        }
    }

    /// Returns whether the stream with this right must end, because other streams have waited too long for memory.
    pub(crate) fn needs_back(&self, excess: &Excess) -> bool {
        let since = self.waiting().since.map(|since| since.max(excess.since));
        since.is_some_and(|since| since.elapsed() >= self.max_excess_time)
    }

    /// Returns the interval for calls of [`needs_back`](Self::needs_back) while no data arrives.
    pub(crate) fn check_interval(&self) -> Duration {
        self.max_excess_time / 8
    }

    /// Returns the free part of the limit, in KiB.
    #[cfg(test)]
    pub(crate) fn available(&self) -> usize {
        self.common.available_permits()
    }

    /// Reserves the whole limit and the right to exceed it.
    #[cfg(test)]
    pub(crate) fn take_all(&self) -> [OwnedSemaphorePermit; 2] {
        let all = u32::try_from(self.available()).unwrap();
        let common = Arc::clone(&self.common).try_acquire_many_owned(all).unwrap();
        [common, Arc::clone(&self.excess).try_acquire_owned().unwrap()]
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        lock(&self.waiting)
    }
}

impl Share {
    /// Waits until the share covers this number of bytes.
    pub(crate) async fn grow_to(&mut self, bytes: usize, memory: &StreamMemory) {
        self.bytes = self.bytes.max(bytes);
        if self.excess.is_some() || self.try_cover(memory) {
            return;
        }
        let _waiting = WaitingStream::new(memory);
        let missing = self.missing();
        // Neither semaphore is ever closed.
        tokio::select! {
            biased;
            Ok(more) = Arc::clone(&memory.common).acquire_many_owned(missing) => self.add(more),
            Ok(permit) = Arc::clone(&memory.excess).acquire_owned() => {
                self.excess = Some(Arc::new(Excess { _permit: permit, since: Instant::now() }));
                self.common = None;
            }
            else => {}
        }
    }

    /// Returns the right to exceed the limit, if the common memory has room for the message. The caller does this when
    /// the message is complete.
    pub(crate) fn settle(&mut self, memory: &StreamMemory) {
        if self.excess.is_some() && self.try_cover(memory) {
            self.excess = None;
        }
    }

    /// Returns a reference to the right to exceed the limit, which is valid as long as this share has the right.
    pub(crate) fn excess(&self) -> Weak<Excess> {
        self.excess.as_ref().map(Arc::downgrade).unwrap_or_default()
    }

    /// Reserves the missing part of the common memory, if that much is free.
    fn try_cover(&mut self, memory: &StreamMemory) -> bool {
        let missing = self.missing();
        if missing > 0 {
            match Arc::clone(&memory.common).try_acquire_many_owned(missing) {
                Ok(more) => self.add(more),
                Err(_) => return false,
            }
        }
        true
    }

    /// Returns the missing part, in KiB.
    fn missing(&self) -> u32 {
        let covered = self.common.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        u32::try_from(kibibytes(self.bytes).saturating_sub(covered)).unwrap_or(u32::MAX)
    }

    fn add(&mut self, more: OwnedSemaphorePermit) {
        match &mut self.common {
            Some(permit) => permit.merge(more),
            None => self.common = Some(more),
        }
    }
}

fn kibibytes(bytes: usize) -> usize {
    bytes.div_ceil(1024).min(Semaphore::MAX_PERMITS)
}

/// Counts a stream that waits for memory.
struct WaitingStream<'a>(&'a StreamMemory);

impl<'a> WaitingStream<'a> {
    fn new(memory: &'a StreamMemory) -> Self {
        let mut waiting = memory.waiting();
        waiting.streams += 1;
        waiting.since.get_or_insert_with(Instant::now);
        Self(memory)
    }
}

impl Drop for WaitingStream<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting();
        waiting.streams -= 1;
        if waiting.streams == 0 {
            waiting.since = None;
        }
    }
}
