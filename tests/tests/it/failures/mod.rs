//! Members that crash, pause, flap or restart.

mod busy_members;
mod hosts;
mod pause;
mod steady;
mod stress;
