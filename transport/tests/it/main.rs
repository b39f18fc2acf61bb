//! The in-memory network and the conformance suite.

mod conformance;
mod conformance_catches;
mod memory;
mod memory_faults;
