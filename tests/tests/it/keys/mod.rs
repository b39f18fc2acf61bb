//! Encryption keys: rotations, keyring files and attacks.

mod absent_hosts;
mod attacks;
mod files_of_0_1_3;
mod history;
mod join_key;
mod keyring_file;
mod messages;
mod replacement;
mod rotations;
mod schedule;
