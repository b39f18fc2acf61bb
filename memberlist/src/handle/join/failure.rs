//! Explains why joining the seeds failed.

use std::net::SocketAddr;

use memberlist_protocol::{ExchangeError, Finding, Rejection};

use crate::error::{Attempt, SeedResult};
use crate::events::left_seeds::LeftSeeds;
use crate::seeds::address::{JoinAddress, is_own_alias};
use crate::seeds::mistakes::mistake_in;

/// How many seeds or addresses a finding lists.
const MAX_NAMED: usize = 8;

/// Returns the attempt's error if it shows that a cluster is running without this node.
///
/// A node that `was_member` is alone because its peers have left or failed. A peer that is still
/// leaving, or that hangs during a transfer, is then no sign of such a cluster.
pub(crate) fn obstacle(attempt: &Attempt, was_member: bool) -> Option<&ExchangeError> {
    let error = attempt.result.as_ref().err()?;
    let is_obstacle = match error {
        _ if has_left(attempt) => !was_member,
        // In Go's format, a busy seed responds with `Refused`.
        ExchangeError::Busy { .. } | ExchangeError::Refused { .. } => true,
        _ if error.is_rejection() => true,
        _ => attempt.has_response && !was_member,
    };
    is_obstacle.then_some(error)
}

pub(super) fn has_left(attempt: &Attempt) -> bool {
    matches!(attempt.result, Err(ExchangeError::Rejected { reason: Rejection::Left, .. }))
}

/// Returns a finding only if every seed is malformed.
pub(super) fn invalid_seeds(seeds: &[String], default_port: u16) -> Option<Finding> {
    let mistake = |seed: &String| {
        let mistake = mistake_in(&JoinAddress::parse(seed, default_port).ok()?)?;
        Some(format!("{seed}: {mistake}"))
    };
    let mistakes = seeds.iter().map(mistake).collect::<Option<_>>()?;
    list(mistakes).map(Finding::InvalidSeeds)
}

/// Lists failed lookups and contacts, ignoring this node's own address and members that left.
pub(crate) fn unreachable_seeds(
    results: &[SeedResult],
    own_addr: SocketAddr,
    left_seeds: &LeftSeeds,
) -> Option<Finding> {
    let mut failures = Vec::new();
    for seed in results {
        let known = left_seeds.of(&seed.seed);
        let has_leave = known.iter().any(|(_, has_left)| *has_left);
        let is_excused = |addr: SocketAddr| {
            // A name such as `localhost` also resolves to the same host in the other IP version.
            let has_other_version = addr.is_ipv4() != own_addr.is_ipv4();
            let is_alias = has_other_version && (seed.is_own() || has_leave);
            let has_left = known.contains(&(addr, true));
            addr == own_addr || is_own_alias(addr, own_addr) || has_left || is_alias
        };

        // A container's name stops resolving when it exits, so that's expected after a leave.
        let have_all_left = has_leave && known.iter().all(|(addr, _)| is_excused(*addr));
        if !have_all_left {
            failures.extend(seed.error.as_ref().map(ToString::to_string));
        }
        for attempt in seed.attempts.iter().filter(|attempt| !is_excused(attempt.addr)) {
            failures.extend(attempt.result.as_ref().err().map(ToString::to_string));
        }
    }
    list(failures).map(Finding::SeedsUnreachable)
}

/// Joins up to `MAX_NAMED` items, or returns `None` if there are none.
fn list(mut items: Vec<String>) -> Option<Box<str>> {
    if items.len() > MAX_NAMED {
        let omitted = items.split_off(MAX_NAMED).len();
        items.push(format!("and {omitted} more"));
    }
    if items.is_empty() { None } else { Some(items.join("; ").into()) }
}
