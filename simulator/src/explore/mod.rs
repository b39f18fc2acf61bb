//! Fault search: random scenarios, with invariants that must hold in each of them.

pub mod actual_state;
pub mod bounds;
mod chaos;
pub mod check;
mod islands;
mod regression;
mod rotation;
mod run;
mod scenario;
mod search;
mod separation;
mod writers;

pub use run::{Outcome, run, run_until_stopped};
pub use scenario::{Fault, Scenario};
pub use search::{Search, SeedOutcome, report, search};
