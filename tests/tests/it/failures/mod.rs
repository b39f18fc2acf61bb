//! Members that crash, pause, flap or restart.

mod hosts;
mod pause;
mod steady;
mod stress;
