//! Limits an address's outbound bandwidth.
//!
//! Packets and streams share the bandwidth but, as with Linux's fair queueing, packets don't wait
//! behind stream data.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock;

/// The longest time for which a packet waits behind other packets. A packet that would wait longer
/// is dropped.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(200);
/// The largest chunk of stream data delivered over a rate-limited link, so that readers see steady
/// progress.
const MAX_SEGMENT_BYTES: usize = 4096;

/// The queue of an address's network interface. The default has no limit.
#[derive(Debug, Default)]
pub(super) struct Uplink(Mutex<Option<Queue>>);

#[derive(Debug)]
struct Queue {
    bytes_per_second: u64,
    /// The time at which the last queued packet has left.
    packets_until: Instant,
    /// The time at which all queued bytes have left.
    busy_until: Instant,
}

impl Queue {
    /// Adds bytes to the queue, and returns the time that they take.
    fn push(&mut self, bytes: usize, now: Instant) -> Duration {
        let time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        self.busy_until = self.busy_until.max(now) + time;
        time
    }
}

impl Uplink {
    pub(super) fn set_rate(&self, bytes_per_second: Option<u64>) {
        let now = Instant::now();
        let queue = |rate: u64| Queue {
            bytes_per_second: rate.max(1),
            packets_until: now,
            busy_until: now,
        };
        *lock(&self.0) = bytes_per_second.map(queue);
    }

    /// Discards the queued bytes, and keeps the rate.
    pub(super) fn clear(&self) {
        let rate = lock(&self.0).as_ref().map(|queue| queue.bytes_per_second);
        self.set_rate(rate);
    }

    /// Queues a packet. Returns the time until it has left, or `None` if the queue is full.
    pub(super) fn send_packet(&self, bytes: usize) -> Option<Duration> {
        let Some(queue) = &mut *lock(&self.0) else { return Some(Duration::ZERO) };
        let now = Instant::now();
        let start = queue.packets_until.max(now);
        if start - now > MAX_QUEUE_TIME {
            return None;
        }
        queue.packets_until = start + queue.push(bytes, now);
        Some(queue.packets_until - now)
    }

    /// Queues up to this number of bytes of a stream. Returns their number, and the time until they
    /// have left.
    pub(super) fn send_segment(&self, bytes: usize) -> (usize, Duration) {
        let Some(queue) = &mut *lock(&self.0) else { return (bytes, Duration::ZERO) };
        let now = Instant::now();
        let bytes = bytes.min(MAX_SEGMENT_BYTES);
        queue.push(bytes, now);
        (bytes, queue.busy_until - now)
    }
}
