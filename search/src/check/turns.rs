//! The promise about the senders to a slow reader.

use std::time::Duration;

use super::calls::Call;
use super::limits::{MINUTE, transfer};
use super::sample::Sample;
use crate::scenario::{Action, CallKind, SLOW_READ_TIME, SMALL_BYTES};

/// Returns the longest time of a small message to a slow reader, if its sender has no earlier one
/// open there.
pub(super) fn limit(sample: &Sample<'_>, earlier: &[Call], call: &Call) -> Option<Duration> {
    let scenario = &sample.world.scenario;
    let is_small_message = call.kind == CallKind::Message && call.bytes <= SMALL_BYTES;
    if !is_small_message || !scenario.reads_slowly(call.to.slot, &(call.began..=call.began)) {
        return None;
    }

    let period = sample.period(call.began, MINUTE / 2);
    // These steps take places of the queue, or bandwidth.
    let has_other_load = scenario.during(&period).any(|step| match step.action {
        Action::Calls(calls) => calls.bytes > SMALL_BYTES,
        Action::Stall { .. } => true,
        _ => step.is_heavy_write(),
    });
    let is_quiet = !has_other_load && !scenario.has_faults(&period);
    let are_members = sample.are_members(&call.from, &call.to, call.began);
    if !scenario.settings.is_native() || !is_quiet || !are_members {
        return None;
    }

    let is_ahead = |it: &Call| {
        it.from.id == call.from.id && it.to.id == call.to.id && it.was_open_at(call.began)
    };
    if earlier.iter().rev().any(is_ahead) {
        return None;
    }

    // The second covers the repetition of a lost packet.
    let turns = SLOW_READ_TIME * sample.views.len() as u32;
    Some(turns + transfer(call.bytes, sample.round_trip(call.began)) * 2 + Duration::from_secs(1))
}
