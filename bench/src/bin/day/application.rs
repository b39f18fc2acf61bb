//! The applications on the nodes: their work, and the incidents that they notice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::protocol::Finding;
use memberlist::transport::lock;
use memberlist::{
    AnyTransport, Builder, Config, Event, IncomingRequests, Member, Memberlist, Messages, NodeState,
};
use tokio::time::{Instant, sleep};

use crate::Failure;
use crate::incidents::Incidents;

pub(crate) const HOSTS: usize = 6;
/// The hosts below this number call each other all the time. All other calls follow a pause.
const BUSY_HOSTS: usize = 3;
const ROUND: Duration = Duration::from_secs(1);
/// The rounds between two calls of the other hosts. An unused stream closes sooner.
const PAUSE_ROUNDS: usize = 60;
/// The time for which a handler works. It exceeds a round, so busy hosts always have an open
/// request.
pub(crate) const HANDLER_TIME: Duration = Duration::from_millis(1500);
/// The longest time of a call, without the handler's work.
const CALL_TIME: Duration = Duration::from_secs(10);
/// The longest time until all members have a broadcast, or a change of state.
pub(crate) const SPREAD_TIME: Duration = Duration::from_secs(15);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// One run of a node.
pub(crate) struct Process {
    pub(crate) node: Memberlist<AnyTransport>,
    /// The node's meta, which differs between two processes with one name.
    id: String,
    is_leaving: AtomicBool,
    /// The payloads of all messages, broadcasts and requests that the application has taken.
    received: Mutex<BTreeSet<Vec<u8>>>,
}

impl Process {
    fn is_running(&self) -> bool {
        !self.is_leaving.load(Relaxed)
    }

    fn is(&self, member: &Member) -> bool {
        member.meta() == self.id.as_bytes()
    }

    fn lists(&self, other: &Self) -> bool {
        self.id != other.id && self.node.members().iter().any(|member| other.is(member))
    }

    fn has_received(&self, payload: &str) -> bool {
        lock(&self.received).contains(payload.as_bytes())
    }

    async fn read_messages(self: Arc<Self>, mut messages: Messages) {
        while let Some(message) = messages.next().await {
            lock(&self.received).insert(message.payload.to_vec());
        }
    }

    async fn answer_requests(self: Arc<Self>, mut requests: IncomingRequests) {
        while let Some(request) = requests.next().await {
            lock(&self.received).insert(request.payload.to_vec());
            tokio::spawn(async move {
                sleep(HANDLER_TIME).await;
                request.respond("done");
            });
        }
    }
}

pub(crate) struct Applications {
    /// The latest process of each host.
    processes: Mutex<BTreeMap<usize, Arc<Process>>>,
    incidents: Incidents,
    next_id: AtomicUsize,
    successful_calls: AtomicUsize,
}

impl Applications {
    pub(crate) fn new(incidents: Incidents) -> Arc<Self> {
        Arc::new(Self {
            processes: Mutex::default(),
            incidents,
            next_id: AtomicUsize::new(0),
            successful_calls: AtomicUsize::new(0),
        })
    }

    pub(crate) fn at(&self, host: usize) -> Arc<Process> {
        Arc::clone(&lock(&self.processes)[&host])
    }

    pub(crate) fn successful_calls(&self) -> usize {
        self.successful_calls.load(Relaxed)
    }

    fn running(&self) -> Vec<Arc<Process>> {
        lock(&self.processes).values().filter(|it| it.is_running()).cloned().collect()
    }

    fn new_id(&self) -> String {
        self.next_id.fetch_add(1, Relaxed).to_string()
    }

    /// Reports an incident, unless the process that has noticed it is leaving.
    fn report(&self, at: &Process, text: &str) {
        if at.is_running() {
            self.incidents.report(&format!("at {}: {text}", at.node.name()));
        }
    }

    pub(crate) async fn start(
        self: &Arc<Self>,
        host: usize,
        mut config: Config,
        transport: AnyTransport,
    ) -> Result<(), Failure> {
        let id = self.new_id();
        config.meta = id.clone().into();
        let (builder, messages) = Builder::new(config).messages();
        let (builder, requests) = builder.requests();
        let process = Arc::new(Process {
            node: builder.start(transport).await?,
            id,
            is_leaving: AtomicBool::new(false),
            received: Mutex::default(),
        });
        lock(&self.processes).insert(host, Arc::clone(&process));

        tokio::spawn(Arc::clone(&process).read_messages(messages));
        tokio::spawn(Arc::clone(&process).answer_requests(requests));
        tokio::spawn(Arc::clone(self).watch_events(process));
        Ok(())
    }

