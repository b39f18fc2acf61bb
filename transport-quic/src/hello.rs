//! The advertised address of the dialling side, on its first unidirectional stream.
//!
//! Releases up to 0.1.1 would read this stream as a packet. So it is sent only if both sides have chosen [`ALPN`].

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use memberlist_transport::canonical_addr;
use quinn::Connection;
use quinn::crypto::rustls::HandshakeData;

pub(crate) const ALPN: &[u8] = b"memberlist/2";
/// The length of an encoded address.
pub(crate) const BYTES: usize = 18;
/// Later releases may add fields, up to this size.
const MAX_BYTES: usize = 256;

pub(crate) fn is_agreed(quinn: &Connection) -> bool {
    let data = quinn.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    data.is_some_and(|data| data.protocol.as_deref() == Some(ALPN))
}

/// Sends bytes on a unidirectional stream of their own. Returns `None` if the connection has ended.
pub(crate) async fn send(quinn: &Connection, bytes: &[u8]) -> Option<()> {
    let mut stream = quinn.open_uni().await.ok()?;
    stream.write_all(bytes).await.ok()?;
    stream.finish().ok()
}

/// Returns `None` if the connection has ended, or the hello is invalid.
pub(crate) async fn receive(quinn: &Connection) -> Option<SocketAddr> {
    decode(&quinn.accept_uni().await.ok()?.read_to_end(MAX_BYTES).await.ok()?)
}

pub(crate) fn encode(addr: SocketAddr) -> Vec<u8> {
    let ip = match addr.ip() {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    };
    [&ip.octets()[..], &addr.port().to_be_bytes()].concat()
}

pub(crate) fn decode(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, rest) = bytes.split_first_chunk::<16>()?;
    let port = u16::from_be_bytes(*rest.first_chunk()?);
    let addr = canonical_addr(SocketAddr::new(Ipv6Addr::from(*ip).into(), port));
    (port != 0 && !addr.ip().is_unspecified() && !addr.ip().is_multicast()).then_some(addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_usable_address_is_accepted() {
        let hello = b"\0\0\0\0\0\0\0\0\0\0\xff\xff\x0a\0\0\x01\x1f\x0amore";
        assert_eq!(decode(hello), Some(([10, 0, 0, 1], 7946).into()));
        assert!((0..18).all(|len| decode(&hello[..len]).is_none()));
        assert_eq!(decode(&[0; 18]), None);
        assert_eq!(decode(&[0xff; 18]), None);
    }
}
