//! Eager gossip: spreads new updates without waiting for the next tick.
//!
//! An eager round sends all new updates to `gossip_nodes` live members, and each receiver whose
//! table changes forwards them immediately. Rounds repeat every `eager_gossip_spacing` until each
//! update has been sent `e` times. Gossip ticks make the remaining transmissions, which cover
//! packet loss.
//!
//! Given the retransmit limit `l`, `e` is three quarters of `l`, or all of it if that is enough to
//! reach every member. With `r` as the bytes per second that full gossip ticks send, a node
//! enforces two limits:
//!
//! ```text
//! transmissions of an update   ≤ l
//! bytes of eager rounds in t   ≤ r · t / 5 + 2 rounds in full packets + 1 packet
//! ```
//!
//! A counter shared by eager rounds and ticks enforces the first, and a token bucket the second. No
//! member can keep an update in circulation, since only a node whose table has changed forwards the
//! update.
//!
//! Suspicions wait for the gossip tick at every node, unless they are witnessed (see `probe`). A
//! death waits for the tick of the node that declares it. Refutations do not wait, and overtake
//! both. That matters in two cases:
//!
//! - A slow member that is awake for a moment receives the refutation together with the suspicion.
//! - A suspecting member that was itself cut off may receive the refutation before it has sent its
//!   suspicion.
//!
//! As a result, eager gossip neither slows failure detection nor spreads false suspicions further.
//!
//! A given member misses an update with a probability of about exp(−`e`). With 1,000 members, `e`
//! is 12, so one update in 160 misses a single member until the next tick. Because ticks come
//! later, they also reach members that were briefly unreachable.

use std::time::{Duration, Instant};

use crate::config::Config;
use crate::membership::io::outgoing::Outgoing;
use crate::membership::timer::{Timer, TimerKey};
use crate::membership::{Membership, scale};
use crate::node::NodeState;

/// The bandwidth limit for eager rounds, as a percentage of what full gossip ticks would send.
const SHARE_PERCENT: u64 = 20;
/// How many full rounds we may send in a burst after a quiet period.
const BURST_ROUNDS: u64 = 2;
/// Per-packet overhead from the IPv4 and UDP headers.
const HEADER_BYTES: usize = 28;

#[derive(Debug)]
pub(crate) struct Eager {
    timer: Option<TimerKey>,
    last_round: Option<Instant>,
    bucket: Bucket,
}

/// A token bucket with one token per byte. It can be overdrawn by one packet, which delays the next
/// round.
#[derive(Debug)]
struct Bucket {
    tokens: i64,
    filled_at: Instant,
    /// The fraction of a byte left over from the last refill, in bytes × nanoseconds.
    remainder: u128,
}

fn tick_bytes(config: &Config) -> u64 {
    (config.gossip_nodes as u64).saturating_mul(config.max_packet_bytes as u64)
}

impl Bucket {
    fn most(config: &Config) -> i64 {
        i64::try_from(tick_bytes(config).saturating_mul(BURST_ROUNDS)).unwrap_or(i64::MAX)
    }

    /// Returns the tokens earned over `time`, scaled by the gossip interval in nanoseconds.
    fn earned(config: &Config, time: Duration) -> u128 {
        u128::from(tick_bytes(config) / 100 * SHARE_PERCENT).saturating_mul(time.as_nanos())
    }

    fn fill(&mut self, config: &Config, now: Instant) {
        let since = now.saturating_duration_since(self.filled_at);
        let interval = config.gossip_interval.as_nanos().max(1);
        let earned = Self::earned(config, since).saturating_add(self.remainder);
        self.filled_at = now;
        self.remainder = earned % interval;
        let earned = i64::try_from(earned / interval).unwrap_or(i64::MAX);
        self.tokens = self.tokens.saturating_add(earned).min(Self::most(config));
    }

    fn wait(&self, config: &Config) -> Duration {
        let missing = u128::try_from(1 - self.tokens).unwrap_or(0);
        let nanos = missing.saturating_mul(config.gossip_interval.as_nanos());
        let rate = u128::from(tick_bytes(config) / 100 * SHARE_PERCENT).max(1);
        Duration::from_nanos(u64::try_from(nanos.div_ceil(rate)).unwrap_or(u64::MAX))
    }
}

