//! Streams that carry many requests at the same time (`docs/WIRE.md`).
//!
//! A request that waits for its answer needs no stream of its own, so it holds up no other request. Three rules keep
//! that true under load:
//!
//! - Both sides always read. A payload for which the server has no memory waits at the client, until the server asks
//!   for it.
//! - A large payload travels in pieces, and small ones pass between them.
//! - A server that wants to close a stream first *ends* it: it names the first request that it has not accepted. The
//!   client sends that request and all later ones again, on another stream.
//!
//! [`entry`] has the bytes, and [`outbox`] their order. [`pool`] chooses a stream for each request, [`client`] runs
//! that stream, and [`server`] answers it.

mod client;
mod entry;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod outbox;
pub(crate) mod pool;
pub(crate) mod server;
#[cfg(test)]
mod tests;

use std::time::Duration;

use memberlist_transport::ReadWrite;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::stream::channel::duplex::BatchWriter;
use crate::stream::error::ChannelError;

/// The longest time between two batches of one side.
const MAX_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Writes batches until the stream fails. `has_output` wakes the writer. An empty batch is a keepalive.
async fn write_batches(
    mut writer: BatchWriter<impl ReadWrite>,
    stream_timeout: Duration,
    has_output: &Notify,
    mut next_batch: impl FnMut() -> Vec<u8>,
) -> ChannelError {
    let keepalive_interval = (stream_timeout / 3).min(MAX_KEEPALIVE_INTERVAL);
    loop {
        let batch = next_batch();
        if batch.is_empty() && timeout(keepalive_interval, has_output.notified()).await.is_ok() {
            continue;
        }
        if let Err(error) = writer.send(batch.into()).await {
            return error;
        }
    }
}
