//! Tests that need more than one crate of this workspace, and their shared helpers.
//!
//! | file | purpose |
//! |---|---|
//! | `tests/vectors.rs` | Compares the state machine with Go `memberlist`. It runs every captured case in `vectors/hashicorp/`. |
//! | `tests/agent.rs` | Runs the program `memberlist-agent` over loopback. |
//! | `tests/interop.rs` | Runs Go `memberlist` itself through the program in `go-peer/`. Needs Go and `-- --ignored`. |
//! | `tests/cluster.rs` | Runs the [`scenarios`] with whole clusters, over every [`TestTransport`]. |
//! | `tests/hostile.rs` | Sends hostile packets and streams to a node. |
//! | `tests/packet_limits.rs` | Runs nodes over a network that loses large packets. |
//! | `tests/faulty.rs` | Runs a node over a transport that fails. |
//! | `tests/seeds.rs` | Finds seeds through a name server of the tests. |
//! | `tests/logging.rs` | Checks the log. |
//! | `tests/explain.rs` | Checks the explanations of member states and of a node's health. |
//! | `tests/metrics.rs`, `tests/metrics_0_25.rs` | Check the recorded metrics, with both supported versions of `metrics`. |
//! | `tests/prometheus.rs` | Checks the names of metrics, the dashboard and the alerts. Some tests need `promtool`. |
//! | `tests/allocations.rs` | Counts the allocations for each packet. |
//! | `tests/stress.rs` | Runs a minute of churn. |
//! | `outside/check` | Builds a program outside this workspace with each cargo feature of `memberlist`. |
//!
//! A scenario works over any transport. It gets its nodes from a [`Cluster`], and waits for conditions with [`until`] and
//! [`agree`], never for time alone. A new transport implements [`TestTransport`], and gets all scenarios with one line of
//! [`every_scenario!`].

pub mod cluster;
pub mod events;
pub mod fake_peer;
pub mod filter;
mod instantiate;
pub mod keys;
pub mod lossy;
pub mod process;
pub mod program;
pub mod prometheus;
pub mod scenarios;
pub mod transports;
pub mod wait;
pub mod wire_formats;

pub use cluster::{Cluster, TestNode, quick};
pub use events::EventLog;
pub use filter::{FilterTransport, Rules, Traffic};
pub use transports::TestTransport;
pub use wait::{MAX_WAIT, agree, until, within};

/// Tests the programs in the README. They are tested in this crate, because they need both transports.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
