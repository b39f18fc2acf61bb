//! The simulated world: processes, network and clock.
//!
//! Events happen in the order of their times. Events with the same time happen in the order in
//! which they were scheduled. One seed determines all random numbers, so the same seed and the same
//! calls give the same run, byte for byte. The [trace](crate::trace) shows this.

mod carry;
mod control;
mod events;
mod idle_streams;
mod steps;
mod user_state;
mod watch;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use memberlist_protocol::Membership;
use rand::SeedableRng;
use rand::rngs::StdRng;

pub(crate) use self::control::process_at;
use self::events::Scheduled;
use self::idle_streams::IdleStream;
pub use self::watch::Watch;
pub use crate::application::Before;
use crate::network::{Network, ProcessId};
use crate::parallel::Stop;
use crate::process::{ExchangeId, Process};
use crate::records::SharedRecords;
use crate::time::Time;
use crate::trace::Trace;

/// A simulated cluster.
pub struct World<W: Watch = ()> {
    /// The network.
    pub network: Network,
    /// The observer.
    pub watch: W,
    processes: Vec<Process>,
    /// The process that was last started at each address.
    owners: HashMap<SocketAddr, ProcessId>,
    events: BinaryHeap<Reverse<Scheduled>>,
    serial: u64,
    now: Time,
    /// The instant that represents `Time::ZERO` in the state machines.
    epoch: Instant,
    rng: StdRng,
    records: SharedRecords,
    /// The buffer for outgoing packets.
    packet: Vec<u8>,
    next_exchange: ExchangeId,
    idle_streams: Vec<IdleStream>,
    trace: Trace,
    steps: u64,
    /// The step after which a state machine next checks its invariants.
    next_check: u64,
    stream_bytes: u64,
    streams: u64,
    serving_time: Duration,
    stop: Stop,
    /// A planted bug for tests: packets that are lost on any link.
    #[cfg(test)]
    pub(crate) lose: Option<fn(&[u8]) -> bool>,
    /// Whether connections to running processes are refused, as by a proxy that has ended. Packets
    /// pass.
    pub refuses_streams: bool,
}

impl<W: Watch> World<W> {
    /// Creates an empty world.
    pub fn new(seed: u64, network: Network, watch: W) -> Self {
        let records = SharedRecords::new(network.needs_connections());
        Self {
            network,
            watch,
            processes: Vec::new(),
            owners: HashMap::new(),
            events: BinaryHeap::new(),
            serial: 0,
            now: Time::ZERO,
            epoch: Instant::now(),
            rng: StdRng::seed_from_u64(seed),
            records,
            packet: Vec::new(),
            next_exchange: 0,
            idle_streams: Vec::new(),
            trace: Trace::default(),
            steps: 0,
            next_check: 0,
            stream_bytes: 0,
            streams: 0,
            serving_time: Duration::ZERO,
            stop: Stop::default(),
            #[cfg(test)]
            lose: None,
            refuses_streams: false,
        }
    }

    /// Returns the current time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns all processes, running or not.
    pub fn processes(&self) -> &[Process] {
        &self.processes
    }

    /// Returns one process.
    pub fn process(&self, id: ProcessId) -> &Process {
        &self.processes[id as usize]
    }

    #[cfg(test)]
    pub(crate) fn process_mut(&mut self, id: ProcessId) -> &mut Process {
        &mut self.processes[id as usize]
    }

    /// Returns the state machine of a running process.
    pub fn machine(&self, id: ProcessId) -> Option<&Membership> {
        self.processes[id as usize].machine()
    }

    /// Returns the trace, with a digest of all events and an optional log.
    pub fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    /// Returns the number of inputs that the state machines have received.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns the number of bytes that were sent over streams.
    pub fn stream_bytes(&self) -> u64 {
        self.stream_bytes
    }

    /// Returns the number of streams that were opened.
    pub fn streams(&self) -> u64 {
        self.streams
    }

    /// Sets how long the answer to a push/pull takes. In this time, the push/pull counts as being
    /// served. Default zero.
    pub fn set_serving_time(&mut self, time: Duration) {
        self.serving_time = time;
    }

    /// Sets the object with which a caller can stop the run early.
    pub fn set_stop(&mut self, stop: Stop) {
        self.stop = stop;
    }

    /// Adds a line to the trace.
    pub fn note(&mut self, what: &str) {
        self.trace.note(self.now, what);
    }

    /// Returns the random generator of the run, for scripts.
    pub fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    pub(crate) fn instant(&self) -> Instant {
        self.epoch + self.now.since_start()
    }

    /// Runs all events until `end`.
    pub fn run_until(&mut self, end: Time) {
        while !self.stop.is_requested() {
            if !self.step(end) {
                self.now = self.now.max(end);
                break;
            }
        }
    }

    /// Runs all events of the next `time`.
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    /// Runs until `holds` returns `true`, which is checked every `every`. Returns the time, or
    /// `None` after `limit`.
    pub fn run_until_holds(
        &mut self,
        limit: Duration,
        every: Duration,
        mut holds: impl FnMut(&Self) -> bool,
    ) -> Option<Time> {
        let end = self.now + limit;
        loop {
            if holds(self) {
                return Some(self.now);
            }
            if self.now >= end || self.stop.is_requested() {
                return None;
            }
            self.run_until((self.now + every).min(end));
        }
    }
}
