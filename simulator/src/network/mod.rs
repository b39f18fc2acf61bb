//! The network between the processes.
//!
//! Every ordered pair of processes is a link. Packets and streams have separate models, for all
//! links or for one. A blocked link loses packets, and leaves streams without an answer. A clogged
//! link delays everything until it is free again.

mod connections;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use self::connections::Connections;
pub(crate) use self::connections::HANDSHAKE_DELAYS;
use crate::time::Time;

/// The index of a process in its world.
pub type ProcessId = u32;

/// The distribution of the delay on a link.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Delay {
    /// Always the same delay.
    Fixed(Duration),
    /// A uniform distribution between the two values.
    Uniform(Duration, Duration),
    /// The first value, plus an exponentially distributed time with the second value as its mean.
    /// This time is at most ten times its mean.
    Exponential(Duration, Duration),
    /// A fixed delay on a stream. A segment is lost with this probability, and TCP repeats it after
    /// 1 s, 2 s, 4 s and so on.
    Repeated(Duration, f64),
}

/// The maximum number of times that a lost segment is repeated.
const MAX_REPETITIONS: u32 = 6;

impl Delay {
    fn draw(&self, rng: &mut StdRng) -> Duration {
        match *self {
            Self::Fixed(delay) => delay,
            Self::Uniform(from, to) => from + to.saturating_sub(from).mul_f64(rng.random::<f64>()),
            Self::Exponential(least, mean) => {
                let rest = (1.0 - rng.random::<f64>()).max(f64::MIN_POSITIVE);
                least + mean.mul_f64((-libm::log(rest)).min(10.0))
            }
            Self::Repeated(delay, loss) => {
                let lost = (0..MAX_REPETITIONS).take_while(|_| rng.random::<f64>() < loss).count();
                delay + Duration::from_secs((1 << lost) - 1)
            }
        }
    }

    /// Returns the longest possible delay.
    pub fn longest(&self) -> Duration {
        match *self {
            Self::Fixed(delay) => delay,
            Self::Uniform(_, to) => to,
            Self::Exponential(least, mean) => least + mean * 10,
            Self::Repeated(delay, _) => delay + Duration::from_secs((1 << MAX_REPETITIONS) - 1),
        }
    }
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(delay) => write!(f, "{delay:.1?}"),
            Self::Uniform(from, to) => write!(f, "{from:.1?} to {to:.1?}"),
            Self::Exponential(least, mean) => write!(f, "{least:.1?} + exp {mean:.1?}"),
            Self::Repeated(delay, loss) => write!(f, "{delay:.1?}, {:.0} % repeated", 100.0 * loss),
        }
    }
}

/// The behaviour of a link for packets.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct PacketModel {
    /// The delay of a packet. Different delays reorder packets.
    pub delay: Delay,
    /// The probability that a packet is lost, 0 to 1.
    pub loss: f64,
    /// The probability that a packet arrives twice, 0 to 1.
    pub duplicate: f64,
}

/// The behaviour of a link for streams.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct StreamModel {
    /// The delay in one direction. An exchange takes it four times: twice to connect, once for the
    /// request, and once for the answer.
    pub delay: Delay,
    /// The probability that an exchange gets no answer, 0 to 1.
    pub loss: f64,
}

/// The models of a link.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct LinkModel {
    /// For packets.
    pub packets: PacketModel,
    /// For streams.
    pub streams: StreamModel,
}

impl fmt::Display for LinkModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = |share: f64| 100.0 * share;
        let (packets, streams) = (&self.packets, &self.streams);
        let (lost, doubled) = (percent(packets.loss), percent(packets.duplicate));
        write!(f, "packets {}, {lost:.0} % lost, {doubled:.0} % twice; ", packets.delay)?;
        write!(f, "streams {}, {:.0} % lost", streams.delay, percent(streams.loss))
    }
}

impl LinkModel {
    /// Creates a model without loss, with this delay for everything.
    pub fn perfect(delay: Duration) -> Self {
        let delay = Delay::Fixed(delay);
        Self {
            packets: PacketModel { delay, loss: 0.0, duplicate: 0.0 },
            streams: StreamModel { delay, loss: 0.0 },
        }
    }

