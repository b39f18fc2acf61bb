//! Members that crash, pause, flap or restart.

mod busy_members;
mod hosts;
mod partitions;
mod pause;
mod restarts;
mod steady;
mod stress;
mod churn;
// Windows does not show crashes.
#[cfg(not(windows))]
mod crashes;
mod large_clusters;
