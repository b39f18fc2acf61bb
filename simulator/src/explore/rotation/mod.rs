//! Key rotations over a faulty network must cut no member off.
//!
//! Several members replace the keys of a small cluster at the same time. Requests are lost, delayed
//! or abandoned. At any time, each member must have the primary keys of all others, since it could
//! not decrypt their messages otherwise. In a network without faults, a single rotation must then
//! finish.

mod operator;

use std::collections::BTreeMap;
use std::time::Duration;

use memberlist_protocol::NodeId;
use memberlist_protocol::keys::{Answering, Asking, HeldKey, KeyRequest, KeyResult};
use memberlist_security::{Fingerprint, Keyring, KeyringError, SecretKey};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::operator::{Action, Operator};
use super::check::Violation;
use crate::network::{Delay, LinkModel, Network, ProcessId};
use crate::parallel::Stop;
use crate::time::Time;

/// The duration of the faults.
const CHAOS: Duration = Duration::from_secs(60);
/// The time in which a single rotation must finish without faults.
const BOUND: Duration = Duration::from_secs(30);
/// The timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause in which messages that use old keys arrive. It is short, so that a delayed request can
/// arrive after several other rotations.
const PAUSE: Duration = Duration::from_millis(20);
/// The probability that a message is delayed for seconds. Other rotations may finish in the
/// meantime.
const DELAYED: f64 = 0.005;
/// The number of keys in use. The rotations repeat them, so removed keys return.
const KEYS: u8 = 3;

/// Identifies a request and its answer.
type ExchangeId = u64;

enum Event {
    /// A message arrives at the member that is asked.
    Asked(ExchangeId, Vec<u8>),
    /// An answer arrives at the operator.
    Answered(ExchangeId, (u8, Vec<u8>)),
    /// The operator gives up. Its request may still arrive.
    TimedOut(ExchangeId),
    /// The member stops waiting for a request.
    Over(ExchangeId),
    /// An operator lists the keys after a pause in its rotation with this number.
    List(usize, u32),
    /// An operator starts the next rotation, unless it has started another one since the rotation
    /// with this number.
    Begin(usize, u32),
}

/// A request to a member.
struct Exchange {
    operator: usize,
    /// The number of the operator's rotation.
    run: u32,
    to: usize,
    request: KeyRequest<SecretKey>,
    asking: Asking,
    is_request_sent: bool,
    /// Whether the operator has the result.
    is_over: bool,
    answering: Option<Answering>,
}

struct Rotations {
    now: Time,
    network: Network,
    /// Whether some messages are delayed for seconds.
    has_delays: bool,
    rng: StdRng,
    /// The keyrings of the members.
    keyrings: Vec<Keyring>,
    /// Operator 0 is on member 0, and so on.
    operators: Vec<Operator>,
    exchanges: BTreeMap<ExchangeId, Exchange>,
    events: BTreeMap<(Time, u64), Event>,
    /// Numbers exchanges and events.
    count: u64,
    finished: usize,
}

/// Runs concurrent rotations for a seed, and returns the first violation.
pub(super) fn find_cut_off(seed: u64, stop: &Stop) -> Option<Violation> {
    let mut run = Rotations::new(seed);
    let ended = run.disturb(stop).and_then(|()| run.finish_alone(stop));
    ended.err().map(|what| Violation { check: "rotation", at: run.now, what })
}