    /// Returns the same model with this probability of losing a packet.
    pub fn with_loss(mut self, loss: f64) -> Self {
        self.packets.loss = loss;
        self
    }
}

/// All links.
#[derive(Debug)]
pub struct Network {
    default: LinkModel,
    links: BTreeMap<(ProcessId, ProcessId), LinkModel>,
    /// The zone of each process, and the model of links between zones.
    zones: Option<(Vec<usize>, LinkModel)>,
    blocked: BTreeSet<(ProcessId, ProcessId)>,
    clogged: BTreeMap<(ProcessId, ProcessId), Time>,
    /// `None` if packets need no connection.
    connections: Option<Connections>,
}

/// What happens to a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fate {
    /// When it arrives; `None` if it is lost.
    pub arrives: Option<Time>,
    /// When its copy arrives, if it was duplicated.
    pub copy: Option<Time>,
}

impl Network {
    /// Creates a network with the same model for all links.
    pub fn new(default: LinkModel) -> Self {
        Self {
            default,
            links: BTreeMap::new(),
            zones: None,
            blocked: BTreeSet::new(),
            clogged: BTreeMap::new(),
            connections: None,
        }
    }

    /// Changes the model of all links without a model of their own.
    pub fn set_default(&mut self, model: LinkModel) {
        self.default = model;
    }

    /// Returns the model of all links without a model of their own.
    pub fn default_model(&self) -> LinkModel {
        self.default
    }

    /// Sets the zone of each process, and the model of links between zones.
    pub fn set_zones(&mut self, of: Vec<usize>, between: LinkModel) {
        self.zones = Some((of, between));
    }

    /// Sets the model of one link.
    pub fn set_link(&mut self, from: ProcessId, to: ProcessId, model: LinkModel) {
        self.links.insert((from, to), model);
    }

    /// Blocks one direction between two processes.
    pub fn block(&mut self, from: ProcessId, to: ProcessId) {
        self.blocked.insert((from, to));
    }

    /// Unblocks one direction between two processes.
    pub fn unblock(&mut self, from: ProcessId, to: ProcessId) {
        self.blocked.remove(&(from, to));
    }

    /// Blocks everything that the processes of one group send to the other.
    pub fn block_groups(&mut self, from: &[ProcessId], to: &[ProcessId]) {
        for &a in from {
            for &b in to {
                if a != b {
                    self.block(a, b);
                }
            }
        }
    }

    /// Blocks both directions between two groups.
    pub fn partition(&mut self, one: &[ProcessId], other: &[ProcessId]) {
        self.block_groups(one, other);
        self.block_groups(other, one);
    }

    /// Delays everything that is sent on a link until the given time.
    pub fn clog(&mut self, from: ProcessId, to: ProcessId, until: Time) {
        self.clogged.insert((from, to), until);
    }

    /// Ends all blocks and clogs, and the models of single links.
    pub fn heal(&mut self) {
        self.links.clear();
        self.blocked.clear();
        self.clogged.clear();
    }

    /// Returns whether this direction is blocked.
    pub fn is_blocked(&self, from: ProcessId, to: ProcessId) -> bool {
        self.blocked.contains(&(from, to))
    }

    /// Returns from when on this direction delivers every packet within `max_delay`. Returns `None`
    /// if it does not.
    pub(crate) fn reliable_from(
        &self,
        from: ProcessId,
        to: ProcessId,
        max_delay: Duration,
        now: Time,
    ) -> Option<Time> {
        let packets = self.model(from, to).packets;
        let is_reliable = packets.loss == 0.0
            && packets.delay.longest() <= max_delay
            && !self.is_blocked(from, to);
        let handshake = self.held_handshake(from, to, now + max_delay * HANDSHAKE_DELAYS);
        is_reliable.then(|| self.free_at(from, to, handshake.unwrap_or(now)))
    }

    fn model(&self, from: ProcessId, to: ProcessId) -> LinkModel {
        let crosses = |of: &[usize]| of.get(from as usize) != of.get(to as usize);
        let usual = match &self.zones {
            Some((of, between)) if crosses(of) => *between,
            _ => self.default,
        };
        if self.links.is_empty() {
            usual
        } else {
            self.links.get(&(from, to)).copied().unwrap_or(usual)
        }
    }

