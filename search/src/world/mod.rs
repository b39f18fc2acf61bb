//! The network and the processes of one run. The module `check` reads them, and `run` changes them.

pub(crate) mod app_state;
mod journal;
mod plant;
pub(crate) mod pool;
mod process;
pub(crate) mod transport;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use memberlist::Member;
use memberlist::memory::{LinkConfig, MemoryNetwork};
use tempfile::TempDir;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::journal::{Detail, Journal};
pub(crate) use self::plant::Plant;
pub(crate) use self::process::{Node, Process};
use self::transport::Meter;
use crate::scenario::{Action, Address, Period, Scenario, Settings, Slots, TransportKind};

/// The largest UDP payload on Ethernet.
const ETHERNET_PAYLOAD_BYTES: usize = 1472;

/// `C` is the state of the checks, which the world only carries.
pub(crate) struct World<C> {
    pub(crate) scenario: Scenario,
    pub(crate) checks: C,
    pub(crate) meter: Arc<Meter>,
    pub(crate) network: MemoryNetwork,
    pub(crate) plant: Option<Plant>,
    /// The directory of the keyring files.
    pub(crate) keyrings: TempDir,
    /// The numbers of the join keys with which a process starts.
    pub(crate) join_keys: RefCell<Vec<u8>>,
    /// The configured seeds. On an ordinary day, they follow the processes of the first slots.
    pub(crate) seeds: RefCell<Vec<SocketAddr>>,
    began: Instant,
    journal: RefCell<Journal>,
    /// All processes so far, including the stopped ones.
    processes: RefCell<Vec<Rc<Process>>>,
    /// The slot that has last used each address. Faults of a slot apply to its addresses.
    hosts: RefCell<BTreeMap<SocketAddr, usize>>,
    /// The links as the network has them.
    links: RefCell<BTreeMap<(SocketAddr, SocketAddr), LinkConfig>>,
    /// The number of addresses that restarts have taken.
    new_addresses: Cell<usize>,
}

impl<C> World<C> {
    pub(crate) fn new(
        scenario: Scenario,
        checks: C,
        journal: Journal,
        plant: Option<Plant>,
    ) -> Rc<Self> {
        let network = MemoryNetwork::new(scenario.seed);
        network.set_shows_crashes(scenario.settings.shows_crashes);
        if scenario.settings.uses_quic() {
            network.set_max_packet_bytes(ETHERNET_PAYLOAD_BYTES);
        }
        let hosts = (0..scenario.settings.members).map(|slot| (Settings::address(slot), slot));
        let world = Self {
            checks,
            meter: Arc::default(),
            network,
            plant,
            keyrings: tempfile::tempdir().expect("no temporary directory could be created"),
            join_keys: RefCell::new(vec![0]),
            seeds: RefCell::new((0..scenario.settings.seeds).map(Settings::address).collect()),
            began: Instant::now(),
            journal: RefCell::new(journal),
            processes: RefCell::default(),
            hosts: RefCell::new(hosts.collect()),
            links: RefCell::default(),
            new_addresses: Cell::new(0),
            scenario,
        };
        Rc::new(world)
    }

    /// Returns the time since the start of the run.
    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Adds a process that has started, and applies the faults of its slot.
    pub(crate) fn add(&self, process: &Rc<Process>) {
        self.processes.borrow_mut().push(Rc::clone(process));
        self.hosts.borrow_mut().insert(process.addr, process.slot);
        self.apply_faults();
    }

    /// Returns the period of this length that ends now.
    pub(crate) fn last(&self, length: Duration) -> Period {
        self.now().saturating_sub(length)..=self.now()
    }

    pub(crate) async fn sleep_until(&self, time: Duration) {
        sleep_until(self.began + time).await;
    }

    pub(crate) fn log(&self, text: impl Display) {
        self.journal.borrow_mut().add(Detail::Events, self.now(), text);
    }

    pub(crate) fn log_call(&self, text: impl Display) {
        self.journal.borrow_mut().add(Detail::Calls, self.now(), text);
    }

    pub(crate) fn print_log_line(&self, line: &str) {
        self.journal.borrow().print_log_line(self.now(), line);
    }

    pub(crate) fn digest(&self) -> u64 {
        let traffic = match self.scenario.settings.transport {
            TransportKind::Pool => self.meter.digest_of_writes(),
            TransportKind::Memory | TransportKind::Quic => self.network.digest(),
        };
        self.journal.borrow().digest(traffic)
    }

    pub(crate) fn processes(&self) -> Vec<Rc<Process>> {
        self.processes.borrow().clone()
    }

