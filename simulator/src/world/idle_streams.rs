//! Idle streams between processes, whose end shows that a process has ended.
//!
//! A crash closes all streams of a process, if the network carries the end to the other side. A
//! stream can also be [cut](World::cut_idle_streams) while both processes live. Otherwise, a stream
//! stays open and silent.

use std::time::Duration;

use memberlist_protocol::{ExchangeError, OperationId, Peer, StreamEnd, StreamResponse};

use super::events::Event;
use super::{Watch, World};
use crate::network::ProcessId;
use crate::process::Arrival;

/// The time after which a keepalive shows that a silent stream is broken.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// One side of a stream: a process, and its start.
type Side = (ProcessId, u32);

/// An open idle stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleStream {
    opener: Side,
    /// The request of the opener.
    request: OperationId,
    acceptor: Side,
}

impl<W: Watch> World<W> {
    /// Opens an idle stream, or reports that the peer cannot be reached.
    pub(super) fn open_idle(&mut self, id: ProcessId, request: OperationId, to: Peer) {
        let life = self.processes[id as usize].life;
        let target =
            self.process_at(to.addr).filter(|target| self.processes[*target as usize].is_up());
        let connected = target.and_then(|target| self.stream_arrival(id, target, self.now));
        match target.filter(|_| connected.is_some()) {
            Some(target) => {
                let acceptor = (target, self.processes[target as usize].life);
                self.idle_streams.push(IdleStream { opener: (id, life), request, acceptor });
            }
            None => {
                let timeout = self.processes[id as usize].config.stream_timeout;
                let error = ExchangeError::Timeout { peer: to, timeout };
                let arrival =
                    Arrival::Response { request, response: StreamResponse::Failed(error) };
                let event = Event::Arrive { process: id, life: Some(life), arrival };
                self.schedule(self.now + timeout, event);
            }
        }
    }

    /// Connects to a peer, and reports whether its port is open.
    pub(super) fn dial(
        &mut self,
        id: ProcessId,
        request: OperationId,
        to: Peer,
        timeout: Duration,
    ) {
        let life = Some(self.processes[id as usize].life);
        let target = self.process_at(to.addr);
        let there = target.and_then(|target| self.stream_arrival(id, target, self.now));
        let back = target.zip(there).and_then(|(target, at)| self.stream_arrival(target, id, at));
        let is_up = !self.refuses_streams
            && target.is_some_and(|target| self.processes[target as usize].is_up());
        let answered = back.filter(|at| *at <= self.now + timeout);
        let response = match answered {
            Some(_) if is_up => StreamResponse::Connected,
            Some(_) => {
                let message = "connection refused".to_owned();
                StreamResponse::Failed(ExchangeError::Io { peer: to, message, refused: true })
            }
            None => StreamResponse::Failed(ExchangeError::Timeout { peer: to, timeout }),
        };
        let arrival = Arrival::Response { request, response };
        let at = answered.unwrap_or(self.now + timeout);
        self.schedule(at, Event::Arrive { process: id, life, arrival });
    }

    /// Closes the stream of this request with a goodbye.
    pub(super) fn close_idle(&mut self, id: ProcessId, request: OperationId) {
        let is_closed = |stream: &IdleStream| stream.opener.0 == id && stream.request == request;
        let closed = self.take_idle(is_closed);
        for stream in closed {
            self.end_at_acceptor(stream, StreamEnd::Goodbye);
        }
    }

    /// Closes all streams of a process that has ended.
    pub(super) fn close_streams_of(&mut self, id: ProcessId) {
        for stream in self.take_idle(|stream| stream.opener.0 == id || stream.acceptor.0 == id) {
            if stream.opener.0 == id {
                self.end_at_acceptor(stream, StreamEnd::Closed)
            } else {
                self.end_at_opener(stream, StreamEnd::Closed)
            }
        }
    }

    /// Ends all idle streams of a process while it runs, as the end of a proxy does. Both sides see
    /// this end.
    pub fn cut_idle_streams(&mut self, id: ProcessId, end: StreamEnd) {
        self.trace.note(self.now, &format!("cut    idle streams of n{id}: {end:?}"));
        for stream in self.take_idle(|stream| stream.opener.0 == id || stream.acceptor.0 == id) {
            self.end_at_acceptor(stream, end);
            self.end_at_opener(stream, end);
        }
    }

    fn take_idle(&mut self, wanted: impl Fn(&IdleStream) -> bool) -> Vec<IdleStream> {
        let all = std::mem::take(&mut self.idle_streams);
        let (taken, kept) = all.into_iter().partition(wanted);
        self.idle_streams = kept;
        taken
    }

    fn end_at_opener(&mut self, stream: IdleStream, end: StreamEnd) {
        let IdleStream { opener, request, acceptor } = stream;
        let response = |end| Arrival::Response { request, response: StreamResponse::Ended(end) };
        self.deliver_end(acceptor, opener, end, response);
    }

    fn end_at_acceptor(&mut self, stream: IdleStream, end: StreamEnd) {
        let watcher = self.processes[stream.opener.0 as usize].name.clone();
        let ended = |end| Arrival::WatcherEnded { watcher: watcher.clone(), end };
        self.deliver_end(stream.opener, stream.acceptor, end, ended);
    }

    /// Carries the end of a stream to one side. If it is lost, the next keepalive fails.
    fn deliver_end(
        &mut self,
        from: Side,
        (process, life): Side,
        end: StreamEnd,
        arrival: impl Fn(StreamEnd) -> Arrival,
    ) {
        let (at, end) = match self.stream_arrival(from.0, process, self.now) {
            Some(at) => (at, end),
            None => (self.now + KEEPALIVE, StreamEnd::Failed),
        };
        self.schedule(at, Event::Arrive { process, life: Some(life), arrival: arrival(end) });
    }
}
