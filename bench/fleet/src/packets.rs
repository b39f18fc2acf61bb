//! Measures the time to write and encrypt a gossip packet, and to decrypt and read it.

use std::hint::black_box;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The length of the packet before encryption. Each library puts as many messages into it as fit.
pub const PACKET_BYTES: usize = 1400;
/// The time for the measurement of one direction.
const MEASURED: Duration = Duration::from_millis(500);
const BATCH: u32 = 50;

/// The times of a library for one packet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PacketTimes {
    /// The alive messages in the packet. Each has a name of eleven bytes, an IPv4 address and nine
    /// bytes of meta.
    pub messages: usize,
    /// The length of the encrypted packet.
    pub bytes: usize,
    /// The nanoseconds to write and encrypt the packet, as the median of batches.
    pub seal_ns: f64,
    /// The nanoseconds to decrypt the packet and read its messages, as the median of batches.
    pub open_ns: f64,
}

impl PacketTimes {
    /// Measures both directions. `seal` returns the length of the packet, and `open` the number of
    /// messages in it.
    pub fn measure(mut seal: impl FnMut() -> usize, mut open: impl FnMut() -> usize) -> Self {
        let (bytes, messages) = (seal(), open());
        let (seal_ns, open_ns) = (median_ns(seal), median_ns(open));
        Self { messages, bytes, seal_ns, open_ns }
    }
}

fn median_ns(mut work: impl FnMut() -> usize) -> f64 {
    let (began, mut batches) = (Instant::now(), Vec::new());
    while began.elapsed() < MEASURED {
        let batch = Instant::now();
        for _ in 0..BATCH {
            black_box(work());
        }
        batches.push(batch.elapsed());
    }
    batches.sort();
    batches[batches.len() / 2].as_nanos() as f64 / f64::from(BATCH)
}
