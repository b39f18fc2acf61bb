//! Handling of events: timers, arriving packets and streams, and the outputs of the state machines.

use std::cmp::Reverse;

use memberlist_protocol::wire::stream::StreamItem;
use memberlist_protocol::{Event as Happened, ExchangeError, Peer, StreamResponse, user_state};

use super::events::Event;
use super::{Watch, World};
use crate::exchange::{self, Answer};
use crate::network::ProcessId;
use crate::process::{Arrival, Departure, ExchangeId, Pause, PendingRequest};
use crate::time::Time;

/// Spaces the checks of invariants, so that they take little time at any cluster size.
const STEPS_PER_CHECKED_ITEM: u64 = 4;

impl<W: Watch> World<W> {
    /// Handles the next event, if it is due by `end`.
    pub(super) fn step(&mut self, end: Time) -> bool {
        match self.events.peek() {
            Some(Reverse(next)) if next.at <= end => {}
            _ => return false,
        }
        let Some(Reverse(next)) = self.events.pop() else { return false };
        self.now = self.now.max(next.at);
        match next.event {
            Event::Wake { process, life } => {
                let target = &mut self.processes[process as usize];
                if target.life == life && target.wake_at == Some(next.at) {
                    target.wake_at = None;
                    if target.paused != Some(Pause::Frozen) {
                        self.wake(process);
                    }
                }
            }
            Event::Serve { process, life } => {
                let target = &mut self.processes[process as usize];
                let current = target.life == life && target.serve_at == Some(next.at);
                if current && target.paused.is_none() {
                    self.serve(process);
                }
            }
            Event::Served { process, life, peer, state, departure } => {
                let now = self.instant();
                let target = &mut self.processes[process as usize];
                if target.life == life
                    && let Some(machine) = target.machine.as_mut()
                {
                    machine.finish_push_pull(peer, Some(*state), now);
                    self.depart(process, *departure);
                    self.drain(process);
                }
            }
            Event::Arrive { process, life, arrival } => {
                let target = &mut self.processes[process as usize];
                if target.machine.is_none() || life.is_some_and(|life| life != target.life) {
                    return true;
                }
                if matches!(&arrival, Arrival::Packet { to, .. } if *to != target.addr) {
                    return true;
                }
                if target.paused.is_some() || !target.inbox.is_empty() {
                    target.inbox.push_back(arrival);
                } else {
                    self.arrive(process, arrival);
                }
            }
        }
        true
    }

    pub(super) fn wake(&mut self, id: ProcessId) {
        let now = self.instant();
        let stuck = self.processes[id as usize].is_stuck();
        if let Some(machine) = self.processes[id as usize].machine.as_mut() {
            if stuck {
                machine.testing_expire_suspicions(now)
            } else {
                machine.handle_timeout(now)
            }
            self.drain(id);
        }
    }

    pub(super) fn arrive(&mut self, id: ProcessId, arrival: Arrival) {
        let now = self.instant();
        let process = &mut self.processes[id as usize];
        let Some(machine) = process.machine.as_mut() else { return };
        match arrival {
            Arrival::Packet { from, bytes, .. } => {
                self.trace.packet(self.now, id, &bytes);
                // The state machine counts unreadable packets.
                let _ = machine.handle_packet(&Peer::from(from), &bytes, now);
            }
            Arrival::Asked { exchange, from, bytes } => {
                let peer = Peer::from(self.processes[from as usize].addr);
                return self.answer(id, exchange, from, peer, &bytes);
            }
            Arrival::Answered { exchange, bytes } => {
                let Some(pending) = process.pending_requests.get(&exchange) else { return };
                self.trace.packet(self.now, id, &bytes);
                if pending.user_state.is_some() {
                    return self.user_state_answered(id, exchange, &bytes);
                }
                let Some(pending) = process.pending_requests.remove(&exchange) else { return };
                let response = exchange::read_answer(machine.config(), &pending, &bytes);
                machine.handle_stream_response(pending.id, response, now);
            }
            Arrival::Response { request, response } => {
                machine.handle_stream_response(request, response, now);
            }
            Arrival::WatcherEnded { watcher, end } => {
                machine.handle_watcher_end(&watcher, end, now);
            }
            Arrival::Unanswered { exchange, refused } => {
                let Some(PendingRequest { id: operation, peer, timeout, .. }) =
                    process.pending_requests.remove(&exchange)
                else {
                    return;
                };
                let error = if refused {
                    let message = "connection refused".to_owned();
                    ExchangeError::Io { peer, message, refused }
                } else {
                    ExchangeError::Timeout { peer, timeout }
                };
                machine.handle_stream_response(operation, StreamResponse::Failed(error), now);
            }
        }
        self.drain(id);
    }

