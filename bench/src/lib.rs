//! Benchmarks that run several membership libraries through the same scenario. `benches/` measures
//! the parts of this library separately.

pub mod bare;
pub mod cluster;
pub mod ours;
pub mod packets;
pub mod page;
mod plot;
