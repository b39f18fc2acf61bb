//! Bounds stream memory, with separate limits for the protocol and the application.
//!
//! A stream reserves memory as data arrives, and releases it once the message is delivered or
//! merged. Streams that each held part of the budget while waiting for more would deadlock, so one
//! at a time, in arrival order, may exceed the limit. That stream returns its share to the common
//! pool.
//!
//! Total usage never exceeds the limit plus one message. While others are waiting, the stream that
//! is over the limit is closed unless it finishes within half of `stream_timeout`.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use memberlist_transport::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub(crate) struct StreamMemory {
    /// The free memory, in KiB because a semaphore only counts to 2^29 on 32-bit targets.
    common: Arc<Semaphore>,
    /// A single permit, whose holder may exceed the limit.
    excess: Arc<Semaphore>,
    waiting: Mutex<Waiting>,
    /// How long a stream may exceed the limit while others are waiting.
    max_excess_time: Duration,
}

#[derive(Default)]
struct Waiting {
    streams: usize,
    /// When `streams` last became nonzero.
    since: Option<Instant>,
}

/// A memory reservation for one stream or message, released on drop.
#[derive(Default)]
pub(crate) struct Share {
    bytes: usize,
    common: Option<OwnedSemaphorePermit>,
    excess: Option<Arc<Excess>>,
}

/// The permit to exceed the limit.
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

    /// Reserves memory for a message of known size. Callers are served in FIFO order.
    pub(crate) async fn reserve(&self, bytes: usize) -> Share {
        let mut share = Share { bytes, ..Share::default() };
        // The semaphore is never closed.
        share.common = Arc::clone(&self.common).acquire_many_owned(share.missing()).await.ok();
        share
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Share> {
        let mut share = Share { bytes, ..Share::default() };
        if share.try_cover(self) { Some(share) } else { None }
    }

    /// Returns whether the stream holding `excess` must be closed, because others have waited too
    /// long for memory.
    pub(crate) fn needs_back(&self, excess: &Excess) -> bool {
        let since = lock(&self.waiting).since.map(|since| since.max(excess.since));
        since.is_some_and(|since| since.elapsed() >= self.max_excess_time)
    }

    /// How often a blocked stream should check [`needs_back`](Self::needs_back).
    pub(crate) fn check_interval(&self) -> Duration {
        self.max_excess_time / 8
    }
}

impl Share {
    /// Grows the share to `bytes`, waiting for either free memory or the excess permit.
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

    /// Moves this share to another pool. The old reservation is held until the new one succeeds.
    pub(crate) async fn move_to(&mut self, memory: &StreamMemory) {
        let mut moved = Self::default();
        moved.grow_to(self.bytes, memory).await;
        *self = moved;
    }

    /// Gives up the excess permit if the completed message now fits within the limit.
    pub(crate) fn release_excess(&mut self, memory: &StreamMemory) {
        if self.excess.is_some() && self.try_cover(memory) {
            self.excess = None;
        }
    }

    /// Splits off up to `bytes` into a separate share. The excess permit stays with `self`.
    pub(crate) fn split_off(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        let common = self.common.as_mut().and_then(|permit| permit.split(kibibytes(bytes)));
        Self { bytes, common, excess: None }
    }

    /// Returns a reference that is live for as long as this share holds the excess permit.
    pub(crate) fn excess(&self) -> Weak<Excess> {
        self.excess.as_ref().map(Arc::downgrade).unwrap_or_default()
    }

    /// Reserves whatever is still missing, if that's possible without waiting.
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

    /// Returns how many KiB still need reserving.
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

/// Counts a stream as waiting for memory until dropped.
struct WaitingStream<'a>(&'a StreamMemory);

impl<'a> WaitingStream<'a> {
    fn new(memory: &'a StreamMemory) -> Self {
        let mut waiting = lock(&memory.waiting);
        waiting.streams += 1;
        waiting.since.get_or_insert_with(Instant::now);
        Self(memory)
    }
}

