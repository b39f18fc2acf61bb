//! What a node observes about itself and other members, for its operator.
//!
//! [`Diagnostics`] owns the recent history, and the evidence about addresses. Invariant: each list
//! has a fixed size, and no protocol decision reads one of them.
//!
//! | module | contents |
//! |---|---|
//! | `history` | recent probes, streams, health changes and stalls |
//! | `finding`, `address_fault` | the possible conclusions, and their texts |
//! | `conclusions`, `address_checks` | when a conclusion holds |
//! | `explain` | why a member is in its state, and why this node is degraded |
//! | `gauges` | counts and sizes at one moment |

mod address_checks;
mod address_fault;
mod conclusions;
mod explain;
mod finding;
mod gauges;
#[cfg(feature = "serde")]
mod health_serde;
mod history;

pub use address_fault::AddressFault;
pub use explain::{Explanation, Health, SuspicionStatus};
pub use finding::Finding;
pub use gauges::{Gauges, QueueGauge};
pub use history::{HealthCause, HealthChange, ProbeOutcome, ProbeRecord, Stall, StreamRecord};

pub(crate) use history::ProbeNote;

/// The observations of one node.
#[derive(Debug, Default)]
pub(crate) struct Diagnostics {
    history: history::History,
    addresses: address_checks::AddressNotes,
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_history_keeps_only_the_newest_health_changes() {
        let mut diagnostics = Diagnostics::default();
        for score in 0..100 {
            diagnostics.note_health(HealthChange {
                at: Instant::now(),
                score,
                cause: HealthCause::Reconnected,
            });
        }
        let scores: Vec<u32> =
            diagnostics.history.health_changes().iter().map(|change| change.score).collect();
        assert_eq!(scores, (84..100).rev().collect::<Vec<_>>());
    }
}
