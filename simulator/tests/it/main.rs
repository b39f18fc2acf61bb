//! Whole clusters in the simulator, and its command line.

mod broadcasts;
mod cli;
mod connections;
mod crashes;
mod mixed;
mod models;
mod returns;
mod user_states;
mod world;
