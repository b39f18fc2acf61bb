//! One process of the simulated cluster, with its state machine.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::Room;
use memberlist_protocol::{
    Config, Membership, NodeId, OperationId, Peer, StreamEnd, StreamRequest, StreamResponse,
};

use crate::application::{Application, Asking, Expected, Updates};
use crate::network::ProcessId;
use crate::time::Time;

/// How a process is paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pause {
    /// Nothing runs, as in a suspended process. Arriving packets wait.
    Frozen,
    /// Arriving and outgoing packets wait, but the process's suspicions continue and expire.
    ///
    /// A probe waits in its first ping, and no other one starts. This is the slow member of the
    /// Lifeguard paper, which blocks around its sends and receives.
    Blocked,
}

/// Something that has arrived at a process.
#[derive(Clone, Debug)]
pub(crate) enum Arrival {
    Packet {
        from: SocketAddr,
        /// The destination address. The process may have another one by now.
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    /// A request of a peer over a stream.
    Asked { exchange: ExchangeId, from: ProcessId, bytes: Vec<u8> },
    /// The answer to a request of this process.
    Answered { exchange: ExchangeId, bytes: Vec<u8> },
    /// The result of a request of crash detection.
    Response { request: OperationId, response: StreamResponse },
    /// The idle stream of another process has ended.
    WatcherEnded { watcher: NodeId, end: StreamEnd },
    /// A request of this process has failed.
    Unanswered { exchange: ExchangeId, refused: bool },
}

/// Something that a process sends.
#[derive(Clone, Debug)]
pub(crate) enum Departure {
    Packet {
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    Ask {
        request: StreamRequest,
    },
    Answer {
        exchange: ExchangeId,
        to: ProcessId,
        bytes: Vec<u8>,
    },
    /// Another request on the stream of an exchange, to the process with this number and start.
    Continue {
        exchange: ExchangeId,
        to: (ProcessId, u32),
        bytes: Vec<u8>,
    },
}

/// Identifies a request over a stream and its answer, in the whole world.
pub(crate) type ExchangeId = u64;

/// A request that waits for its answer.
#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    pub(crate) id: OperationId,
    pub(crate) peer: Peer,
    /// The timeout of the request.
    pub(crate) timeout: Duration,
    /// The sequence number, if the request is a ping.
    pub(crate) ping: Option<u32>,
    /// Wraps the response, if the request is a pull.
    pub(crate) pulled: Option<fn(Bytes) -> StreamResponse>,
    /// The exchange, if the request is about application states.
    pub(crate) user_state: Option<Asking>,
}

/// A running or stopped process.
pub struct Process {
    /// Its index in the world.
    pub id: ProcessId,
    /// Its name, which stays the same over restarts.
    pub name: NodeId,
    /// Its address. A restart or [`World::relocate`](crate::World::relocate) can change it.
    pub addr: SocketAddr,
    /// The number of earlier addresses.
    pub(crate) moves: u32,
    /// A former address that still reaches the process.
    pub(crate) second_addr: Option<SocketAddr>,
    /// Counts its starts, to recognize events of an earlier start.
    pub life: u32,
    pub(crate) config: Config,
    pub(crate) machine: Option<Membership>,
    pub(crate) paused: Option<Pause>,
    pub(crate) inbox: VecDeque<Arrival>,
    /// The time that it needs for each packet of its backlog after a pause.
    pub(crate) service_time: Duration,
    /// When it handles the next packet of the backlog.
    pub(crate) serve_at: Option<Time>,
    pub(crate) outbox: VecDeque<Departure>,
    /// The time of the scheduled wake-up.
    pub(crate) wake_at: Option<Time>,
    pub(crate) pending_requests: BTreeMap<ExchangeId, PendingRequest>,
    pub(crate) application: Application,
    /// Application states that peers will send in the second request of an exchange.
    pub(crate) expected_states: BTreeMap<ExchangeId, Expected>,
    /// The room that outer layers and the path leave in a packet. The default sets no limit.
    pub room: Room,
    /// When it was last started or resumed.
    pub running_since: Time,
}

impl Process {
    pub(crate) fn new(id: ProcessId, name: NodeId, addr: SocketAddr, config: Config) -> Self {
        Self {
            id,
            name,
            addr,
            moves: 0,
            second_addr: None,
            life: 0,
            config,
            machine: None,
            paused: None,
            inbox: VecDeque::new(),
            service_time: Duration::ZERO,
            serve_at: None,
            outbox: VecDeque::new(),
            wake_at: None,
            pending_requests: BTreeMap::new(),
            application: Application::default(),
            expected_states: BTreeMap::new(),
            room: Room { head: 0, tail: 0, max_packet_bytes: usize::MAX },
            running_since: Time::ZERO,
        }
    }

    /// Returns the state machine, if the process is running.
    pub fn machine(&self) -> Option<&Membership> {
        self.machine.as_ref()
    }

    /// Returns the updates that its application has seen.
    pub fn application_state(&self) -> &Updates {
        self.application.updates()
    }

    /// Returns whether the process is running.
    pub fn is_up(&self) -> bool {
        self.machine.is_some()
    }

    /// Returns how it is paused, if it is.
    pub fn paused(&self) -> Option<Pause> {
        self.paused
    }

    /// Returns its settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns whether the process is blocked while packets wait to be sent.
    pub(crate) fn is_stuck(&self) -> bool {
        self.paused == Some(Pause::Blocked) && !self.outbox.is_empty()
    }

    /// Returns whether it is running, not paused, and has not left the cluster.
    pub fn is_member(&self) -> bool {
        self.paused.is_none() && self.machine.as_ref().is_some_and(|machine| !machine.has_left())
    }

    /// Returns whether it has left the cluster, and waits for the answer to a new join.
    pub fn is_returning(&self) -> bool {
        let Some(machine) = &self.machine else { return false };
        let waits = !self.pending_requests.is_empty() || machine.pending().deferred_joins > 0;
        machine.has_left() && waits
    }

    /// Stops the process. Waiting packets are lost.
    pub(crate) fn stop(&mut self) -> Option<Membership> {
        self.paused = None;
        self.inbox.clear();
        self.outbox.clear();
        self.pending_requests.clear();
        self.expected_states.clear();
        self.application.restart();
        self.wake_at = None;
        self.serve_at = None;
        self.machine.take()
    }
}
