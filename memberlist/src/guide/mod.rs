//! The manual for users.
//!
//! Start here:
//!
//! | page | question |
//! |---|---|
//! | [`first_cluster`] | How do I get from an empty project to three nodes that exchange messages? |
//! | [`concepts`] | How does the cluster detect failures and spread updates? What do the terms mean? |
//!
//! Run a cluster:
//!
//! | page | question |
//! |---|---|
//! | [`transports`] | UDP and TCP, or QUIC? Which addresses and ports do nodes need? |
//! | [`security`] | What do labels, keys and certificates protect? |
//! | [`rotation`] | How do I introduce and replace keys, labels and certificates at run time? |
//! | [`operating`] | How do I run and watch nodes: settings from a file, seeds, metrics, alerts, logs? Why is a member dead? |
//! | [`failures`] | What does my application see in a crash, a partition or an outage? How do I route safely? |
//! | [`tuning`] | What does each setting do? What do I set on Kubernetes? |
//! | [`zones`] | How do I save traffic between the zones of a cloud? |
//! | [`dissemination`] | What do gossip, delta sync and broadcasts cost? How do I switch parts off? |
//!
//! Write and port programs:
//!
//! | page | question |
//! |---|---|
//! | [`testing`] | How do I test my application with a cluster in one process? |
//! | [`writing_a_transport`] | How do I carry packets and streams over another network? |
//! | [`go_interop`] | How does a node join a cluster of Go memberlist or Serf? How do I replace Go nodes one by one? |
//! | [`serf`] | How does a process become a full member of a Serf pool? |
//! | [`from_go`] | How do I port a program from Go memberlist? |
//! | [`from_other_crates`] | How does this library compare with other Rust crates? |
//!
//! All Rust examples are compiled. Those that need only loopback are also run. The reference is on the pages of the
//! crate's types and functions. In the repository, `docs/LIMITS.md` lists all limits, and `docs/DEPARTURES_FROM_GO.md`
//! all differences from Go memberlist.

#[doc = include_str!("concepts.md")]
pub mod concepts {}

#[doc = include_str!("first_cluster.md")]
pub mod first_cluster {}

#[doc = include_str!("transports.md")]
pub mod transports {}

#[doc = include_str!("security.md")]
pub mod security {}

#[doc = include_str!("rotation.md")]
pub mod rotation {}

#[doc = include_str!("failures.md")]
pub mod failures {}

#[doc = include_str!("tuning.md")]
pub mod tuning {}

#[doc = include_str!("zones.md")]
pub mod zones {}

#[doc = include_str!("dissemination.md")]
pub mod dissemination {}

#[doc = include_str!("go_interop.md")]
pub mod go_interop {}

#[doc = include_str!("serf.md")]
pub mod serf {}

#[doc = include_str!("from_go.md")]
pub mod from_go {}

#[doc = include_str!("from_other_crates.md")]
pub mod from_other_crates {}

#[doc = include_str!("writing_a_transport.md")]
pub mod writing_a_transport {}

#[doc = include_str!("operating.md")]
pub mod operating {}

#[doc = include_str!("testing.md")]
pub mod testing {}

#[cfg(test)]
mod tests;