impl Rotations {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6e75_0f1a);
        let (members, held) = (rng.random_range(2..=5), rng.random_range(1..=KEYS));
        let keyring = |_| {
            let ring = Keyring::with_keys(key(1), (2..=held).map(key));
            ring.unwrap_or_else(|error| unreachable!("the keys have room: {error}"))
        };
        let names: Vec<NodeId> = (0..members).filter_map(name).collect();
        let operators = 0..members.min(rng.random_range(2..=4));
        Self {
            now: Time::ZERO,
            has_delays: false,
            network: Network::new(LinkModel::perfect(Duration::from_millis(1))),
            keyrings: (0..members).map(keyring).collect(),
            operators: operators.map(|_| Operator::new(names.clone())).collect(),
            rng,
            exchanges: BTreeMap::new(),
            events: BTreeMap::new(),
            count: 0,
            finished: 0,
        }
    }

    fn disturb(&mut self, stop: &Stop) -> Result<(), String> {
        let mut model = LinkModel::perfect(Duration::ZERO);
        model.streams.delay = Delay::Uniform(Duration::ZERO, PAUSE / 10);
        model.streams.loss = self.rng.random_range(0.0..0.02);
        self.network.set_default(model);
        self.has_delays = true;
        (0..self.operators.len()).for_each(|operator| self.begin(operator));
        while self.now < Time::ZERO + CHAOS && !stop.is_requested() {
            let pauses = self.rng.random_range(1..100);
            self.run_for(PAUSE * pauses)?;
            // One operator gives up. Its requests may still arrive.
            let operator = self.rng.random_range(0..self.operators.len());
            self.begin(operator);
        }
        Ok(())
    }

    /// Runs a single rotation without faults.
    fn finish_alone(&mut self, stop: &Stop) -> Result<(), String> {
        self.has_delays = false;
        self.network.set_default(LinkModel::perfect(Duration::from_millis(1)));
        self.operators.iter_mut().for_each(Operator::stop);
        self.run_for(TIMEOUT * 2)?;
        let (new, finished) = (key(KEYS + 1), self.finished);
        let action = self.operators[0].begin(new.clone());
        self.act(0, action);
        let end = self.now + BOUND;
        while self.finished == finished && self.now < end {
            self.run_for(PAUSE / 2)?;
        }
        let is_alone =
            |ring: &Keyring| ring.list().len() == 1 && ring.primary() == new.fingerprint();
        let is_done = self.finished > finished && self.keyrings.iter().all(is_alone);
        if is_done || stop.is_requested() {
            Ok(())
        } else {
            Err("a rotation without faults did not finish".to_owned())
        }
    }

    /// Starts a new rotation in place of the current one.
    fn begin(&mut self, operator: usize) {
        let new = key(self.rng.random_range(1..=KEYS));
        let action = self.operators[operator].begin(new);
        self.act(operator, action);
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now + time;
        while let Some(event) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), event) = event.remove_entry();
            self.now = at;
            self.handle(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.count += 1;
        self.events.insert((self.now + after, self.count), event);
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Asked(id, body) => return self.asked(id, &body),
            Event::Answered(id, (status, body)) => self.answered(id, status, &body),
            Event::TimedOut(id) => self.report(id, None),
            Event::Over(id) => drop(self.exchanges.remove(&id)),
            Event::List(operator, run) if self.operators[operator].run == run => {
                let action = self.operators[operator].list();
                self.act(operator, action);
            }
            Event::Begin(operator, run) if self.operators[operator].run == run => {
                self.begin(operator);
            }
            Event::List(..) | Event::Begin(..) => {}
        }
        Ok(())
    }

    // ---- operators ----------------------------------------------------------------------------

    fn act(&mut self, operator: usize, action: Action) {
        let run = self.operators[operator].run;
        match action {
            Action::Ask(requests) => {
                for (to, request) in requests {
                    self.ask(operator, &to, request);
                }
            }
            Action::Pause(times) => self.schedule(PAUSE * times, Event::List(operator, run)),
            Action::End(is_successful) => {
                self.finished += usize::from(is_successful);
                self.operators[operator].stop();
                let run = self.operators[operator].run;
                self.schedule(PAUSE, Event::Begin(operator, run));
            }
        }
    }

    fn ask(&mut self, operator: usize, to: &NodeId, request: KeyRequest<SecretKey>) {
        let members = 0..self.keyrings.len();
        let Some(to) = members.into_iter().find(|at| name(*at).as_ref() == Some(to)) else {
            return;
        };
        self.count += 1;
        let (id, run) = (self.count, self.operators[operator].run);
        let asking = Asking::new(self.rng.random());
        let greeting = asking.greeting();
        let exchange = Exchange {
            operator,
            run,
            to,
            request,
            asking,
            is_request_sent: false,
            is_over: false,
            answering: None,
        };
        self.exchanges.insert(id, exchange);
        self.schedule(TIMEOUT, Event::TimedOut(id));
        self.schedule(TIMEOUT * 2, Event::Over(id));
        self.send(operator, to, Event::Asked(id, greeting));
    }

    /// Sends a message that may be lost. The exchange then ends with its timeout.
    fn send(&mut self, from: usize, to: usize, event: Event) {
        let (from, to) = (from as ProcessId, to as ProcessId);
        let Some(mut delay) = self.network.stream(from, to, self.now, &mut self.rng) else {
            return;
        };
        if self.has_delays && self.rng.random_bool(DELAYED) {
            delay += (TIMEOUT * 2).mul_f64(self.rng.random());
        }
        self.schedule(delay, event);
    }

    fn answered(&mut self, id: ExchangeId, status: u8, body: &[u8]) {
        let Some(exchange) = self.exchanges.get_mut(&id) else { return };
        let (operator, to) = (exchange.operator, exchange.to);
        if exchange.is_over || exchange.run != self.operators[operator].run {
            return;
        }
        if std::mem::replace(&mut exchange.is_request_sent, true) {
            let keys = match exchange.asking.read_answer(status, body) {
                Ok(KeyResult::Done(keys)) => Some(keys),
                _ => None,
            };
            return self.report(id, keys);
        }
        let request = exchange.request.try_map(|key| Some(key.expose_bytes()));
        let body = name(to)
            .zip(request)
            .and_then(|(to, request)| exchange.asking.request(status, body, &to, &request).ok());
        match body {
            Some(body) => self.send(operator, to, Event::Asked(id, body)),
            None => self.report(id, None),
        }
    }

    /// Reports the keys of a member to the operator, or `None` if the request has failed.
    fn report(&mut self, id: ExchangeId, keys: Option<Vec<HeldKey>>) {
        let Some(exchange) = self.exchanges.get_mut(&id) else { return };
        let (operator, to, run) = (exchange.operator, exchange.to, exchange.run);
        let is_over = std::mem::replace(&mut exchange.is_over, true);
        if is_over || self.operators[operator].run != run {
            return;
        }
        let Some(member) = name(to) else { return };
        if let Some(action) = self.operators[operator].answered(&member, keys) {
            self.act(operator, action);
        }
    }

    // ---- members ------------------------------------------------------------------------------

    /// Handles a greeting or a request at its member, and checks that no member is cut off.
    fn asked(&mut self, id: ExchangeId, body: &[u8]) -> Result<(), String> {
        let Some(exchange) = self.exchanges.get_mut(&id) else { return Ok(()) };
        let (operator, to) = (exchange.operator, exchange.to);
        let Some(answering) = &exchange.answering else {
            exchange.answering = Answering::new(body, self.rng.random());
            if let Some(answering) = &exchange.answering {
                let challenge = answering.challenge();
                self.send(to, operator, Event::Answered(id, challenge));
            }
            return Ok(());
        };
        let own = name(to).ok_or("a member has no name")?;
        let request = answering.read_request(body, &own).ok_or("a request was not accepted")?;
        let result = match change(&self.keyrings[to], &request) {
            Ok(()) => KeyResult::Done(held(&self.keyrings[to])),
            Err(error) => KeyResult::Refused(error.to_string()),
        };
        let answer = answering.answer(&result);
        self.check(&format!("{} at {own}", request.name()))?;
        self.send(to, operator, Event::Answered(id, answer));
        Ok(())
    }

    fn check(&self, change: &str) -> Result<(), String> {
        for (at, sender) in self.keyrings.iter().enumerate() {
            let primary = sender.primary();
            if let Some(other) = self.keyrings.iter().position(|ring| !ring.contains(&primary)) {
                return Err(format!("n{other} cannot decrypt what n{at} sends, after {change}"));
            }
        }
        Ok(())
    }
}

