//! Encryption keys: rotations, keyring files and attacks.

mod attacks;
mod files_of_0_1_3;
mod history;
mod keyring_file;
mod messages;
mod replacement;
mod rotations;
mod schedule;
mod search;
