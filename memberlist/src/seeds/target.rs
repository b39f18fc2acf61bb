//! The hosts and ports that a seed expands to.

use std::net::SocketAddr;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The SRV weight: the relative chance of being contacted first within the group.
    pub(crate) weight: u16,
    pub(crate) is_from_srv: bool,
}

impl Target {
    /// Returns the address if the host is an IP literal.
    pub(crate) fn literal(&self) -> Option<Weighted> {
        let ip = self.host.parse().ok()?;
        Some((SocketAddr::new(ip, self.port), self.weight))
    }
}

/// An address and its target's weight.
pub(crate) type Weighted = (SocketAddr, u16);
