//! Sending packets and streams from one process to another.

use std::net::SocketAddr;

use memberlist_protocol::user_state::Request;
use memberlist_protocol::{StreamRequest, StreamRequestKind, StreamResponse};

use super::events::Event;
use super::{Watch, World};
use crate::application::{Asking, Before};
use crate::exchange;
use crate::network::ProcessId;
use crate::process::{Arrival, Departure, PendingRequest};
use crate::time::Time;

impl<W: Watch> World<W> {
    pub(super) fn depart(&mut self, id: ProcessId, departure: Departure) {
        let process = &mut self.processes[id as usize];
        if process.paused.is_some() {
            return process.outbox.push_back(departure);
        }
        match departure {
            Departure::Packet { to, bytes } => self.carry_packet(id, to, bytes),
            Departure::Ask { request } => self.carry_request(id, request),
            Departure::Continue { exchange, to: (to, life), bytes } => {
                self.count_stream(id, to, bytes.len(), false);
                if let Some(at) = self.stream_arrival(id, to, self.now) {
                    let arrival = Arrival::Asked { exchange, from: id, bytes };
                    self.schedule(at, Event::Arrive { process: to, life: Some(life), arrival });
                }
            }
            Departure::Answer { exchange, to, bytes } => {
                self.count_stream(id, to, bytes.len(), false);
                let life = self.processes[to as usize].life;
                if let Some(delay) = self.network.stream(id, to, self.now, &mut self.rng) {
                    let arrival = Arrival::Answered { exchange, bytes };
                    let event = Event::Arrive { process: to, life: Some(life), arrival };
                    self.schedule(self.now + delay, event);
                }
            }
        }
    }

    fn count_stream(&mut self, from: ProcessId, to: ProcessId, bytes: usize, is_new: bool) {
        self.stream_bytes += bytes as u64;
        self.streams += u64::from(is_new);
        self.watch.streamed(from, to, bytes, is_new);
    }

    /// Returns the process at an address. A former address does not reach a process that has moved.
    pub(super) fn process_at(&self, addr: SocketAddr) -> Option<ProcessId> {
        let id = *self.owners.get(&addr)?;
        let process = &self.processes[id as usize];
        (process.addr == addr || process.second_addr == Some(addr)).then_some(id)
    }

    fn carry_packet(&mut self, from: ProcessId, to: SocketAddr, bytes: Vec<u8>) {
        #[cfg(test)]
        if self.lose.is_some_and(|lose| lose(&bytes)) {
            return;
        }
        let Some(target) = self.process_at(to) else { return };
        if self.network.needs_connections() && !self.processes[target as usize].is_up() {
            return;
        }
        let connected = self.network.connect(from, target, self.now, &mut self.rng);
        let Some(sent_at) = connected else { return };
        let fate = self.network.packet(from, target, sent_at, &mut self.rng);
        let from = self.processes[from as usize].addr;
        if let Some(at) = fate.copy {
            let arrival = Arrival::Packet { from, to, bytes: bytes.clone() };
            self.schedule(at, Event::Arrive { process: target, life: None, arrival });
        }
        if let Some(at) = fate.arrives {
            let arrival = Arrival::Packet { from, to, bytes };
            self.schedule(at, Event::Arrive { process: target, life: None, arrival });
        }
    }

    /// Opens a stream and sends a request. A timeout is scheduled in any case.
    fn carry_request(&mut self, id: ProcessId, request: StreamRequest) {
        let StreamRequest { id: operation, to, dialect, kind, timeout, .. } = request;
        match kind {
            StreamRequestKind::Watch => return self.open_idle(id, operation, to),
            StreamRequestKind::Dial => return self.dial(id, operation, to, timeout),
            _ => {}
        }
        let asked = match (&kind, &to.name) {
            (StreamRequestKind::UserState, Some(name)) => {
                let process = &self.processes[id as usize];
                process.application.ask(&process.name, name)
            }
            (StreamRequestKind::FetchUserState, Some(name)) => {
                Some(Request::fetch(self.processes[id as usize].name.clone(), name.clone()))
            }
            _ => None,
        };
        if kind == StreamRequestKind::UserState && asked.is_none() {
            // A node without an application state opens no stream.
            let now = self.instant();
            if let Some(machine) = self.processes[id as usize].machine.as_mut() {
                machine.handle_stream_response(operation, StreamResponse::UserState, now);
            }
            return;
        }
        let exchange = self.next_exchange;
        self.next_exchange += 1;
        let ping = match kind {
            StreamRequestKind::Ping { sequence, .. } => Some(sequence),
            _ => None,
        };
        let process = &mut self.processes[id as usize];
        let Some(machine) = process.machine.as_ref() else { return };
        let bytes = match &asked {
            Some(request) => exchange::request(request.body()),
            None => {
                let user_state = process.application.state();
                exchange::write_request(machine, &to, dialect, &kind, user_state)
            }
        };
        let mut before = Before::default();
        // A fetch only transfers the peer's state.
        if kind != StreamRequestKind::FetchUserState {
            before.asking = process.application.updates().clone();
        }
        let user_state =
            asked.map(|request| Asking { request: Some(request), peer: (id, 0), before });
        let pulled: Option<fn(_) -> _> = match kind {
            StreamRequestKind::MemberState { .. } => Some(StreamResponse::MemberState),
            StreamRequestKind::CatchUp { .. } => Some(StreamResponse::CatchUp),
            _ => None,
        };
        let pending =
            PendingRequest { id: operation, peer: to.clone(), timeout, ping, pulled, user_state };
        process.pending_requests.insert(exchange, pending);
        let life = Some(process.life);
        let unanswered = |refused| Event::Arrive {
            process: id,
            life,
            arrival: Arrival::Unanswered { exchange, refused },
        };
        self.schedule(self.now + timeout, unanswered(false));

        let Some(target) = self.process_at(to.addr) else { return };
        let Some(there) = self.stream_arrival(id, target, self.now) else { return };
        let Some(connected) = self.stream_arrival(target, id, there) else { return };
        if !self.processes[target as usize].is_up() {
            return self.schedule(connected, unanswered(true));
        }
        self.count_stream(id, target, bytes.len(), true);
        let Some(asked) = self.stream_arrival(id, target, connected) else { return };
        let life = self.processes[target as usize].life;
        let pending = self.processes[id as usize].pending_requests.get_mut(&exchange);
        if let Some(asking) = pending.and_then(|pending| pending.user_state.as_mut()) {
            asking.peer = (target, life);
        }
        let life = Some(life);
        let arrival = Arrival::Asked { exchange, from: id, bytes };
        self.schedule(asked, Event::Arrive { process: target, life, arrival });
    }

    /// Returns when bytes arrive that a process sends on a stream at the time `at`. Returns `None`
    /// if the bytes are lost.
    pub(super) fn stream_arrival(
        &mut self,
        from: ProcessId,
        to: ProcessId,
        at: Time,
    ) -> Option<Time> {
        Some(at + self.network.stream(from, to, at, &mut self.rng)?)
    }
}
