//! The manual for users. Start with the first three pages.
//!
//! | page | content |
//! |---|---|
//! | [`first_cluster`] | three nodes that exchange messages; cargo features |
//! | [`applications`] | member state, requests, sharding, restarts |
//! | [`concepts`] | failure detection, gossip, and their terms |
//! | [`transports`] | UDP and TCP, TCP alone, or QUIC; addresses and firewalls |
//! | [`security`] | what labels, keys and certificates protect |
//! | [`rotation`] | introducing and replacing them at run time |
//! | [`operating`] | the agent, settings files, seeds, metrics, the log, diagnosis |
//! | [`failures`] | crashes, partitions and outages, as an application sees them |
//! | [`tuning`] | all settings; Kubernetes |
//! | [`zones`] | less traffic between the zones of a cloud |
//! | [`dissemination`] | the cost of updates and broadcasts |
//! | [`testing`] | a cluster in one process |
//! | [`writing_a_transport`] | packets and streams over another network |
//! | [`go_interop`] | clusters with Go nodes, and their replacement |
//! | [`serf`] | full members of a Serf pool |
//! | [`from_go`], [`from_other_crates`] | porting a program; comparison with other crates |
//!
//! In the repository, `docs/LIMITS.md` lists all limits, and `docs/DEPARTURES_FROM_GO.md` all differences from Go
//! memberlist.

#[doc = include_str!("concepts.md")]
pub mod concepts {}

#[doc = include_str!("first_cluster.md")]
pub mod first_cluster {}

#[doc = include_str!("applications.md")]
pub mod applications {}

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
