//! Runs the same broadcasts on this library's state machine and on iroh-gossip's, and prints the
//! rows of the table in `docs/PERFORMANCE.md`.

mod iroh;
mod ours;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

const MEMBERS: usize = 40;
const PAYLOAD_BYTES: usize = 800;
const DELAY: Duration = Duration::from_millis(75);
const SPACING: Duration = Duration::from_secs(2);
/// The IP, UDP and QUIC headers of a packet, with the authentication tag.
const PACKET_OVERHEAD: usize = 60;
/// The broadcasts from which Plumtree learns its tree, and those that we measure.
const WARM_UP: usize = 60;
const MEASURED: usize = 200;

/// A cluster of state machines.
trait Library {
    type Input;

    fn broadcast(payload: Bytes) -> Self::Input;
    fn handle(&mut self, member: usize, input: Self::Input, world: &mut World<Self::Input>);
}

/// A network without losses, and what has happened on it.
struct World<Input> {
    now: Duration,
    /// The inputs by their time and the order in which they were scheduled, with their member.
    inputs: BTreeMap<(Duration, u64), (usize, Input)>,
    scheduled: u64,
    sent_bytes: usize,
    latencies_ms: Vec<u64>,
}

impl<Input> World<Input> {
    fn new() -> Self {
        let inputs = BTreeMap::new();
        Self { now: Duration::ZERO, inputs, scheduled: 0, sent_bytes: 0, latencies_ms: Vec::new() }
    }

    fn schedule(&mut self, after: Duration, member: usize, input: Input) {
        self.scheduled += 1;
        self.inputs.insert((self.now + after, self.scheduled), (member, input));
    }

    fn send(&mut self, to: usize, len: usize, input: Input) {
        self.sent_bytes += len + PACKET_OVERHEAD;
        self.schedule(DELAY, to, input);
    }

    fn deliver(&mut self, payload: &[u8]) {
        let sent_ms = u64::from_be_bytes(*payload.first_chunk().expect("a timestamp"));
        self.latencies_ms.push(self.now.as_millis() as u64 - sent_ms);
    }

    /// Runs for `steps` times the spacing, while the first `senders` members broadcast in turn.
    fn run<L: Library<Input = Input>>(&mut self, library: &mut L, steps: usize, senders: usize) {
        self.sent_bytes = 0;
        self.latencies_ms.clear();
        for step in 0..steps {
            if let Some(sender) = step.checked_rem(senders) {
                let mut payload = vec![0; PAYLOAD_BYTES];
                payload[..8].copy_from_slice(&(self.now.as_millis() as u64).to_be_bytes());
                library.handle(sender, L::broadcast(payload.into()), self);
            }

            let end = self.now + SPACING;
            while let Some(next) = self.inputs.first_entry().filter(|next| next.key().0 < end) {
                let ((at, _), (member, input)) = next.remove_entry();
                self.now = at;
                library.handle(member, input, self);
            }
            self.now = end;
        }
    }
}

/// Returns the copies per member above the idle traffic, and the median and 99th percentile of the
/// latency.
fn measure<L: Library>(start: impl Fn(&mut World<L::Input>) -> L, senders: usize) -> String {
    let mut world = World::new();
    let mut library = start(&mut world);
    world.run(&mut library, WARM_UP, 0);
    world.run(&mut library, MEASURED, 0);
    let idle_bytes = world.sent_bytes;
    world.run(&mut library, WARM_UP, senders);
    world.run(&mut library, MEASURED, senders);

    let mut latencies = world.latencies_ms;
    assert_eq!(latencies.len(), MEASURED * (MEMBERS - 1), "a broadcast is missing");
    latencies.sort_unstable();
    let [median, slow] = [50, 99].map(|percent| latencies[(latencies.len() - 1) * percent / 100]);
    let payload_bytes = MEASURED * MEMBERS * PAYLOAD_BYTES;
    let copies = (world.sent_bytes - idle_bytes) as f64 / payload_bytes as f64;
    format!("{copies:.1} | {median} | {slow}")
}

fn main() {
    for senders in [MEMBERS, 1] {
        println!("| this library | {senders} | {} |", measure(ours::Cluster::start, senders));
        for (title, settings) in iroh::settings() {
            let figures = measure(|world| iroh::Cluster::start(&settings, world), senders);
            println!("| iroh-gossip, {title} | {senders} | {figures} |");
        }
    }
}
