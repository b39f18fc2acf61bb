//! The server of multiplexed streams: it admits a stream, reads it, and closes it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist_protocol::Peer;
use memberlist_protocol::wire::stream::StreamError;
use memberlist_transport::{ReadWrite, descriptors, lock};
use tokio::sync::{Notify, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::entry::Opening;
use super::served::{Quotas, ServedCalls};
use super::{MAX_AGE, MAX_KEEPALIVE_INTERVAL, read_and_write, write_batches};
use crate::exchange::Shared;
use crate::exchange::reliable::inbox::Inbox;
use crate::exchange::slots::MessageSlots;
use crate::log::macros::debug;
use crate::stream::channel::Channel;
use crate::stream::channel::duplex::BatchReader;
use crate::stream::error::ChannelError;
use crate::stream::open::DONE;

/// The time without a byte after which the client's host counts as lost.
const MAX_SILENCE: Duration = MAX_KEEPALIVE_INTERVAL.saturating_mul(3);
/// How long a stream is kept for further calls. The client closes or replaces the stream earlier, so the two do not race.
const MAX_WAIT: Duration = MAX_AGE.saturating_mul(2);
/// How long an ended stream stays open for its last entry while the process is out of file descriptors.
const SHORTAGE_LINGER: Duration = Duration::from_millis(10);

/// The state that all multiplexed streams to a node share.
pub(crate) struct CallServer {
    shared: Arc<Shared>,
    inbox: Inbox,
    pub(crate) slots: MessageSlots,
    /// Ends the stream that has been kept for the longest time, as soon as it has no calls.
    needs_slot: Notify,
    quotas: Arc<Quotas>,
}

/// The reason why a stream is not served.
pub(crate) enum Rejection {
    Busy,
    WrongNode,
    Malformed(StreamError),
}

/// A stream with a place among the inbound streams.
pub(crate) struct Admitted<'a> {
    server: &'a CallServer,
    calls: Arc<ServedCalls>,
    /// `None` when the stream has ended, and only waits for its client to close it.
    slot: Mutex<Option<SemaphorePermit<'a>>>,
}

impl CallServer {
    pub(crate) fn new(shared: Arc<Shared>, inbox: Inbox, max_streams: usize) -> Self {
        Self {
            quotas: Arc::new(Quotas::new(max_streams, shared.context.timeout)),
            slots: MessageSlots::new(max_streams),
            needs_slot: Notify::new(),
            shared,
            inbox,
        }
    }

    /// Decides whether to serve the stream with this opening.
    pub(crate) fn admit(&self, opening: &[u8], peer: &Peer) -> Result<Admitted<'_>, Rejection> {
        let opening = Opening::decode(opening).map_err(Rejection::Malformed)?;
        if opening.to != self.shared.context.own {
            return Err(Rejection::WrongNode);
        }

        // Without a slot, the rejection comes last, so that an unused stream ends before the retry.
        let slot = self.slots.take();
        // More than half of the slots are in use. An unused stream must end, and the remaining
        // slots are for main streams.
        if !self.slots.allow_reuse() {
            self.needs_slot.notify_one();
            if opening.is_extra {
                return Err(Rejection::Busy);
            }
        }
        let slot = slot.ok_or(Rejection::Busy)?;

        let calls = ServedCalls::new(
            Arc::clone(&self.shared),
            self.inbox.clone(),
            Arc::clone(&self.quotas),
            peer.clone(),
            opening.from,
        );
        Ok(Admitted { server: self, calls: Arc::new(calls), slot: Mutex::new(Some(slot)) })
    }
}

impl Admitted<'_> {
    /// Serves the stream until it closes. Its open calls end with it.
    pub(crate) async fn serve(self, channel: Channel<impl ReadWrite>) {
        let error = match self.exchange(channel).await {
            Ok(()) | Err(ChannelError::Eof) => return,
            Err(error) => error,
        };
        if let ChannelError::Content(error) = &error {
            self.server.shared.commands.count_drop(error.reason()).await;
        }
        debug!(origin = %self.calls.origin, %error, "a multiplexed stream ended early");
    }

    async fn exchange(&self, mut channel: Channel<impl ReadWrite>) -> Result<(), ChannelError> {
        channel.respond(DONE, "").await?;
        let (reader, writer) = channel.split();
        let stream_timeout = self.server.shared.context.timeout;
        let writing = write_batches(writer, stream_timeout, |waker| self.calls.next_batch(waker));
        tokio::select! {
            biased;
            result = read_and_write(self.read_batches(reader), writing) => result,
            () = self.wait_until_unused() => Ok(()),
        }
    }

    /// Returns when the stream has ended without calls, and the client has had time to close it.
    async fn wait_until_unused(&self) {
        let CallServer { shared, slots, needs_slot, .. } = self.server;
        let calls = &*self.calls;
        let mut spare = None;
        let mut linger = shared.context.timeout;
        loop {
            // `is_unused` fires when the last open call ends. The timeout ends a stream that never
            // gets a call.
            let has_had_call = timeout(MAX_WAIT, calls.is_unused.notified()).await.is_ok();
            // An unused stream stays open only while slots and file descriptors are plentiful.
            let may_stay = has_had_call && !calls.takes_no_calls() && slots.allow_reuse();
            if may_stay && shared.context.reserve_descriptor(&mut spare) {
                tokio::select! {
                    biased;
                    () = calls.has_ended.notified() => {}
                    () = needs_slot.notified() => {}
                    () = sleep(MAX_WAIT) => {}
                    // A node on the in-memory network has no spare, and ignores a shortage.
                    () = descriptors::shortage(), if spare.is_some() => linger = SHORTAGE_LINGER,
                }
            }
            if calls.end_if_unused() {
                break;
            }
        }

        // The slot is free at once, but the client needs time to read `End` and close the stream.
        lock(&self.slot).take();
        sleep(linger).await;
    }

    async fn read_batches(
        &self,
        mut reader: BatchReader<impl ReadWrite>,
    ) -> Result<(), ChannelError> {
        let mut tasks = JoinSet::new();
        loop {
            let batch = reader.receive(MAX_SILENCE).await?;
            while tasks.try_join_next().is_some() {}
            // The stream then accepts no call of this batch. A member repeats its calls under its
            // new key, or for the next process at this address.
            if reader.has_removed_key() || self.server.shared.reliable.is_closed() {
                self.calls.end();
            }
            self.calls.handle_batch(batch, &mut tasks)?;
        }
    }
}
