//! Rust members of a pool, on an in-memory network and in virtual time.
//!
//! A doc comment names the tests of Serf that check the same behaviour.
//! `docs/DEPARTURES_FROM_GO.md` lists the differences.

mod coordinates;
mod early_events;
mod events;
mod force_leave;
mod keys;
mod members;
mod net;
mod panics;
mod queries;
mod returns;
mod snapshot;
