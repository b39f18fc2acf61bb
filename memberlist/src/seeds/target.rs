//! The targets of a seed.

use std::net::SocketAddr;

/// A host and port where a member may run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The share of first contacts within the group, as in SRV records.
    pub(crate) weight: u16,
}

impl Target {
    /// Returns the address if the host is an IP address, not a name.
    pub(crate) fn literal(&self) -> Option<Weighted> {
        let ip = self.host.parse().ok()?;
        Some((SocketAddr::new(ip, self.port), self.weight))
    }
}

/// An address with the weight of its target.
pub(crate) type Weighted = (SocketAddr, u16);
