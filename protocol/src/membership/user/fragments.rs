//! Splits a broadcast that exceeds a packet, so that it travels along the trees like a small one.
//!
//! Members forward each fragment at once, and log the broadcast when they have all. A member that
//! lacks one pulls the whole broadcast. It then announces that instead of forwarding late
//! fragments, as with any pulled broadcast.
//!
//! Packets have no congestion control, so a narrow link drops a burst of them, and a steady stream
//! makes probes time out. A node therefore lets members pull its broadcasts over streams for a
//! while if it lacks a fragment, or if a member has had to pull one that it had split.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::log::run_key;
use super::rounds::MAX_DELAY;
use crate::membership::Membership;
use crate::membership::gossip::encoded::Encoded;
use crate::membership::io::Io;
use crate::message::{Broadcast, BroadcastKind, Fragment, Message};
use crate::node::NodeId;
use crate::stats::DropReason;
use crate::wire::catch_up::RunKey;

/// Members pull larger broadcasts, because a burst of datagrams is slower than a stream.
const MAX_BYTES: usize = 16 << 10;
/// Limits the payloads of incomplete broadcasts to 2 MiB.
const MAX_INCOMPLETE: usize = 128;
pub(super) const MAX_AGE: Duration = Duration::from_secs(10);
/// How long we split nothing after our own fragments were lost. Each new attempt may be slow.
const SPLIT_PAUSE: Duration = Duration::from_secs(60);

/// When each incomplete broadcast's first fragment arrived, and its pieces by index. The missing
/// ones are empty.
pub(super) type Fragments = BTreeMap<(RunKey, u64), (Instant, Vec<Vec<u8>>)>;

/// Splits one of our broadcasts, whose encoding takes `len` bytes. Returns `None` if it fits a
/// packet, or if members must pull it.
pub(super) fn split(io: &mut Io, whole: Broadcast<'_>, len: usize) -> Option<Vec<Encoded>> {
    let Broadcast { payload, fanout, .. } = whole;
    // The index and the count take two more bytes.
    let room = io.safe_part_bytes().saturating_sub(len - payload.len() + 2);
    if len <= io.largest_part_bytes() || fanout == 0 || payload.len() > MAX_BYTES || room == 0 {
        return None;
    }

    // Equal pieces usually leave room for a member whose outer layers are longer than ours.
    let pieces = payload.chunks(payload.len().div_ceil(payload.len().div_ceil(room)));
    let count = u8::try_from(pieces.len()).ok()?;
    let parts = pieces.map(|payload| Broadcast { payload, ..whole });
    let encode = |(part, index)| io.encode(&Message::Fragment(Fragment { index, count, part }));
    Some(parts.zip(0..count).map(encode).collect())
}

impl Membership {
    /// Returns whether fragments may be getting lost, to us or from us.
    pub(super) fn is_losing_fragments(&self) -> bool {
        self.user.fragments.values().any(|(since, _)| *since + MAX_DELAY < self.clock)
            || self.user.split_pulled_at.is_some_and(|at| self.clock < at + SPLIT_PAUSE)
    }

    /// Keeps a fragment, and delivers its broadcast if that is complete. Returns whether it is new.
    pub(super) fn take_fragment(
        &mut self,
        from: SocketAddr,
        origin: &NodeId,
        &Fragment { index, count, part }: &Fragment<'_>,
        now: Instant,
    ) -> bool {
        let id @ (run, sequence) = (run_key(origin, part.epoch), part.sequence);
        let (log, incomplete) = (&self.user.log, &mut self.user.fragments);
        if sequence <= log.through(run) || log.entries(run, sequence..=sequence).next().is_some() {
            return false;
        }
        if incomplete.len() >= MAX_INCOMPLETE && !incomplete.contains_key(&id) {
            let oldest = incomplete.iter().min_by_key(|(_, (since, _))| *since);
            incomplete.remove(&oldest.map_or(id, |(oldest, _)| *oldest));
        }

        let (_, chunks) = incomplete.entry(id).or_insert((now, vec![Vec::new(); count.into()]));
        if chunks.get(usize::from(index)).is_some_and(|chunk| !chunk.is_empty()) {
            return false;
        }
        let len = part.payload.len() + chunks.iter().map(Vec::len).sum::<usize>();
        let fits = index < count && usize::from(count) == chunks.len() && len <= MAX_BYTES;
        if !fits || part.payload.is_empty() || part.kind == BroadcastKind::Unlogged {
            self.count_drop(DropReason::Malformed);
            return false;
        }
        chunks[usize::from(index)] = part.payload.to_vec();

        // If the application's queue has no room, leave the broadcast to a pull, which waits.
        if chunks.iter().all(|chunk| !chunk.is_empty()) && self.app.message_room() >= len {
            let payload = &chunks.concat();
            incomplete.remove(&id);
            self.take_broadcast(from, origin, &Broadcast { payload, ..part }, now, now);
        }
        true
    }
}