impl Drop for WaitingStream<'_> {
    fn drop(&mut self) {
        let mut waiting = lock(&self.0.waiting);
        waiting.streams -= 1;
        if waiting.streams == 0 {
            waiting.since = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use futures_util::future::join_all;
    use memberlist_protocol::wire::stream::{
        FrameNumber, MessageFrames, PushPullStart, SnapshotRecord, StreamItem, preamble,
    };
    use memberlist_protocol::wire::{Dialect, WireFormat};
    use memberlist_protocol::{Node, NodeId, NodeState, Versions};
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::sleep;

    use super::*;
    use crate::stream::channel::{Channel, FREE_BYTES, NODE_BYTES};
    use crate::stream::context::StreamContext;
    use crate::stream::context::testing::MEMORY_BYTES;
    use crate::stream::error::ChannelError;

    impl StreamMemory {
        /// Returns the free part of the limit, in KiB.
        pub(crate) fn available(&self) -> usize {
            self.common.available_permits()
        }

        /// Reserves the whole limit and the right to exceed it.
        pub(crate) fn take_all(&self) -> [OwnedSemaphorePermit; 2] {
            let all = u32::try_from(self.available()).unwrap();
            let common = Arc::clone(&self.common).try_acquire_many_owned(all).unwrap();
            [common, Arc::clone(&self.excess).try_acquire_owned().unwrap()]
        }
    }

    fn context() -> StreamContext {
        StreamContext::testing("own", Default::default())
    }

    fn records(n: usize) -> Vec<SnapshotRecord> {
        let addr = "10.0.0.1:7946".parse().unwrap();
        (0..n)
            .map(|i| {
                let id = NodeId::new(&format!("n{i}")).unwrap();
                let node = Arc::new(Node::new(id, addr, Bytes::new(), Versions::default()));
                SnapshotRecord { node, incarnation: 1, state: NodeState::Alive }
            })
            .collect()
    }

    type Received = Result<(StreamItem, Channel), ChannelError>;

    /// Receives a message over a new stream.
    async fn received(
        context: &StreamContext,
        message: MessageFrames,
        dialect: Dialect,
    ) -> Received {
        let (near, far) = duplex(1 << 16);
        let mut sender = Channel::dialled(Box::new(far), context.clone(), dialect, None);
        let mut receiver = Channel::accepted(Box::new(near), context.clone());
        let sending = async move { sender.send(message).await };
        let item = tokio::join!(sending, receiver.receive()).1?;
        Ok((item, receiver))
    }

    async fn received_state(context: &StreamContext, nodes: usize) -> Received {
        let start = PushPullStart { from: context.own.clone(), to: None, join: false };
        let state =
            MessageFrames::push_pull(Dialect::Native, start, records(nodes).into(), Bytes::new());
        received(context, state, Dialect::Native).await
    }

    async fn received_user_message(context: &StreamContext, len: usize) -> Received {
        let message = MessageFrames::user(Dialect::Native, vec![7; len].into());
        received(context, message, Dialect::Native).await
    }

    fn failures(received: &[bool]) -> usize {
        received.iter().filter(|received| !**received).count()
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_do_not_block_each_other() {
        let context = context();
        let receiving = (0..8).map(|_| async {
            // The message is dropped when it is complete, as after a delivery.
            received_user_message(&context, MEMORY_BYTES / 4).await.is_ok()
        });
        let received = join_all(receiving).await;
        assert_eq!(failures(&received), 0, "of {}", received.len());
        assert_eq!(context.application_memory.available(), MEMORY_BYTES / 1024);
    }

    #[tokio::test(start_paused = true)]
    async fn large_states_do_not_block_each_other() {
        let context = context();
        let receiving = (0..32).map(|_| async {
            let state = received_state(&context, 2000).await;
            // Merging takes a moment.
            sleep(Duration::from_millis(1)).await;
            state.is_ok()
        });
        let received = join_all(receiving).await;
        assert_eq!(failures(&received), 0, "of {}", received.len());
        assert_eq!(context.memory.available(), MEMORY_BYTES / 1024);
    }

    #[tokio::test(start_paused = true)]
    async fn all_streams_hold_at_most_the_limit_and_one_message() {
        const LARGEST: usize = 512 * 1024;
        const PIECE: usize = 16 * 1024;
        let memory = StreamMemory::new(MEMORY_BYTES, Duration::from_secs(10));
        let (held, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let growing = (1..=40).map(|stream| {
            let (memory, held, most) = (&memory, &held, &most);
            async move {
                let (mut share, len) = (Share::default(), LARGEST * (stream % 8 + 1) / 8);
                for bytes in (PIECE..=len).step_by(PIECE) {
                    share.grow_to(bytes, memory).await;
                    most.fetch_max(
                        held.fetch_add(PIECE, Ordering::Relaxed) + PIECE,
                        Ordering::Relaxed,
                    );
                    sleep(Duration::from_millis(1)).await;
                }
                share.release_excess(memory);
                sleep(Duration::from_millis(stream as u64)).await;
                held.fetch_sub(len, Ordering::Relaxed);
            }
        });
        join_all(growing).await;
        let most = most.into_inner();
        assert!(most > MEMORY_BYTES, "the limit was not reached: {most}");
        assert!(most <= MEMORY_BYTES + LARGEST, "{most}");
        assert_eq!(memory.available(), MEMORY_BYTES / 1024);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_messages_leave_the_memory_of_the_protocol() {
        let context = context();
        let all = context.memory.available();
        let _within_the_limit = received_user_message(&context, MEMORY_BYTES).await.unwrap();
        let _above_the_limit = received_user_message(&context, MEMORY_BYTES).await.unwrap();
        let third = received_user_message(&context, MEMORY_BYTES).await;
        assert!(matches!(third, Err(ChannelError::NoMemory(_))));
        assert_eq!(context.memory.available(), all);
        received_state(&context, 2000).await.unwrap();
    }

    /// Sends the beginning of a long user message.
    async fn begin_a_message(stream: &mut DuplexStream, len: usize) {
        let mut message = MessageFrames::user(Dialect::Native, vec![7; 2 * len].into());
        let mut number = FrameNumber::default();
        let mut begun = Vec::new();
        preamble(Dialect::Native, &mut begun);
        while message.next_record(&mut number, &mut begun) {}
        begun.truncate(len);
        stream.write_all(&begun).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_gives_way_to_a_waiting_one() {
        let context = context();
        let (near, mut far) = duplex(1 << 16);
        let silent = async {
            let received = Channel::accepted(Box::new(near), context.clone()).receive().await;
            (received, Instant::now())
        };
        let others = async {
            // When this call returns, the last 64 KiB may still be in the pipe.
            begin_a_message(&mut far, MEMORY_BYTES + 3 * FREE_BYTES).await;
            // The silent stream exceeds the limit, and the next one takes all of it.
            let large = received_user_message(&context, MEMORY_BYTES).await.unwrap();
            let began = Instant::now();
            received_user_message(&context, MEMORY_BYTES).await.unwrap();
            drop(large);
            began
        };
        let ((silent, ended), waited_from) = tokio::join!(silent, others);
        assert!(matches!(silent, Err(ChannelError::GaveWay)), "{silent:?}");
        assert!(ended - waited_from < context.timeout * 3 / 4, "{:?}", ended - waited_from);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_stream_may_exceed_the_limit_while_no_other_waits() {
        let context = context();
        let (near, mut far) = duplex(1 << 16);
        let mut sent = Vec::new();
        let (mut number, mut message) =
            (FrameNumber::default(), MessageFrames::user(Dialect::Native, vec![7; 2 << 20].into()));
        preamble(Dialect::Native, &mut sent);
        while message.next_record(&mut number, &mut sent) {}
        let sending = async move {
            let began = Instant::now();
            for piece in sent.chunks(FREE_BYTES) {
                far.write_all(piece).await.unwrap();
                sleep(Duration::from_millis(500)).await;
            }
            began.elapsed()
        };
        let mut slow = Channel::accepted(Box::new(near), context.clone());
        let (took, received) = tokio::join!(sending, slow.receive());
        received.unwrap();
        assert!(took > 10 * context.timeout);
    }

    #[tokio::test(start_paused = true)]
    async fn a_state_holds_its_share_until_it_is_merged() {
        let (context, nodes) = (context(), 2000);
        let all = context.memory.available();
        let (state, _) = received_state(&context, nodes).await.unwrap();
        let held = all - context.memory.available();
        assert!(held >= (nodes * NODE_BYTES - FREE_BYTES) / 1024, "{held} KiB");
        drop(state);
        assert_eq!(context.memory.available(), all);
    }

    /// In Go's format, a few KiB may decompress to a thousand times as much.
    #[tokio::test(start_paused = true)]
    async fn compressed_content_counts_with_its_decompressed_size() {
        let mut context =
            StreamContext { compression: memberlist_protocol::wire::Compression::All, ..context() };
        context.format = WireFormat::Hashicorp;
        let all = context.application_memory.available();
        let user = async |len: usize| {
            let message = MessageFrames::user(Dialect::Hashicorp, vec![7; len].into());
            received(&context, message, Dialect::Hashicorp).await
        };
        let first = user(700_000).await.unwrap();
        let held = all - context.application_memory.available();
        assert!(held >= (700_000 - FREE_BYTES) / 1024, "{held} KiB");
        // One more message may exceed the limit. The next one waits.
        let second = user(700_000).await.unwrap();
        user(60_000).await.unwrap();
        assert!(matches!(user(700_000).await, Err(ChannelError::NoMemory(_))));
        drop(first);
        user(700_000).await.unwrap();
        drop(second);
        assert_eq!(context.application_memory.available(), all);
    }

    #[tokio::test(start_paused = true)]
    async fn small_states_need_no_share_and_huge_ones_leave_the_common_memory() {
        let context = context();
        let all = context.memory.available();
        let small = received_state(&context, 100).await.unwrap();
        assert_eq!(context.memory.available(), all);
        let huge = received_state(&context, 2 * MEMORY_BYTES / NODE_BYTES).await.unwrap();
        assert_eq!(context.memory.available(), all);
        received_state(&context, 2000).await.unwrap();
        let second = received_state(&context, 2 * MEMORY_BYTES / NODE_BYTES).await;
        assert!(matches!(second, Err(ChannelError::NoMemory(_))));
        drop((small, huge));
        assert_eq!(context.memory.available(), all);
    }
}
