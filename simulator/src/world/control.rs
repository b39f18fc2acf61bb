//! Starting, stopping and pausing processes, and calling their state machines.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::Room;
use memberlist_protocol::{
    Config, Membership, Node, NodeId, OperationId, Peer, Priority, Relation, StateBatch,
};
use rand::RngExt;

use super::events::Event;
use super::{Watch, World};
use crate::network::ProcessId;
use crate::process::{Arrival, Pause, Process};

const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

impl<W: Watch> World<W> {
    /// Adds a process and starts it without a join. Its packets are not compressed, since the
    /// papers count uncompressed bytes.
    pub fn add(&mut self, mut config: Config) -> ProcessId {
        config.compression = false;
        let id = self.processes.len() as ProcessId;
        let name = match NodeId::new(&format!("n{id}")) {
            Ok(name) => name,
            Err(_) => unreachable!("a name of a few digits is valid"),
        };
        let addr = address(id, 0);
        self.processes.push(Process::new(id, name, addr, config));
        self.start(id);
        id
    }

    /// Adds processes that all list each other, like a cluster that has been running for a long
    /// time. After a stop, the cluster is incomplete.
    pub fn add_cluster(&mut self, size: usize, config: &Config) {
        self.add_cluster_of(std::iter::repeat_n(config, size).cloned());
    }

    /// Same as [`add_cluster`](Self::add_cluster), with the settings of each process.
    pub fn add_cluster_of(&mut self, configs: impl IntoIterator<Item = Config>) {
        let first = self.processes.len();
        for config in configs {
            if self.stop.is_requested() {
                return;
            }
            self.add(config);
        }
        let now = self.instant();
        let nodes: Vec<Arc<Node>> = (self.processes[first..].iter())
            .filter_map(|process| process.machine().map(|machine| machine.own().node))
            .collect();
        for process in &mut self.processes[first..] {
            if self.stop.is_requested() {
                return;
            }
            if let Some(machine) = process.machine.as_mut() {
                machine.testing_adopt(&nodes, |_| 1, now);
                machine.testing_clear();
            }
        }
    }

    /// Sets whether processes that start from now on use replay protection, as nodes with keys do.
    pub fn set_replay_protection(&mut self, is_on: bool) {
        self.records.has_keys = is_on;
    }

    fn start(&mut self, id: ProcessId) {
        let (seed, now) = (self.rng.random(), self.instant());
        let process = &mut self.processes[id as usize];
        process.life += 1;
        process.running_since = self.now;
        let (config, name, addr) = (process.config.clone(), process.name.clone(), process.addr);
        self.owners.insert(addr, id);
        let app = Box::new(self.records.clone());
        match Membership::new(config, name, addr, Bytes::new(), seed, now, app) {
            Ok(mut machine) => {
                machine.set_outer_layers(process.room.head + process.room.tail, false);
                process.machine = Some(machine);
            }
            Err(error) => unreachable!("scenarios have valid settings: {error}"),
        }
        self.trace.note(self.now, &format!("start  n{id} at {addr}"));
        self.watch.changed(self.now, &self.processes[id as usize]);
        self.drain(id);
    }

    /// Stops a process without a leave message.
    pub fn crash(&mut self, id: ProcessId) {
        if self.processes[id as usize].stop().is_none() {
            return;
        }
        self.close_streams_of(id);
        self.network.close_connections_of(id);
        self.trace.note(self.now, &format!("crash  n{id}"));
        self.watch.changed(self.now, &self.processes[id as usize]);
    }

    /// Sets the settings that a process uses from its next start on.
    pub fn set_config(&mut self, id: ProcessId, config: Config) {
        self.processes[id as usize].config = config;
    }

    /// Starts a process again under its name, at its address or at a new one.
    pub fn restart(&mut self, id: ProcessId, new_address: bool) {
        let addr = if new_address { self.new_addr(id) } else { self.processes[id as usize].addr };
        self.restart_at(id, addr);
    }

    /// Starts a process again under its name at this address. It may be the address of a stopped
    /// process.
    pub fn restart_at(&mut self, id: ProcessId, addr: SocketAddr) {
        self.crash(id);
        self.processes[id as usize].addr = addr;
        self.processes[id as usize].second_addr = None;
        self.start(id);
    }

    /// Returns an address that the process has not had yet.
    fn new_addr(&mut self, id: ProcessId) -> SocketAddr {
        let process = &mut self.processes[id as usize];
        process.moves += 1;
        address(id, process.moves)
    }

    /// Changes the address of a running process's host, and informs the process. With
    /// `keeps_former`, the former address still reaches it.
    pub fn relocate(&mut self, id: ProcessId, keeps_former: bool) {
        let addr = self.new_addr(id);
        let process = &mut self.processes[id as usize];
        process.second_addr = keeps_former.then_some(process.addr);
        process.addr = addr;
        self.owners.insert(addr, id);
        self.network.close_connections_of(id);
        self.trace.note(self.now, &format!("move   n{id} to {addr}"));
        self.watch.changed(self.now, &self.processes[id as usize]);
        let now = self.instant();
        self.with_machine(id, |machine| machine.set_advertise_addr(addr, now));
    }

    /// Pauses a process until it is [resumed](Self::resume).
    pub fn pause(&mut self, id: ProcessId, how: Pause) {
        let process = &mut self.processes[id as usize];
        if process.machine.is_none() || process.paused.is_some() {
            return;
        }
        process.paused = Some(how);
        self.trace.note(self.now, &format!("pause  n{id} {how:?}"));
        self.watch.changed(self.now, &self.processes[id as usize]);
    }

