//! One node's queues of received packets and streams.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, SetOnce};
use tokio::time::Instant;

use super::alarm::Alarm;
use super::link::{Dice, LinkConfig};
use super::process::MemoryProcess;
use super::stats::Counters;
use super::stream::{MemoryStream, wake};
use super::uplink::Uplink;
use crate::RecvError;
use crate::lock;

/// The maximum number of packets queued for or in flight to one node. Excess packets are dropped
/// and counted.
pub const QUEUED_PACKETS: usize = 1024;

/// The size of a node's accept backlog. When it is full, dials wait until there is room or they
/// time out.
pub const QUEUED_STREAMS: usize = 1024;

#[derive(Debug)]
pub(super) enum Fate {
    Lost,
    Arrives { after: Duration },
    ArrivesTwice { after: Duration, again_after: Duration },
}

#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) addr: SocketAddr,
    pub(super) process: MemoryProcess,
    pub(super) uplink: Arc<Uplink>,
    inbox: Mutex<Inbox>,
    sender: Mutex<Sender>,
    /// Free slots in the accept backlog.
    pub(super) stream_room: Semaphore,
    /// An empty semaphore that closes with the node. A `watch` channel would wake its waiters in
    /// random order, so runs wouldn't be reproducible.
    closed: SetOnce<()>,
}

#[derive(Debug, Default)]
struct Inbox {
    /// Ordered by arrival time, and then by send order.
    packets: BTreeMap<(Instant, u64), (SocketAddr, Bytes)>,
    packets_seen: u64,
    streams: VecDeque<(MemoryStream, SocketAddr)>,
    alarm: Alarm,
    packet_waker: Option<Waker>,
    stream_waker: Option<Waker>,
    closed: bool,
}

#[derive(Debug)]
struct Sender {
    dice: Dice,
    streams_dialled: u64,
}

impl Endpoint {
    pub(super) fn new(
        addr: SocketAddr,
        dice: Dice,
        process: MemoryProcess,
        uplink: Arc<Uplink>,
    ) -> Self {
        Self {
            addr,
            process,
            uplink,
            inbox: Mutex::default(),
            sender: Mutex::new(Sender { dice, streams_dialled: 0 }),
            stream_room: Semaphore::new(QUEUED_STREAMS),
            closed: SetOnce::new(),
        }
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        lock(&self.inbox)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    pub(super) async fn closed(&self) {
        self.closed.wait().await;
    }

    /// Randomly decides whether the next outbound packet is lost or duplicated, and its delay.
    pub(super) fn draw_fate(&self, link: &LinkConfig) -> Fate {
        let dice = &mut lock(&self.sender).dice;
        let lost = dice.hits(link.loss);
        let twice = dice.hits(link.duplicate);
        let after = link.draw_delay(dice);

        if lost {
            Fate::Lost
        } else if twice {
            Fate::ArrivesTwice { after, again_after: link.draw_delay(dice) }
        } else {
            Fate::Arrives { after }
        }
    }

    pub(super) fn next_stream_number(&self) -> u64 {
        let mut sender = lock(&self.sender);
        sender.streams_dialled += 1;
        sender.streams_dialled
    }

    pub(super) fn push_packet(
        &self,
        from: SocketAddr,
        packet: Bytes,
        after: Duration,
        counters: &Counters,
    ) {
        let mut inbox = self.inbox();
        if inbox.closed {
            return counters.packets_unreachable.add_one();
        }
        if inbox.packets.len() >= QUEUED_PACKETS {
            return counters.packets_overflowed.add_one();
        }

        let key = (Instant::now() + after, inbox.packets_seen);
        inbox.packets_seen += 1;
        inbox.packets.insert(key, (from, packet));

        let waker = inbox.packet_waker.take();
        drop(inbox);
        wake(waker);
    }

    /// Hands the stream back if the endpoint is closed.
    pub(super) fn push_stream(
        &self,
        from: SocketAddr,
        stream: MemoryStream,
    ) -> Result<(), MemoryStream> {
        let mut inbox = self.inbox();
        if inbox.closed {
            return Err(stream);
        }
        inbox.streams.push_back((stream, from));
        let waker = inbox.stream_waker.take();
        drop(inbox);
        wake(waker);
        Ok(())
    }

    pub(super) fn poll_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        counters: &Counters,
    ) -> Poll<Result<(usize, SocketAddr), RecvError>> {
        ready!(self.process.poll_running(cx));
        let mut inbox = self.inbox();
        loop {
            if inbox.closed {
                return Poll::Ready(Err(RecvError::Closed));
            }

            let Some((&(due, _), _)) = inbox.packets.first_key_value() else {
                break;
            };
            if inbox.alarm.poll_until(due, cx).is_pending() {
                break;
            }

            let Some((_, (from, packet))) = inbox.packets.pop_first() else {
                break;
            };
            // The contract forbids truncation, so drop a packet that doesn't fit.
            let Some(room) = buf.get_mut(..packet.len()) else {
                counters.packets_unfit.add_one();
                continue;
            };
            room.copy_from_slice(&packet);
            counters.packets_delivered.add_one();
            return Poll::Ready(Ok((packet.len(), from)));
        }

        // Store the waker even if a timer is set, since a new packet may be due sooner.
        inbox.packet_waker = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(super) fn poll_stream(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(MemoryStream, SocketAddr), RecvError>> {
        ready!(self.process.poll_running(cx));
        let mut inbox = self.inbox();
        if inbox.closed {
            return Poll::Ready(Err(RecvError::Closed));
        }
        let Some(arrived) = inbox.streams.pop_front() else {
            inbox.stream_waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        self.stream_room.add_permits(1);
        Poll::Ready(Ok(arrived))
    }

    pub(super) fn close(&self) {
        let mut inbox = self.inbox();
        inbox.closed = true;
        inbox.packets.clear();
        let wakers = [inbox.packet_waker.take(), inbox.stream_waker.take()];
        let streams = std::mem::take(&mut inbox.streams);
        drop(inbox);

        drop(streams);
        self.stream_room.close();
        let _ = self.closed.set(());
        // A frozen process has to run again to notice that it was closed.
        self.process.thaw();
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
    }
}
