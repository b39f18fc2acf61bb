//! Tests of whole nodes that can share a process, and need no other program.

mod addresses;
mod any_transport;
mod applications;
mod cluster;
mod explain;
mod faulty;
mod join_burst;
mod key_attacks;
mod key_messages;
mod key_rotations;
mod key_search;
mod keyring_file;
mod metrics;
mod packet_limits;
mod pause;
mod proxies;
mod quic;
mod scenarios;
mod seeds;
mod settings;
mod short_programs;
mod splits;
mod stress;
mod tidy;
mod vectors;
mod wrapper;
