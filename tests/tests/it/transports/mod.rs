//! Nodes over particular transports and networks.

mod addresses;
mod any;
mod ca_change;
mod certificate_files;
mod certificates;
mod faulty;
mod mesh;
mod packet_limits;
mod proxies;
mod quic;
mod quic_congestion;
mod quic_hosts;
mod quic_in_memory;
mod quic_keys;
pub(crate) mod quic_links;
mod wrapper;
