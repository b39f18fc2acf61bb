//! Tests of whole nodes that can share a process, and need no other program.

mod applications;
mod cluster;
mod failures;
mod joins;
mod keys;
mod node;
mod scenarios;
mod transports;
mod vectors;
