//! Canonical socket addresses, and how transports tell each other a member's address.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

/// Returns the canonical form of an address.
///
/// Converts IPv4-mapped IPv6 addresses to IPv4, and clears the IPv6 flow label. The scope ID is
/// kept, because a link-local address is unreachable without it.
///
/// A dual-stack socket reports IPv4 peers in mapped form. Without this function, such a peer would
/// have two addresses and count as two peers.
pub fn canonical_addr(addr: SocketAddr) -> SocketAddr {
    let SocketAddr::V6(v6) = addr else {
        return addr;
    };
    match v6.ip().to_ipv4_mapped() {
        Some(v4) => SocketAddr::new(v4.into(), v6.port()),
        None => SocketAddrV6::new(*v6.ip(), v6.port(), 0, v6.scope_id()).into(),
    }
}

/// Returns whether a member could advertise `addr`.
pub fn is_member_addr(addr: SocketAddr) -> bool {
    addr.port() != 0 && !addr.ip().is_unspecified() && !addr.ip().is_multicast()
}

/// Encodes the address in a hello: 16 bytes of IP, with IPv4 mapped to IPv6, and 2 bytes of port.
pub fn encode_member_addr(addr: SocketAddr) -> Vec<u8> {
    let ip = match addr.ip() {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    };
    [&ip.octets()[..], &addr.port().to_be_bytes()].concat()
}

/// Decodes the address that `bytes` begin with, or returns `None` if no member could advertise it.
pub fn decode_member_addr(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, rest) = bytes.split_first_chunk::<16>()?;
    let port = u16::from_be_bytes(*rest.first_chunk()?);
    let addr = canonical_addr(SocketAddr::new(Ipv6Addr::from(*ip).into(), port));
    is_member_addr(addr).then_some(addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mapped_addresses_change() {
        let canonical = |s: &str| canonical_addr(s.parse().unwrap()).to_string();
        assert_eq!(canonical("[::ffff:10.0.0.1]:7946"), "10.0.0.1:7946");
        assert_eq!(canonical("10.0.0.1:7946"), "10.0.0.1:7946");
        assert_eq!(canonical("[2001:db8::1]:7946"), "[2001:db8::1]:7946");
        assert_eq!(canonical("[fe80::1%3]:7946"), "[fe80::1%3]:7946");
    }

    #[test]
    fn flow_label_is_cleared() {
        let labelled = SocketAddrV6::new("2001:db8::1".parse().unwrap(), 1, 77, 0);
        let plain = SocketAddrV6::new("2001:db8::1".parse().unwrap(), 1, 0, 0);
        assert_eq!(canonical_addr(labelled.into()), SocketAddr::from(plain));
    }
}
