//! Tests of whole nodes that can share a process, and need no other program.

#[macro_use]
mod scenarios;

mod applications;
mod cancel_safety;
mod failures;
mod joins;
mod keys;
mod node;
mod transports;
mod vectors;