    /// Sets how long a process needs for each packet of its backlog after a pause.
    ///
    /// With zero, it handles the whole backlog at once, before its timers. Otherwise its timers run
    /// at once, concurrently with the backlog.
    pub fn set_service_time(&mut self, id: ProcessId, time: Duration) {
        self.processes[id as usize].service_time = time;
    }

    /// Resumes a process, with the packets that have arrived meanwhile.
    pub fn resume(&mut self, id: ProcessId) {
        let process = &mut self.processes[id as usize];
        if process.paused.take().is_none() {
            return;
        }
        process.running_since = self.now;
        let departures = std::mem::take(&mut process.outbox);
        let arrivals = if process.service_time.is_zero() {
            std::mem::take(&mut process.inbox)
        } else {
            VecDeque::new()
        };
        self.trace.note(self.now, &format!("resume n{id}"));
        self.watch.changed(self.now, &self.processes[id as usize]);
        for departure in departures {
            self.depart(id, departure);
        }
        for arrival in arrivals {
            self.arrive(id, arrival);
        }
        self.wake(id);
        self.serve_next(id);
    }

    /// Reduces the room in the packets of a process: `head` and `tail` bytes for outer layers, and
    /// a limit of the path.
    pub fn set_room(&mut self, id: ProcessId, room: Room) {
        self.processes[id as usize].room = room;
        self.with_machine(id, |machine| machine.set_outer_layers(room.head + room.tail, false));
    }

    /// Delivers a packet to a process, with any source address.
    pub fn inject(&mut self, to: ProcessId, from: SocketAddr, bytes: Vec<u8>) {
        let addr = self.processes[to as usize].addr;
        let arrival = Arrival::Packet { from, to: addr, bytes };
        self.schedule(self.now, Event::Arrive { process: to, life: None, arrival });
    }

    /// Makes a process join the cluster of another one.
    pub fn join(&mut self, id: ProcessId, through: ProcessId) -> Option<OperationId> {
        let peer = Peer::from(self.processes[through as usize].addr);
        let operation = self.with_machine(id, |machine| machine.join(peer));
        self.trace.note(self.now, &format!("join   n{id} through n{through}"));
        operation
    }

    /// Makes a process check whether another one, its seed, is in the same cluster.
    pub fn check_seed(&mut self, id: ProcessId, seed: ProcessId) {
        let peer = Peer::from(self.processes[seed as usize].addr);
        let now = self.instant();
        self.with_machine(id, |machine| machine.check_seeds(vec![peer], now));
    }

    /// Makes a process leave the cluster, after it has delivered its last member state.
    pub fn leave(&mut self, id: ProcessId) {
        let now = self.instant();
        self.with_machine(id, |machine| machine.leave_within(LEAVE_TIMEOUT, now));
        self.trace.note(self.now, &format!("leave  n{id}"));
    }

    /// Changes the meta of a process.
    pub fn update_meta(&mut self, id: ProcessId, meta: Bytes) {
        let now = self.instant();
        // Scripts only use meta within the limit, so this cannot fail.
        let updated = self.with_machine(id, |machine| machine.update_meta(meta, now));
        debug_assert!(updated.is_none_or(|result| result.is_ok()));
        self.trace.note(self.now, &format!("meta   n{id}"));
    }

    /// Changes the member state of a running process. A process in Go's format has none.
    pub fn update_state(&mut self, id: ProcessId, batch: &StateBatch) {
        let now = self.instant();
        if let Some(result) = self.with_machine(id, |machine| machine.update_state(batch, now)) {
            self.trace.note(self.now, &format!("state  n{id}: {result:?}"));
        }
    }

    /// Makes a process broadcast a message of its application. Returns whether the message was
    /// accepted.
    pub fn broadcast(&mut self, id: ProcessId, payload: &[u8]) -> bool {
        let now = self.instant();
        let queued = self.with_machine(id, |machine| {
            machine.broadcast(payload, Relation::Unique, Priority::Normal, now)
        });
        if let Some(Err(error)) = &queued {
            self.trace.note(self.now, &format!("broadcast of n{id} refused: {error}"));
        }
        let accepted = matches!(queued, Some(Ok(())));
        if accepted {
            self.watch.broadcast(self.now, &self.processes[id as usize], payload);
        }
        accepted
    }

    /// Calls the state machine of a process, and then sends the resulting packets and requests.
    pub fn with_machine<R>(
        &mut self,
        id: ProcessId,
        act: impl FnOnce(&mut Membership) -> R,
    ) -> Option<R> {
        let result = act(self.processes[id as usize].machine.as_mut()?);
        self.drain(id);
        Some(result)
    }
}

/// Returns the address of a process after this number of moves: 10.x.y.z, with a port that counts
/// the moves.
fn address(id: ProcessId, moves: u32) -> SocketAddr {
    let [_, a, b, c] = (id + 1).to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(10, a, b, c), 7946 + (moves % 50_000) as u16))
}

/// Returns the process that had this address after any number of moves.
pub(crate) fn process_at(addr: SocketAddr) -> Option<ProcessId> {
    match addr.ip() {
        IpAddr::V4(ip) => (u32::from(ip) & 0x00ff_ffff).checked_sub(1),
        IpAddr::V6(_) => None,
    }
}
