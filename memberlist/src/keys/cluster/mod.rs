//! Cluster-wide key operations: commands, rotations, the schedule, and lockout checks.

mod ask;
mod joiners;
mod manager;
mod needs;
mod rotate;
mod schedule;
mod survey;
mod usage;

pub(crate) use self::manager::KeyManager;
