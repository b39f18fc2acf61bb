//! Tests that need more than one crate of this workspace, and their shared helpers.
//!
//! | test binary | purpose |
//! |---|---|
//! | `it` | The cluster scenarios, Go's recorded behaviour in `vectors/`, and all other tests that can share a process. |
//! | `agent` | Runs the program `memberlist-agent`. The ignored tests need root or Chromium. |
//! | `interop` | Runs Go `memberlist` through the program in `go-peer/`. Needs Go and `-- --ignored`. |
//! | `prometheus` | Checks the names of metrics, the dashboard and the alerts. The ignored tests need `promtool`. |
//! | `allocations`, `descriptors`, `extremes`, `hostile`, `logging`, `metrics_*`, `threads` | Each measures or changes state of the whole process. |
//!
//! `outside/check` builds a program outside this workspace with each cargo feature of `memberlist`.
//! `outside/pasted` builds the programs of the README and of the manual's first pages, as a new
//! project would. With `--check`, it type-checks the code of every page that lists dependencies.
//! `exporters` checks the metrics in StatsD and OpenTelemetry.
//!
//! A scenario works with any [`Setup`]. It gets its nodes from a [`Cluster`], and waits for
//! conditions with [`until`] and [`agree`], never for time alone. `tests/it/scenarios.rs` lists the
//! setups.
//!
//! The other tests of `it` are grouped by topic: `applications`, `failures`, `joins`, `keys`,
//! `node` and `transports`. They also get their nodes from a [`Cluster`].

pub mod cluster;
pub mod events;
pub mod fake_peer;
pub mod keys;
pub mod lossy;
pub mod own_streams;
pub mod process;
pub mod program;
pub mod prometheus;
mod rules;
mod setup;
pub mod skip;
pub mod transport;
pub mod wait;

pub use cluster::{Cluster, TestNode, quick};
pub use events::EventLog;
pub use rules::Rules;
pub use setup::Setup;
pub use transport::{TestTransport, Traffic};
pub use wait::{MAX_WAIT, agree, until, within};

/// Tests the programs in the README. They are tested in this crate, because they need both
/// transports.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

/// Tests the programs in the manual, which need all cargo features and the crate `memberlist-serf`.
#[cfg(doctest)]
#[path = "../../memberlist/src/guide/mod.rs"]
mod guide;