    pub(crate) async fn stop(&self, host: usize) {
        let process = self.at(host);
        self.check_handshakes(&process);
        let members = process.node.member_count();
        if members != HOSTS {
            self.report(&process, &format!("{members} members are listed"));
        }

        process.is_leaving.store(true, Relaxed);
        if let Err(error) = process.node.leave(LEAVE_TIMEOUT).await {
            self.incidents.report(&format!("the leave of host {host} has failed: {error}"));
        }
        process.node.shutdown().await;
    }

    /// Checks the counter that the alerts about handshakes read.
    pub(crate) fn check_handshakes(&self, process: &Process) {
        for (counter, count) in process.node.transport().counts() {
            if counter == "handshakes_failed" && count > 0 {
                self.report(process, &format!("{count} handshakes have failed"));
            }
        }
    }

    async fn watch_events(self: Arc<Self>, process: Arc<Process>) {
        let running_as = |member: &Member| self.running().into_iter().find(|it| it.is(member));
        let mut events = process.node.subscribe();
        while let Some(event) = events.next().await {
            match event {
                Event::Joined(member) => {
                    if let Some(joiner) = running_as(&member) {
                        self.start_calls(&process, &joiner);
                    }
                }
                Event::Suspected(member) | Event::Left(member) => {
                    let has_left = member.state == NodeState::Left && running_as(&member).is_none();
                    if !has_left {
                        self.report(&process, &format!("{} is {}", member.name(), member.state));
                    }
                }
                _ => {}
            }
        }
    }

    /// Calls, broadcasts and checks the health of the nodes, until the task is aborted.
    pub(crate) async fn work(self: Arc<Self>) {
        for round in 0..usize::MAX {
            for pair in 0..HOSTS * HOSTS {
                let from = pair / HOSTS;
                let to = pair % HOSTS;
                let is_busy = from < BUSY_HOSTS && to < BUSY_HOSTS;
                if is_busy || round % PAUSE_ROUNDS == pair {
                    self.start_calls(&self.at(from), &self.at(to));
                }
            }
            tokio::spawn(Arc::clone(&self).spread(self.at(round % HOSTS)));

            for process in self.running() {
                self.check_health(&process).await;
            }
            sleep(ROUND).await;
        }
    }

    async fn check_health(&self, process: &Process) {
        let findings = match process.node.health().await {
            Ok(health) => health.findings,
            Err(error) => return self.report(process, &error.to_string()),
        };
        for finding in findings {
            // All nodes share one machine. A stall beyond the probe timeout still causes a warning.
            if !matches!(finding, Finding::StoodStill { .. }) {
                self.report(process, &finding.to_string());
            }
        }
    }

    fn start_calls(self: &Arc<Self>, from: &Arc<Process>, to: &Arc<Process>) {
        if from.is_running() && from.lists(to) {
            tokio::spawn(Arc::clone(self).send_message(Arc::clone(from), Arc::clone(to)));
            tokio::spawn(Arc::clone(self).send_request(Arc::clone(from), Arc::clone(to)));
        }
    }

    async fn send_message(self: Arc<Self>, from: Arc<Process>, to: Arc<Process>) {
        let name = to.node.name();
        let began = Instant::now();
        let result = from.node.send_reliable(name, self.new_id()).await;
        if !to.is_running() {
            return;
        }

        let took = began.elapsed();
        if result.is_ok() && took <= CALL_TIME {
            self.successful_calls.fetch_add(1, Relaxed);
        } else {
            self.report(&from, &format!("a message to {name} ended after {took:?}: {result:?}"));
        }
    }

    async fn send_request(self: Arc<Self>, from: Arc<Process>, to: Arc<Process>) {
        let name = to.node.name();
        let id = self.new_id();
        let Err(error) = from.node.request(name, id.clone(), CALL_TIME + HANDLER_TIME).await else {
            self.successful_calls.fetch_add(1, Relaxed);
            return;
        };

        // A leaving process must still answer the requests that it has taken.
        if to.is_running() || to.has_received(&id) {
            self.report(&from, &format!("a request to {name} has failed: {error}"));
        }
    }

    /// Sends a broadcast and changes the member state. Both must reach all listed members.
    async fn spread(self: Arc<Self>, from: Arc<Process>) {
        let mut receivers = self.running();
        receivers.retain(|to| from.lists(to));

        let id = self.new_id();
        if let Err(error) = from.node.broadcast(id.clone()).await {
            self.report(&from, &format!("a broadcast has failed: {error}"));
        }
        if let Err(error) = from.node.set_state(id.clone(), "set").await {
            self.report(&from, &format!("a change of state has failed: {error}"));
        }
        sleep(SPREAD_TIME).await;

        for to in receivers.iter().filter(|to| to.is_running()) {
            if !to.has_received(&id) {
                self.report(&from, &format!("{} has missed a broadcast", to.node.name()));
            }
            if to.node.member_state(from.node.name()).get(&id).is_none() {
                self.report(&from, &format!("{} lacks a change of state", to.node.name()));
            }
        }
    }
}
