//! Members that crash, pause, flap or restart.

mod busy_members;
mod churn;
// Windows does not show crashes.
#[cfg(not(windows))]
mod crashes;
mod hosts;
mod large_clusters;
mod partitions;
mod pause;
mod restarts;
mod reunions;
mod small_clusters;
mod steady;
mod stress;
mod timings;
