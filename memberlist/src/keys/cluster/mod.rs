//! The steps that involve all members: commands, rotations, the schedule, and the check for absent
//! hosts.

mod ask;
mod joiners;
mod manager;
mod needs;
mod rotate;
mod schedule;
mod survey;

pub(crate) use self::manager::KeyManager;
