//! Seeded sequences of joins, leaves, crashes, returns and events.

use memberlist_serf::Status;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

/// The number of members at the start. One more joins later.
const FOUNDERS: usize = 3;
const MEMBERS: usize = FOUNDERS + 1;

/// One step. Members have the numbers from 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// The member starts at the address with the number `host`, and joins the member `through`.
    Start { member: usize, host: u8, through: Option<usize> },
    /// The member leaves or crashes. The others then list it with this status.
    Stop { member: usize, status: Status },
    /// The member sends an event.
    Event { member: usize },
}

#[derive(Debug)]
pub(crate) struct Plan {
    /// Whether the mixed pool has a Rust member in this place.
    pub(crate) is_rust: [bool; MEMBERS],
    pub(crate) steps: Vec<Step>,
}

impl Plan {
    /// Returns a sequence with a leave, a crash, a late join, one or two returns, and events
    /// between them.
    ///
    /// At most one member is down at a time. Serf's `local` profile sends a leave message only
    /// twice, so with more members down, chance would decide whether any running member receives
    /// it.
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut is_rust = [true, false, rng.random(), rng.random()];
        is_rust[..FOUNDERS].shuffle(&mut rng);
        let mut stops = [Status::Left, Status::Failed];
        stops.shuffle(&mut rng);
        let late_join = rng.random_range(0..3);
        let mut planner = Planner { rng, running: Vec::new(), hosts: 0, steps: Vec::new() };
        (0..FOUNDERS).for_each(|member| planner.start_at_new_host(member));
        for (round, status) in stops.into_iter().enumerate() {
            if round == 1 && late_join == 2 {
                planner.start_at_new_host(FOUNDERS);
            }
            let (member, host) = planner.stop(status);
            if round == late_join {
                planner.start_at_new_host(FOUNDERS);
            }
            if round == 1 && planner.rng.random_ratio(1, 2) {
                break;
            }
            // Serf lets a name move only after a leave.
            if status == Status::Left && planner.rng.random_ratio(2, 3) {
                planner.start_at_new_host(member);
            } else {
                planner.start(member, host);
            }
        }
        planner.event();
        Self { is_rust, steps: planner.steps }
    }
}

struct Planner {
    rng: StdRng,
    /// The running members with their hosts, the latest one last.
    running: Vec<(usize, u8)>,
    hosts: u8,
    steps: Vec<Step>,
}

impl Planner {
    fn start_at_new_host(&mut self, member: usize) {
        self.hosts += 1;
        self.start(member, self.hosts);
    }

    fn start(&mut self, member: usize, host: u8) {
        // The latest member may have missed the leave of the one that returns.
        let through = if self.rng.random() {
            self.running.last()
        } else {
            self.running.choose(&mut self.rng)
        };
        self.steps.push(Step::Start { member, host, through: through.map(|(member, _)| *member) });
        self.running.push((member, host));
    }

    /// Stops a member between two events. Returns it with its host.
    fn stop(&mut self, status: Status) -> (usize, u8) {
        self.event();
        let (member, host) = self.running.remove(self.rng.random_range(0..self.running.len()));
        self.steps.push(Step::Stop { member, status });
        self.event();
        (member, host)
    }

    fn event(&mut self) {
        let (member, _) = *self.running.choose(&mut self.rng).unwrap();
        self.steps.push(Step::Event { member });
    }
}
