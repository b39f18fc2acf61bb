//! Draws broadcasts for a cluster that has recovered from all other steps: a heavy load, or the
//! last ones of members that leave during a cut.
//!
//! The load exceeds what the logs hold, and the links often carry less than the senders may send.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::draw::pick;
use super::{Action, Address, Effect, Ending, LinkFault, Restart, Scenario, Settings, Slots, Step};

/// Larger clusters would take too much CPU time.
const MAX_MEMBERS: usize = 10;
const MAX_BROADCASTS: usize = 8_000;
/// Three times what a log keeps of other members' broadcasts.
const MAX_BYTES: usize = 12 << 20;
/// How long the links stay narrow after the flood, while the members catch up.
const DRAIN_TIME: Duration = Duration::from_secs(60);

pub(super) fn draw(rng: &mut StdRng, settings: &Settings, at: Duration) -> Vec<Step> {
    let members = settings.members;
    if members > MAX_MEMBERS || !rng.random_bool(0.4) {
        return draw_last_broadcasts(rng, members, at);
    }
    let step = |lasts, action| Step { number: 0, at, lasts, action };

    let senders = pick(rng, [1, 2, members, members]);
    let slots: Slots = (0..senders).collect();
    let bytes = pick(rng, [50, 1_000, 1_000, 8_000, 8_000, 64 << 10, 64 << 10]);
    let total = MAX_BROADCASTS.min(MAX_BYTES / bytes);
    // A short step ends with whatever each sender's queue has taken at once.
    let lasts = Duration::from_secs(pick(rng, [2, 30, 60]));
    let mut steps = vec![step(lasts, Action::Flood { slots, bytes, most: total / senders })];

    if let Some(bytes_per_second) = pick(rng, [None, Some(125_000), Some(250_000), Some(500_000)]) {
        let throttle = |slot| step(lasts + DRAIN_TIME, Action::Throttle { slot, bytes_per_second });
        steps.extend((0..members).map(throttle));
    }
    if members > 2 && rng.random_bool(0.3) {
        let slot = members - 1;
        steps.push(step(lasts, pick(rng, [Action::SlowRead { slot }, Action::Stall { slot }])));
    }
    steps
}

fn draw_last_broadcasts(rng: &mut StdRng, members: usize, at: Duration) -> Vec<Step> {
    if members < 3 || rng.random_bool(0.5) {
        return Vec::new();
    }
    let step = |after, lasts, action| Step {
        number: 0,
        at: at + Duration::from_millis(after),
        lasts: Duration::from_secs(lasts),
        action,
    };

    let slots: Slots = (members - pick(rng, [1, 2])..members).collect();
    let cut = LinkFault { effect: Effect::Cut, from: slots, to: slots.others(), both_ways: true };
    let broadcast = Action::Broadcast { slots, bytes: pick(rng, [50, 5_000]), times: 1 };
    let restart = Some(Restart { keeps_name: true, address: Address::Same });
    vec![
        step(0, pick(rng, [1, 4, 10]), Action::Link(cut)),
        step(100, 0, broadcast),
        step(pick(rng, [110, 2_000]), 20, Action::Stop { slots, how: Ending::Leave, restart }),
    ]
}

impl Scenario {
    /// Returns the flood that has begun by this time. No other steps follow one.
    pub(crate) fn flood_before(&self, time: Duration) -> Option<&Step> {
        let is_flood = |step: &&Step| matches!(step.action, Action::Flood { .. });
        self.steps.iter().find(is_flood).filter(|step| step.at <= time)
    }
}