    pub(crate) fn running(&self) -> Vec<Rc<Process>> {
        self.processes.borrow().iter().filter(|it| it.is_running()).cloned().collect()
    }

    /// Returns the processes that have stopped at this time or later.
    pub(crate) fn stopped_since(&self, since: Duration) -> Vec<Rc<Process>> {
        let is_recent = |it: &&Rc<Process>| !it.is_running() && it.ran_since(since);
        self.processes.borrow().iter().filter(is_recent).cloned().collect()
    }

    /// Returns the latest process of a slot. It may have stopped.
    pub(crate) fn in_slot(&self, slot: usize) -> Option<Rc<Process>> {
        self.processes.borrow().iter().rev().find(|process| process.slot == slot).cloned()
    }

    /// Returns the very process that a record in the native format describes. It may have stopped.
    pub(crate) fn process_of(&self, member: &Member) -> Option<Rc<Process>> {
        let is_described =
            |it: &&Rc<Process>| it.run_id == member.node.run_id() && it.matches(member);
        self.processes.borrow().iter().rfind(is_described).cloned()
    }

    /// Returns the number of starts and stops in the period.
    pub(crate) fn changes(&self, period: &Period) -> usize {
        let processes = self.processes.borrow();
        let times =
            processes.iter().flat_map(|it| [Some(it.started), it.stopped.get().map(|it| it.0)]);
        times.flatten().filter(|time| period.contains(time)).count()
    }

    /// Returns whether a process in another slot has had the same name, at this time or later.
    pub(crate) fn has_twin(&self, process: &Process, since: Duration) -> bool {
        let is_twin = |it: &Rc<Process>| it.slot != process.slot && it.name == process.name;
        self.processes.borrow().iter().any(|it| is_twin(it) && it.ran_since(since))
    }

    pub(crate) fn seed_addresses(&self) -> std::vec::IntoIter<SocketAddr> {
        self.seeds.borrow().clone().into_iter()
    }

    pub(crate) fn seed_list(&self) -> Vec<String> {
        self.seed_addresses().map(|addr| addr.to_string()).collect()
    }

    pub(crate) fn is_seed(&self, process: &Process) -> bool {
        self.seeds.borrow().contains(&process.addr)
    }

    /// Returns whether the process is a seed, and a process with another name has had its address.
    pub(crate) fn is_renamed_seed(&self, process: &Process) -> bool {
        let is_other = |it: &Rc<Process>| it.addr == process.addr && it.name != process.name;
        self.is_seed(process) && self.processes.borrow().iter().any(is_other)
    }

    /// Gives the network the faults that are active now.
    pub(crate) fn apply_faults(&self) {
        let now = self.now();
        let hosts = self.hosts.borrow();
        for (&from, &from_slot) in hosts.iter() {
            for (&to, &to_slot) in hosts.iter().filter(|(to, _)| **to != from) {
                let link = self.scenario.link(from_slot, to_slot, now);
                if self.links.borrow_mut().insert((from, to), link) != Some(link) {
                    self.network.set_link(from, to, link);
                }
            }
            let active = || self.scenario.steps.iter().filter(|step| step.is_active(now));
            let rates = active().filter_map(|step| match step.action {
                Action::Throttle { slot, bytes_per_second } if slot == from_slot => {
                    Some(bytes_per_second)
                }
                _ => None,
            });
            self.network.set_bandwidth(from, rates.min());
            if active()
                .any(|step| matches!(step.action, Action::Pause { slot } if slot == from_slot))
            {
                self.network.freeze(from)
            } else {
                self.network.thaw(from)
            }
        }
    }

    /// Returns the address for the successor of a stopped process.
    pub(crate) fn address_after(&self, old: &Process, address: Address) -> SocketAddr {
        let processes = self.processes.borrow();
        let is_free = |addr: &SocketAddr| {
            !processes.iter().any(|it| it.addr == *addr && it.node.borrow().is_some())
        };
        // On an ordinary day, no other slot gets an address while the list of seeds has it.
        let is_reserved = |it: &Process| self.scenario.settings.is_daily && self.is_seed(it);
        let others = processes.iter().filter(|it| it.addr != old.addr && !is_reserved(it));
        let free = match address {
            Address::Same => Some(old.addr).filter(is_free),
            Address::Reused => others.map(|it| it.addr).find(is_free),
            Address::New => None,
        };
        free.unwrap_or_else(|| {
            Settings::address(Slots::MAX + self.new_addresses.replace(self.new_addresses.get() + 1))
        })
    }
}
