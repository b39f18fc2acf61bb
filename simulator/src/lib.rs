//! Simulates whole clusters in virtual time. Each process runs the real state machine, and
//! exchanges real bytes.
//!
//! - [`World`] has the processes, the network and the clock. One seed determines everything.
//! - [`explore`] runs random scenarios, and checks invariants in each.
//! - [`experiment`] repeats the experiments of the papers.

mod application;
mod exchange;
pub mod experiment;
pub mod explore;
pub mod network;
pub mod parallel;
mod process;
mod records;
pub mod report;
pub mod statistics;
mod time;
pub mod trace;
mod world;

pub use application::Updates;
pub use process::{Pause, Process};
pub use time::Time;
pub use world::{Before, Watch, World};