impl Eager {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        let bucket = Bucket { tokens: Bucket::most(config), filled_at: now, remainder: 0 };
        Self { timer: None, last_round: None, bucket }
    }

    pub(crate) fn charge(&mut self, packet_bytes: usize) {
        let cost = i64::try_from(packet_bytes + HEADER_BYTES).unwrap_or(i64::MAX);
        self.bucket.tokens = self.bucket.tokens.saturating_sub(cost);
    }
}

/// Returns how many of an item's `limit` transmissions eager rounds may use. Gossip ticks make the
/// rest.
///
/// If `limit` is enough to reach every member, eager rounds get all of it, so that they don't skip
/// anyone.
fn eager_limit(limit: u32, others: u32) -> u32 {
    if limit >= others { limit } else { limit - limit / 4 }
}

impl Membership {
    fn is_eager(&self) -> bool {
        self.config.gossips() && !self.config.eager_gossip_spacing.is_zero()
    }

    pub(crate) fn arm_eager(&mut self, now: Instant) {
        if !self.is_eager() || self.gossip.eager.timer.is_some() {
            return;
        }
        let spacing = self.config.eager_gossip_spacing;
        let next = self.gossip.eager.last_round.map_or(now, |at| at + spacing);
        let next = next.max(now + self.prober.overload_delay(now));
        self.gossip.eager.timer = Some(self.timers.arm(next, Timer::EagerRound));
    }

    pub(crate) fn restart_eager(&mut self, now: Instant) {
        self.timers.clear(&mut self.gossip.eager.timer);
        self.arm_eager(now);
    }

    /// Makes suspicions eligible for eager rounds once a gossip tick has sent them.
    pub(super) fn release_suspicions(&mut self, now: Instant) {
        let mut has_released = false;
        for update in self.gossip.updates.tags_mut() {
            has_released |= std::mem::take(&mut update.waits_for_tick);
        }
        if has_released {
            self.gossip.eager.last_round = Some(now);
            self.arm_eager(now);
        }
    }

    /// Returns the eager transmission limits for updates and for user broadcasts.
    pub(super) fn fresh_below(&self) -> (u32, u32) {
        let n = self.members.len();
        let updates = scale::update_limit(self.config.retransmit_mult, n);
        let (user, _) = self.user_broadcast_limits(updates, n);
        let others = scale::others(n);
        (eager_limit(updates, others), eager_limit(user, others))
    }

    pub(crate) fn eager_round(&mut self, now: Instant) {
        self.gossip.eager.timer = None;
        let (updates, user) = self.fresh_below();
        // Skip user broadcasts if they have their own rounds (see `user::rounds`).
        let has_user_broadcasts = !self.route().has_rounds() && self.user.has_fresh(user);
        let has_updates = self.gossip.updates.has_fresh(updates, |update| !update.waits_for_tick);
        if !has_updates && !has_user_broadcasts {
            return;
        }

        // Out of tokens, so try again once the bucket has refilled.
        self.gossip.eager.bucket.fill(&self.config, now);
        if self.gossip.eager.bucket.tokens <= 0 {
            let at = now + self.gossip.eager.bucket.wait(&self.config);
            self.gossip.eager.timer = Some(self.timers.arm(at, Timer::EagerRound));
            return;
        }

        let packet = self.config.max_packet_bytes + HEADER_BYTES;
        let affordable = self.gossip.eager.bucket.tokens as usize / packet;
        // Always send at least one packet, since the bucket may be overdrawn.
        let fan_out = affordable.clamp(1, self.config.gossip_nodes);
        // Include suspects, which need to hear the suspicion to refute it.
        let chosen = self.select(now).gossip(fan_out, |record| record.state().is_live());
        // Send to other zones first, before our own zone uses up the transmissions.
        self.gossip_across_zones(chosen.len(), true, now);
        let mut reaches_alive = false;
        for position in chosen {
            reaches_alive |= self.members.at(position).state() == NodeState::Alive;
            let to = self.peer_at(position);
            self.send_later(to, Outgoing::Gossip { eager: true });
        }

        self.gossip.eager.last_round = Some(now);
        if reaches_alive {
            // Transmissions to suspects don't count, so repeating a round that only reached
            // suspects would loop forever.
            self.arm_eager(now);
        }
    }
}
