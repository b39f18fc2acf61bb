//! Encryption keys: rotations, keyring files and attacks.

mod absent_hosts;
mod attacks;
mod encryption;
mod exclusion;
mod growth;
mod history;
mod interruptions;
mod join_key;
mod joiners;
mod keyring_file;
mod lengths;
mod lockouts;
mod messages;
mod old_nodes;
mod refused_rotations;
mod released_files;
mod removed_keys;
mod replacement;
mod replay;
mod revocation;
mod rotations;
mod schedule;
mod shared_keyring;
mod worn;