    /// Answers a request over a stream, and merges the state that it contains.
    fn answer(
        &mut self,
        id: ProcessId,
        exchange: ExchangeId,
        to: ProcessId,
        peer: Peer,
        bytes: &[u8],
    ) {
        let now = self.instant();
        self.trace.packet(self.now, id, bytes);
        let process = &mut self.processes[id as usize];
        let Some(machine) = process.machine.as_mut() else { return };
        let Some(request) = exchange::read(machine.config(), bytes) else { return };
        if let StreamItem::Request { topic: user_state::TOPIC, body } = &request.1 {
            return if process.expected_states.contains_key(&exchange) {
                self.receive_expected_state(id, exchange, to, body)
            } else {
                self.answer_question(id, exchange, to, &peer, body)
            };
        }
        let user_state = process.application.state();
        let answer = exchange::serve(machine, &peer, request, user_state, now);
        if let Some(Answer { bytes, served }) = answer {
            let departure = Departure::Answer { exchange, to, bytes };
            match served {
                Some(state) if !self.serving_time.is_zero() => {
                    let (process, life) = (id, self.processes[id as usize].life);
                    let (state, departure) = (Box::new(state), Box::new(departure));
                    let served = Event::Served { process, life, peer, state, departure };
                    self.schedule(self.now + self.serving_time, served);
                }
                Some(state) => {
                    machine.finish_push_pull(peer, Some(state), now);
                    self.depart(id, departure);
                }
                None => self.depart(id, departure),
            }
        }
        self.drain(id);
    }

    /// Sends the packets and requests of a state machine, reports its events, and schedules its
    /// next wake-up.
    pub(super) fn drain(&mut self, id: ProcessId) {
        self.steps += 1;
        loop {
            let process = &mut self.processes[id as usize];
            let room = process.room;
            let Some(machine) = process.machine.as_mut() else { return };
            if let Some(transmit) = machine.poll_transmit(&mut self.packet, &mut |_| room) {
                // The room for outer layers stays empty and is not sent.
                let (to, bytes) = (transmit.to.addr, self.packet[room.head..].to_vec());
                self.watch.sent(self.now, process, to, &bytes);
                self.depart(id, Departure::Packet { to, bytes });
            } else if let Some(request) = machine.poll_stream_request() {
                self.depart(id, Departure::Ask { request });
            } else if let Some(happened) = machine.poll_event() {
                if let Happened::StopWatching(request) = happened {
                    self.close_idle(id, request);
                    continue;
                }
                self.trace.happened(self.now, id, &happened);
                if let Happened::UserState { from, state, join } = &happened {
                    process.application.merge_pushed(from.as_ref(), state, *join);
                }
                self.watch.happened(self.now, process, &happened);
            } else {
                break;
            }
        }
        self.watch.stepped(self.now, &self.processes[id as usize]);
        self.check_invariants(id);
        self.schedule_wake(id);
    }

    fn check_invariants(&mut self, id: ProcessId) {
        if self.steps >= self.next_check
            && let Some(machine) = &self.processes[id as usize].machine
        {
            let items = machine.check_invariants(self.instant());
            self.next_check = self.steps + STEPS_PER_CHECKED_ITEM * items as u64;
        }
    }

    fn schedule_wake(&mut self, id: ProcessId) {
        let process = &self.processes[id as usize];
        let Some(machine) = process.machine.as_ref() else { return };
        let wanted = if process.is_stuck() {
            machine.testing_next_suspicion()
        } else {
            machine.poll_timeout()
        };
        let Some(wanted) = wanted else { return };
        let at = Time::ZERO + wanted.saturating_duration_since(self.epoch);
        let at = at.max(self.now);
        if process.wake_at.is_none_or(|scheduled| at < scheduled) {
            let life = process.life;
            self.processes[id as usize].wake_at = Some(at);
            self.schedule(at, Event::Wake { process: id, life });
        }
    }

    /// Schedules the next packet of the backlog.
    pub(super) fn serve_next(&mut self, id: ProcessId) {
        let process = &mut self.processes[id as usize];
        if process.inbox.is_empty() || process.paused.is_some() {
            return;
        }
        let (at, life) = (self.now + process.service_time, process.life);
        process.serve_at = Some(at);
        self.schedule(at, Event::Serve { process: id, life });
    }

    fn serve(&mut self, id: ProcessId) {
        if let Some(arrival) = self.processes[id as usize].inbox.pop_front() {
            self.arrive(id, arrival);
        }
        self.serve_next(id);
    }
}