    fn free_at(&self, from: ProcessId, to: ProcessId, now: Time) -> Time {
        if self.clogged.is_empty() {
            now
        } else {
            self.clogged.get(&(from, to)).map_or(now, |&until| until.max(now))
        }
    }

    /// Draws what happens to a packet that is sent now.
    pub fn packet(&self, from: ProcessId, to: ProcessId, now: Time, rng: &mut StdRng) -> Fate {
        if self.is_blocked(from, to) {
            return Fate::default();
        }
        let model = self.model(from, to).packets;
        let mut fate = Fate::default();
        // Without loss, no random number is drawn. This saves time in long runs.
        if model.loss == 0.0 || rng.random::<f64>() >= model.loss {
            fate.arrives = Some(self.free_at(from, to, now) + model.delay.draw(rng));
        }
        // A lost packet must not arrive as a copy.
        let doubled = model.duplicate > 0.0 && rng.random::<f64>() < model.duplicate;
        if doubled && fate.arrives.is_some() {
            fate.copy = Some(self.free_at(from, to, now) + model.delay.draw(rng));
        }
        fate
    }

    /// Draws the delay of bytes on a stream. `None` if they do not arrive.
    pub fn stream(
        &self,
        from: ProcessId,
        to: ProcessId,
        now: Time,
        rng: &mut StdRng,
    ) -> Option<Duration> {
        if self.is_blocked(from, to) {
            return None;
        }
        let model = self.model(from, to).streams;
        // An exchange draws four times. Together, they fail with the probability of the model.
        if model.loss > 0.0 && rng.random::<f64>() < 1.0 - libm::pow(1.0 - model.loss, 0.25) {
            return None;
        }
        Some((self.free_at(from, to, now) - now) + model.delay.draw(rng))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn blocks_have_a_direction_and_heal() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut network = Network::new(LinkModel::perfect(MS));
        network.block(0, 1);
        assert_eq!(network.packet(0, 1, Time::ZERO, &mut rng), Fate::default());
        assert_eq!(network.packet(1, 0, Time::ZERO, &mut rng).arrives, Some(Time::ZERO + MS));
        assert_eq!(network.stream(0, 1, Time::ZERO, &mut rng), None);
        network.heal();
        assert_eq!(network.stream(0, 1, Time::ZERO, &mut rng), Some(MS));
    }

    #[test]
    fn a_clogged_link_delays_packets_until_its_end() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut network = Network::new(LinkModel::perfect(MS));
        network.clog(0, 1, Time::ZERO + 10 * MS);
        assert_eq!(network.packet(0, 1, Time::ZERO, &mut rng).arrives, Some(Time::ZERO + 11 * MS));
        let later = Time::ZERO + 20 * MS;
        assert_eq!(network.packet(0, 1, later, &mut rng).arrives, Some(later + MS));
    }

    #[test]
    fn losses_and_copies_have_the_given_probability() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut model = LinkModel::perfect(MS).with_loss(0.3);
        model.packets.duplicate = 0.1;
        let network = Network::new(model);
        let fates: Vec<Fate> =
            (0..10_000).map(|_| network.packet(0, 1, Time::ZERO, &mut rng)).collect();
        let lost = fates.iter().filter(|fate| fate.arrives.is_none()).count();
        let copied = fates.iter().filter(|fate| fate.copy.is_some()).count();
        assert!((2800..3200).contains(&lost), "{lost}");
        assert!((600..800).contains(&copied), "{copied}");
    }

    #[test]
    fn delays_stay_in_their_range() {
        let mut rng = StdRng::seed_from_u64(1);
        for delay in
            [Delay::Uniform(MS, 3 * MS), Delay::Exponential(MS, 2 * MS), Delay::Repeated(MS, 0.5)]
        {
            for _ in 0..1000 {
                let drawn = delay.draw(&mut rng);
                assert!((MS..=delay.longest()).contains(&drawn), "{delay:?}: {drawn:?}");
            }
        }
    }
}
