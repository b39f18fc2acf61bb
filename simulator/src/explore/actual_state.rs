//! The actual state of all processes, and the view that each process has of the others. The checks
//! compare them.
//!
//! The actual state comes from the actions on the processes, and from what each process announces.
//! The views are rebuilt from events alone, as an application does it, so a missing or wrong event
//! shows as a difference between the view and the state machine's table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use memberlist_protocol::{Event, Member, NodeId, NodeState};

use crate::network::ProcessId;
use crate::process::Process;
use crate::time::Time;

/// The actual state of a process.
#[derive(Debug)]
pub struct Subject {
    /// The address of the process, or its last address if it is stopped.
    pub addr: SocketAddr,
    /// The addresses that it had before it moved while running, over all its starts.
    pub former_addrs: BTreeSet<SocketAddr>,
    /// The number of its current start.
    pub life: u32,
    /// Whether it is running.
    pub up: bool,
    /// Whether it is paused.
    pub paused: bool,
    /// Whether it has left the cluster.
    pub left: bool,
    /// Whether it has exchanged states with another member since its start.
    pub joined: bool,
    /// The incarnation that it announces.
    pub incarnation: u32,
    /// The highest incarnation since its first start.
    pub highest_incarnation: u32,
    /// The incarnations of its leave messages since its first start.
    pub leave_incarnations: BTreeSet<u32>,
    /// When it last returned to the cluster after it had left, since its start.
    pub returned: Option<Time>,
    /// Its health score. 0 is healthy.
    pub health: u32,
    /// When it was last started.
    pub started: Time,
    /// When it was last started, stopped, paused or resumed, or left or returned.
    pub since: Time,
}

impl Subject {
    /// Returns whether it is running, not paused, and has not left the cluster.
    pub fn is_member(&self) -> bool {
        self.up && !self.paused && !self.left
    }
}

/// One process's view of another one.
#[derive(Clone, PartialEq, Debug)]
pub struct Record {
    /// The state; `None` after the record was reaped.
    pub state: Option<NodeState>,
    /// The last known incarnation.
    pub incarnation: u32,
    /// The last known address.
    pub addr: SocketAddr,
    /// The time of the last change.
    pub since: Time,
}

impl Record {
    /// Returns whether the state is alive or suspect.
    pub fn is_live(&self) -> bool {
        self.state.is_some_and(NodeState::is_live)
    }
}

/// The actual states of all processes, and all views.
#[derive(Debug, Default)]
pub struct ActualState {
    subjects: Vec<Subject>,
    views: Vec<BTreeMap<ProcessId, Record>>,
    /// For each process, the members whose record has changed since the last check.
    touched: Vec<Vec<ProcessId>>,
    false_deaths: u64,
}

/// Returns the process with this name, such as "n7".
pub fn process_of(name: &NodeId) -> Option<ProcessId> {
    name.as_str().strip_prefix('n')?.parse().ok()
}

impl ActualState {
    /// Returns the process with this name, if there is one.
    pub fn process_of(&self, name: &NodeId) -> Option<ProcessId> {
        process_of(name).filter(|id| (*id as usize) < self.subjects.len())
    }

    /// Returns all processes.
    pub fn subjects(&self) -> impl Iterator<Item = (ProcessId, &Subject)> {
        self.subjects.iter().enumerate().map(|(id, subject)| (id as ProcessId, subject))
    }

    /// Returns one process.
    pub fn subject(&self, id: ProcessId) -> &Subject {
        &self.subjects[id as usize]
    }

    /// Returns the number of names.
    pub fn names(&self) -> usize {
        self.subjects.len()
    }

    /// Returns the record that `of` has of `about`. Returns `None` if there has never been one.
    pub fn record(&self, of: ProcessId, about: ProcessId) -> Option<&Record> {
        self.views[of as usize].get(&about)
    }

    /// Returns the whole view of one process.
    pub fn views(&self, of: ProcessId) -> &BTreeMap<ProcessId, Record> {
        &self.views[of as usize]
    }

    /// Returns whether `of` lists `about` as a live member.
    pub fn sees(&self, of: ProcessId, about: ProcessId) -> bool {
        self.record(of, about).is_some_and(Record::is_live)
    }

