//! Encryption keys: rotations, keyring files and attacks.

mod absent_hosts;
mod attacks;
mod exclusion;
mod growth;
mod history;
mod join_key;
mod joiners;
mod keyring_file;
mod messages;
mod old_nodes;
mod released_files;
mod replacement;
mod revocation;
mod rotations;
mod schedule;
mod shared_keyring;
