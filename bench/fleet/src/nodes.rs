//! Executes the commands on the nodes.

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::payload::random_bytes;
use crate::protocol::{Answer, Calls, Command, Host};
use crate::{Implementation, Node, Observations, Observer, Spec};

/// The interval between checks whether a command is complete.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// The bits that the two sides of a partition set in the application state.
const FIRST_WRITE: u8 = 1;
const SECOND_WRITE: u8 = 2;

/// The nodes of one process.
#[derive(Debug)]
pub struct Fleet<I: Implementation> {
    implementation: I,
    encrypted: bool,
    wan: bool,
    /// The addresses of each node. It is empty if the nodes share 127.0.0.1.
    hosts: Vec<Host>,
    /// The number of the first node of this process.
    first: usize,
    /// The number of nodes in all processes, if there are several.
    total: Option<usize>,
    slots: Vec<Slot<I::Node>>,
    observations: Arc<Observations>,
    /// The number of payloads so far, which seeds the next one.
    payloads: u64,
}

/// The place of a node. A restarted node has the name and address of its slot.
#[derive(Debug)]
struct Slot<N> {
    addr: SocketAddr,
    node: Option<Arc<N>>,
}

fn name(number: usize) -> String {
    format!("node-{number}")
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

impl<I: Implementation> Fleet<I> {
    /// Returns a fleet without nodes.
    pub fn new(implementation: I) -> Self {
        let (slots, observations) = (Vec::new(), Arc::default());
        Self {
            implementation,
            encrypted: false,
            wan: false,
            hosts: Vec::new(),
            first: 0,
            total: None,
            slots,
            observations,
            payloads: 0,
        }
    }

    /// Executes a command, and returns the answer.
    pub async fn execute(&mut self, command: Command) -> Answer {
        let limit = |limit_ms| Duration::from_millis(limit_ms);
        let done = match command {
            Command::Create { nodes, encrypted, first, hosts, wan } => {
                self.first = first;
                self.hosts = hosts;
                self.wan = wan;
                self.create(nodes, encrypted).await
            }
            Command::Join { in_flight, limit_ms, pause_ms, seed, total } => {
                self.total = total;
                let own = self.slots.first().map(|slot| slot.addr);
                let all = (usize::from(seed.is_none() || seed == own)..self.slots.len()).collect();
                self.join(all, seed, in_flight, limit(pause_ms), limit(limit_ms)).await
            }
            Command::Broadcast { bytes, limit_ms } => self.broadcast(bytes, limit(limit_ms)).await,
            Command::CountReceipts { nodes } => {
                let receipts = nodes.iter().map(|node| self.observations.all_receipts(*node)).sum();
                Ok(Answer { receipts, ..Answer::default() })
            }
            Command::Call(calls) => self.call(calls).await,
            Command::Kill { nodes, limit_ms } => self.kill(&nodes, limit(limit_ms)).await,
            Command::Leave { nodes, limit_ms } => self.leave(&nodes, limit(limit_ms)).await,
            Command::Restart { in_flight, limit_ms } => {
                self.restart(in_flight, limit(limit_ms)).await
            }
            Command::Split { boundary } => {
                self.observations.split((0..boundary.min(self.slots.len())).map(name).collect());
                let ports = self.slots.iter().map(|slot| slot.addr.port()).collect();
                Ok(Answer { ports, ..Answer::default() })
            }
            Command::Heal { quiet_ms, limit_ms } => {
                Ok(self.heal(limit(quiet_ms), limit(limit_ms)).await)
            }
            Command::WriteState { boundary } => {
                for number in 0..self.slots.len() {
                    let write = if number < boundary { FIRST_WRITE } else { SECOND_WRITE };
                    self.observations.merge_writes(number, write);
                }
                Ok(Answer::default())
            }
            Command::AwaitState { limit_ms } => Ok(self.await_state(limit(limit_ms)).await),
        };
        let answer = done.unwrap_or_else(Answer::failed);
        Answer { false_deaths: self.observations.false_deaths(), ..answer }
    }

    async fn create(&mut self, nodes: usize, encrypted: bool) -> Result<Answer, String> {
        if nodes < 2 || !self.slots.is_empty() {
            return Err("create: once, and at least two nodes".into());
        }
        self.encrypted = encrypted;
        let began = Instant::now();
        for number in 0..nodes {
            let node = self.start(number, (Ipv4Addr::LOCALHOST, 0).into()).await?;
            self.slots.push(Slot { addr: node.addr(), node: Some(node) });
        }
        let seed = self.slots.first().map(|slot| slot.addr);
        Ok(Answer { took_ms: Some(millis(began.elapsed())), seed, ..Answer::default() })
    }

    async fn start(&self, number: usize, bind: SocketAddr) -> Result<Arc<I::Node>, String> {
        let host = self.hosts.get(number);
        let spec = Spec {
            name: name(self.first + number),
            number: self.first + number,
            bind: host.map_or(bind, |host| host.bind),
            advertise: host.map(|host| host.advertise),
            wan: self.wan,
            encrypted: self.encrypted,
        };
        let observer = Observer { number, observations: Arc::clone(&self.observations) };
        let started = self.implementation.start(spec, observer).await;
        started.map(Arc::new).map_err(|error| format!("{}: {error}", name(number)))
    }

    /// These nodes join the seed. Waits until every node lists all running nodes.
    async fn join(
        &self,
        numbers: Vec<usize>,
        seed: Option<SocketAddr>,
        in_flight: usize,
        pause: Duration,
        limit: Duration,
    ) -> Result<Answer, String> {
        let (began, deadline) = (Instant::now(), tokio::time::Instant::now() + limit);
        let seed = seed.or(self.slots.first().map(|slot| slot.addr));
        let seed = seed.ok_or("join: there are no nodes")?;
        let each = move |node: Arc<I::Node>| async move {
            let joined = node.join(seed).await;
            // A sleep of zero would wait for the timer's next tick.
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            joined
        };
        let joining = at_once(self.running(&numbers), in_flight.max(1), each);
        // Joins that are cancelled at the limit do not count as failed. `missing` shows their
        // effect.
        let failed = tokio::time::timeout_at(deadline, joining).await.unwrap_or_default();
        let missing = self.await_views(deadline).await;
        Ok(Answer { took_ms: took(began, missing), failed, missing, ..Answer::default() })
    }

    /// Waits until every node lists all running nodes. Returns the number of nodes that do not.
    ///
    /// To save time, each check starts at the first view that was not complete. At the end, all
    /// views are checked again.
    async fn await_views(&self, deadline: tokio::time::Instant) -> usize {
        let nodes: Vec<_> = self.slots.iter().filter_map(|slot| slot.node.as_deref()).collect();
        let wanted = self.total.unwrap_or(nodes.len());
        let mut complete = 0;
        loop {
            while complete < nodes.len() && nodes[complete].live_count().await == wanted {
                complete += 1;
            }
            let over = tokio::time::Instant::now() >= deadline;
            if complete == nodes.len() || over {
                let missing = incomplete(&nodes, wanted).await;
                if missing == 0 || over {
                    return missing;
                }
                complete = 0;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn next_payload(&mut self, bytes: usize) -> Vec<u8> {
        self.payloads += 1;
        random_bytes(bytes, self.payloads)
    }

    async fn broadcast(&mut self, bytes: usize, limit: Duration) -> Result<Answer, String> {
        let payload = self.next_payload(bytes);
        let (began, others) = (Instant::now(), self.running_count().saturating_sub(1));
        self.observations.await_broadcast(bytes);
        let seed = self.slots.first().and_then(|slot| slot.node.as_ref());
        let seed = seed.ok_or("broadcast: there are no nodes")?;
        seed.broadcast(payload).await?;
        wait_until(limit, || self.observations.receipts().0 >= others).await;
        let (have, last) = self.observations.receipts();
        let missing = others.saturating_sub(have);
        let took_ms = last.filter(|_| missing == 0).map(|last| millis(last - began));
        Ok(Answer { took_ms, missing, ..Answer::default() })
    }

    async fn call(&mut self, calls: Calls) -> Result<Answer, String> {
        let Calls { kind, from, to, bytes, limit_ms } = calls;
        let caller = self.running(&[from]).pop().ok_or("call: the caller does not run")?;
        let payloads: Vec<_> = to.iter().map(|_| self.next_payload(bytes)).collect();

        let began = Instant::now();
        let mut tasks = JoinSet::new();
        for (receiver, payload) in to.into_iter().zip(payloads) {
            let caller = Arc::clone(&caller);
            let call = async move {
                caller.call(kind, &name(receiver), payload).await?;
                Ok::<_, String>(millis(began.elapsed()))
            };
            tasks.spawn(tokio::time::timeout(Duration::from_millis(limit_ms), call));
        }

        let mut calls_ms = Vec::new();
        let mut errors = Vec::new();
        for ended in tasks.join_all().await {
            let result = ended.unwrap_or_else(|_| Err("the call has reached the limit".into()));
            calls_ms.push(result.as_ref().ok().copied());
            errors.extend(result.err());
        }
        print_first(&errors);
        Ok(Answer { calls_ms, ..Answer::default() })
    }

    async fn kill(&mut self, numbers: &[usize], limit: Duration) -> Result<Answer, String> {
        let began = Instant::now();
        let nodes = self.take(numbers)?;
        let _ = at_once(nodes, numbers.len().max(1), |node| async move {
            node.stop().await;
            Ok(())
        })
        .await;
        let others = self.running_count();
        let names: Vec<_> = numbers.iter().map(|number| name(*number)).collect();
        let all_know = || names.iter().all(|name| self.observations.deaths(name).0 >= others);
        wait_until(limit, all_know).await;
        let mut answer = Answer::default();
        for name in &names {
            let (know, times) = self.observations.deaths(name);
            let missing = others.saturating_sub(know);
            let times =
                times.map(|times| times.map(|at| millis(at.saturating_duration_since(began))));
            answer.missing += missing;
            answer.first_ms.push(times.map(|[first, _]| first));
            answer.last_ms.push(times.map(|[_, last]| last).filter(|_| missing == 0));
        }
        answer.took_ms = took(began, answer.missing);
        Ok(answer)
    }

    async fn leave(&mut self, numbers: &[usize], limit: Duration) -> Result<Answer, String> {
        let (began, deadline) = (Instant::now(), tokio::time::Instant::now() + limit);
        let nodes = self.take(numbers)?;
        let failed = at_once(nodes, numbers.len().max(1), |node| async move {
            let left = node.leave().await;
            node.stop().await;
            left
        })
        .await;
        let missing = self.await_views(deadline).await;
        Ok(Answer { took_ms: took(began, missing), failed, missing, ..Answer::default() })
    }

    async fn restart(&mut self, in_flight: usize, limit: Duration) -> Result<Answer, String> {
        let empty = |(number, slot): (usize, &Slot<I::Node>)| slot.node.is_none().then_some(number);
        let gone: Vec<_> = self.slots.iter().enumerate().filter_map(empty).collect();
        for number in &gone {
            self.observations.back(&name(*number));
            let node = self.start(*number, self.slots[*number].addr).await?;
            self.slots[*number].node = Some(node);
        }
        self.join(gone, None, in_flight, Duration::ZERO, limit).await
    }

    async fn heal(&self, quiet: Duration, limit: Duration) -> Answer {
        let began = Instant::now();
        let deadline = tokio::time::Instant::now() + limit;
        loop {
            let deaths = self.observations.all_deaths();
            let missing = self.await_views(deadline).await;
            let took_ms = took(began, missing).filter(|_| began.elapsed() < limit);
            let has_new_death = || self.observations.all_deaths() != deaths;
            wait_until(quiet, has_new_death).await;
            if took_ms.is_none() || !has_new_death() {
                return Answer {
                    took_ms,
                    missing,
                    victims: self.observations.victims(),
                    ..Answer::default()
                };
            }
        }
    }

    async fn await_state(&self, limit: Duration) -> Answer {
        let began = Instant::now();
        let is_stale = |node: &usize| self.observations.writes(*node) != FIRST_WRITE | SECOND_WRITE;
        let stale_count = || (0..self.slots.len()).filter(is_stale).count();
        wait_until(limit, || stale_count() == 0).await;
        let missing = stale_count();
        Answer { took_ms: took(began, missing), missing, ..Answer::default() }
    }

    fn running(&self, numbers: &[usize]) -> Vec<Arc<I::Node>> {
        let node = |number: &usize| self.slots.get(*number)?.node.clone();
        numbers.iter().filter_map(node).collect()
    }

    fn running_count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.node.is_some()).count()
    }

    /// Removes these nodes from their slots. From now on, their deaths are expected.
    fn take(&mut self, numbers: &[usize]) -> Result<Vec<Arc<I::Node>>, String> {
        let is_running = |number: &usize| {
            *number != 0 && self.slots.get(*number).is_some_and(|slot| slot.node.is_some())
        };
        if let Some(number) = numbers.iter().find(|number| !is_running(number)) {
            return Err(format!("node {number} is the seed, or does not run"));
        }
        let take = |number: &usize| {
            self.observations.gone(name(*number));
            self.slots[*number].node.take()
        };
        Ok(numbers.iter().filter_map(take).collect())
    }
}

fn took(began: Instant, missing: usize) -> Option<f64> {
    (missing == 0).then(|| millis(began.elapsed()))
}

async fn incomplete<N: Node>(nodes: &[&N], wanted: usize) -> usize {
    let mut missing = 0;
    for node in nodes {
        missing += usize::from(node.live_count().await != wanted);
    }
    missing
}

async fn wait_until(limit: Duration, is_done: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_done() && began.elapsed() < limit {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Calls a function with each node, with at most `in_flight` calls at the same time. Returns the
/// number of failed calls, and writes the first error to standard error.
async fn at_once<N, F>(nodes: Vec<Arc<N>>, in_flight: usize, each: impl Fn(Arc<N>) -> F) -> usize
where
    N: Node,
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    let (turns, mut tasks) = (Arc::new(Semaphore::new(in_flight)), JoinSet::new());
    for node in nodes {
        let (turns, work) = (Arc::clone(&turns), each(node));
        tasks.spawn(async move {
            let _turn = turns.acquire_owned().await;
            work.await
        });
    }
    let mut errors = Vec::new();
    while let Some(done) = tasks.join_next().await {
        if let Err(error) = done.map_err(|error| error.to_string()).and_then(|done| done) {
            errors.push(error);
        }
    }
    print_first(&errors);
    errors.len()
}

/// Writes the number of errors and the first one to standard error.
fn print_first(errors: &[String]) {
    if let Some(error) = errors.first() {
        // Standard output is for answers. If standard error is closed, the error cannot be
        // reported.
        let _ = std::io::Write::write_fmt(
            &mut std::io::stderr(),
            format_args!("{} failed: {error}\n", errors.len()),
        );
    }
}