/// Carries out a request, as a node does.
fn change(ring: &Keyring, request: &KeyRequest<&[u8]>) -> Result<(), KeyringError> {
    let id = |key: &[u8; 8]| Fingerprint::from_bytes(*key);
    let removed = match request {
        KeyRequest::List => Ok(()),
        KeyRequest::Install(new) => match SecretKey::from_bytes(new) {
            Ok(new) => return ring.install(new).map(drop),
            Err(error) => unreachable!("the rotations use valid keys: {error}"),
        },
        KeyRequest::Activate(key, None) => return ring.activate(&id(key)),
        KeyRequest::Activate(key, Some(revision)) => return ring.activate_if(&id(key), *revision),
        KeyRequest::Retire(key) => ring.retire(&id(key)),
        KeyRequest::Remove(key, None) => ring.remove(&id(key)),
        KeyRequest::Remove(key, Some(revision)) => ring.remove_if(&id(key), *revision),
    };
    match removed {
        Err(KeyringError::NotInstalled(_)) => Ok(()),
        removed => removed,
    }
}

fn held(ring: &Keyring) -> Vec<HeldKey> {
    let keys = ring.list().into_iter().map(|held| HeldKey {
        id: held.fingerprint.to_bytes(),
        len: held.size.bytes() as u8,
        primary: held.primary,
        retired: held.retired,
        revision: held.revision,
    });
    keys.collect()
}

fn key(n: u8) -> SecretKey {
    match SecretKey::from_bytes(&[n; 16]) {
        Ok(key) => key,
        Err(error) => unreachable!("16 bytes are a key: {error}"),
    }
}

fn name(member: usize) -> Option<NodeId> {
    NodeId::new(&format!("n{member}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn no_order_of_requests_cuts_a_member_off() {
        let mut finished = 0;
        // Some of these seeds fail if a step needs only one list, or if requests have no revisions.
        for seed in 60..90 {
            let (mut run, stop) = (Rotations::new(seed), Stop::default());
            run.disturb(&stop).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            finished += run.finished;
            run.finish_alone(&stop).unwrap();
        }
        // Rotations interfere with each other, but some must succeed.
        assert!(finished > 500, "{finished}");
    }

    #[test]
    fn an_activation_without_an_install_is_found() {
        let run = Rotations::new(1);
        run.keyrings[0].install(key(9)).unwrap();
        run.check("install").unwrap();
        run.keyrings[0].activate(&key(9).fingerprint()).unwrap();
        assert!(run.check("activate").is_err());
    }
}