    /// Returns how often a running process was declared dead in any view, reachable or not.
    pub fn false_deaths(&self) -> u64 {
        self.false_deaths
    }

    /// Returns the members whose record has changed in a process's view since the last call.
    pub(crate) fn take_touched(&mut self, of: ProcessId) -> Vec<ProcessId> {
        std::mem::take(&mut self.touched[of as usize])
    }

    /// Updates the state of a process that was started, stopped, moved, paused or resumed.
    pub(crate) fn changed(&mut self, at: Time, process: &Process) {
        let id = process.id as usize;
        while self.subjects.len() <= id {
            self.views.push(BTreeMap::new());
            self.touched.push(Vec::new());
            self.subjects.push(Subject {
                addr: process.addr,
                former_addrs: BTreeSet::new(),
                life: 0,
                up: false,
                paused: false,
                left: false,
                joined: false,
                incarnation: 0,
                highest_incarnation: 0,
                leave_incarnations: BTreeSet::new(),
                returned: None,
                health: 0,
                started: at,
                since: at,
            });
        }
        let subject = &mut self.subjects[id];
        if subject.life != process.life || !process.is_up() {
            self.views[id].clear();
            self.touched[id].clear();
            subject.left = false;
            subject.joined = false;
            subject.returned = None;
            subject.health = 0;
        }
        let former = std::mem::replace(&mut subject.addr, process.addr);
        if former != process.addr && subject.up && process.is_up() && subject.life == process.life {
            subject.former_addrs.insert(former);
        }
        if subject.life != process.life {
            subject.started = at;
        }
        subject.life = process.life;
        subject.up = process.is_up();
        subject.paused = process.paused().is_some();
        subject.since = at;
        self.announced(process);
    }

    /// Updates what a process announces.
    pub(crate) fn announced(&mut self, process: &Process) {
        let Some(machine) = process.machine() else { return };
        let subject = &mut self.subjects[process.id as usize];
        let incarnation = machine.own().incarnation;
        if incarnation != subject.incarnation {
            subject.incarnation = incarnation;
            subject.highest_incarnation = subject.highest_incarnation.max(incarnation);
        }
        if machine.has_left() {
            // It may repeat its leave message at a later incarnation.
            subject.leave_incarnations.insert(incarnation);
        }
        if !subject.former_addrs.is_empty() {
            // Members that do not accept its new address receive a leave message first.
            subject.leave_incarnations.insert(incarnation.saturating_sub(1));
        }
    }

    /// Applies an event to the view of a process.
    pub(crate) fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        let of = process.id;
        if let Event::JoinDone { result: Ok(_), .. } = event {
            self.subjects[of as usize].joined = true;
        }
        if let Event::HealthChanged(score) = event {
            self.subjects[of as usize].health = *score;
        }
        if let Event::Reaped(name) = event {
            let Some(about) = self.process_of(name) else { return };
            if let Some(record) = self.views[of as usize].get_mut(&about) {
                record.state = None;
                record.since = at;
                self.touched[of as usize].push(about);
            }
        }
        let Some(member) = member_of(event) else { return };
        let Some(about) = self.process_of(member.id()) else { return };
        let record = Record {
            state: Some(member.state),
            incarnation: member.incarnation,
            addr: member.addr(),
            since: at,
        };
        let subject = &self.subjects[about as usize];
        let there = subject.up && subject.addr == member.addr();
        self.false_deaths += u64::from(there && member.state == NodeState::Dead);
        self.views[of as usize].insert(about, record);
        self.touched[of as usize].push(about);
        if about == of {
            let subject = &mut self.subjects[of as usize];
            let left = member.state == NodeState::Left;
            if left != subject.left {
                subject.left = left;
                subject.since = at;
                subject.returned = if left { subject.returned } else { Some(at) };
            }
            if left {
                subject.leave_incarnations.insert(member.incarnation);
            }
        }
    }
}

/// Returns the member that an event is about, with its state at that time.
pub fn member_of(event: &Event) -> Option<&Member> {
    match event {
        Event::Joined(member)
        | Event::Gone(member)
        | Event::Updated(member)
        | Event::Renewed(member)
        | Event::Suspected(member)
        | Event::Cleared(member) => Some(member),
        _ => None,
    }
}
