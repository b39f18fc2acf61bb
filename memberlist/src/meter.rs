//! Measurements outside the state machine, for the metrics.
//!
//! Without the cargo feature `metrics`, the [`Meter`] does nothing.

use std::time::Instant;

use memberlist_protocol::{Gauges, Stats};

use crate::config::Config;
#[cfg(feature = "metrics")]
pub(crate) use crate::metrics::{Meter, Open};

/// All counters and gauges at one moment.
#[cfg_attr(not(feature = "metrics"), allow(dead_code, reason = "nobody reads it then"))]
pub(crate) struct Sample<'a> {
    pub(crate) stats: &'a Stats,
    pub(crate) gauges: Gauges,
    pub(crate) has_left: bool,
    /// Drops outside the state machine, by reason: see [`OWN_DROPS`].
    pub(crate) own_drops: [u64; OWN_DROPS.len()],
    /// Reliable messages that had no receipt after `stream_timeout`.
    pub(crate) messages_delayed: u64,
    /// The number of queued commands, of queued messages, and of events that wait for the slowest subscriber.
    pub(crate) commands: usize,
    pub(crate) messages: usize,
    pub(crate) events: usize,
    /// The primary key is first.
    pub(crate) keys: Vec<KeyCounts>,
    pub(crate) keyring: crate::layers::status::KeyringStatus,
    pub(crate) certificates: memberlist_transport::CertificateStatus,
}

/// How often a key was used.
#[cfg_attr(not(feature = "metrics"), allow(dead_code, reason = "nobody reads it then"))]
pub(crate) struct KeyCounts {
    pub(crate) fingerprint: String,
    pub(crate) sealed: u64,
    pub(crate) opened: u64,
}

/// Reasons for drops outside the state machine.
pub(crate) const OWN_DROPS: [&str; 7] = [
    "application_slow_message",
    "application_slow_state",
    "application_slow_ping",
    "network_full",
    "stream_refused",
    "message_repeated",
    "path_too_narrow",
];

/// Returns the labels for the metrics of the transport. These are the labels of the node, or its name if it has no
/// labels.
pub(crate) fn transport_labels(config: &Config) -> Vec<(String, String)> {
    #[cfg(feature = "metrics")]
    if !config.metrics.labels.is_empty() {
        return config.metrics.labels.clone();
    }
    vec![("node".to_owned(), config.name.clone())]
}

/// The side of a stream that this node is on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// This node opened the stream.
    Asked,
    /// A peer opened the stream.
    Served,
}

/// The time at which something was queued.
#[cfg(feature = "metrics")]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp(pub(crate) Instant);

#[cfg(feature = "metrics")]
impl Stamp {
    pub(crate) fn now() -> Self {
        Self(tokio::time::Instant::now().into_std())
    }
}

#[cfg(not(feature = "metrics"))]
mod unmetered {
    use std::time::Duration;

    use super::{Instant, Role, Sample};
    use crate::config::Config;

    #[derive(Clone, Copy, Debug)]
    pub(crate) struct Stamp;

    impl Stamp {
        pub(crate) fn now() -> Self {
            Self
        }
    }

    /// Measures nothing.
    #[derive(Clone, Debug)]
    #[cfg_attr(test, derive(Default))]
    pub(crate) struct Meter;

    impl Meter {
        pub(crate) fn of(_: &Config) -> Self {
            Self
        }
        pub(crate) fn is_due(&self, _: Option<Instant>, _: Instant) -> bool {
            false
        }
        pub(crate) fn publish(&self, _: &Sample<'_>) {}
        pub(crate) fn round_trip(&self, _: Duration) {}
        pub(crate) fn converged(&self, _: Duration) {}
        pub(crate) fn stalled(&self, _: Duration) {}
        pub(crate) fn event_taken(&self, _: Stamp) {}
        pub(crate) fn stream(&self, _: Role) -> Open {
            Open
        }
        pub(crate) fn stream_bytes(&self, _: usize, _: usize) {}
        pub(crate) fn push_pull(&self, _: Role, _: Duration, _: usize, _: usize) {}
    }

    /// An open stream, which is not counted.
    pub(crate) struct Open;
}
#[cfg(not(feature = "metrics"))]
pub(crate) use unmetered::{Meter, Open, Stamp};
