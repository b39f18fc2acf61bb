//! The hello, which identifies a new connection's purpose and sender.
//!
//! ```text
//! "mbrlist1"  kind: 1 byte  IP: 16 bytes  port: 2 bytes  token: 16 bytes
//! ```
//!
//! The dialling side sends it first, after the TLS handshake if there is one. It carries that
//! side's advertised address, with IPv4 encoded as IPv4-mapped IPv6.

use std::net::SocketAddr;

use memberlist_transport::{decode_member_addr, encode_member_addr};

const MAGIC: &[u8; 8] = b"mbrlist1";

pub(crate) const HELLO_BYTES: usize = 8 + 1 + 16 + 2 + 16;

/// Matches a new connection to the stream request that caused it.
pub(crate) type Token = [u8; 16];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Packets,
    Stream,
    /// A stream that the accepting side asked for, identified by its token.
    Requested(Token),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hello {
    pub(crate) purpose: Purpose,
    /// The dialling side's advertised address.
    pub(crate) addr: SocketAddr,
}

impl Hello {
    pub(crate) fn encode(&self) -> [u8; HELLO_BYTES] {
        let (kind, token) = match self.purpose {
            Purpose::Packets => (1, Token::default()),
            Purpose::Stream => (2, Token::default()),
            Purpose::Requested(token) => (3, token),
        };

        let mut bytes = [0; HELLO_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8] = kind;
        bytes[9..27].copy_from_slice(&encode_member_addr(self.addr));
        bytes[27..].copy_from_slice(&token);
        bytes
    }

    /// Returns `None` if this isn't a memberlist hello, or no member could advertise its address.
    pub(crate) fn decode(bytes: &[u8; HELLO_BYTES]) -> Option<Self> {
        let (magic, rest) = bytes.split_first_chunk::<8>()?;
        let (&[kind], rest) = rest.split_first_chunk::<1>()?;
        let (addr, rest) = rest.split_first_chunk::<18>()?;
        let token = Token::try_from(rest).ok()?;
        let purpose = match kind {
            1 => Purpose::Packets,
            2 => Purpose::Stream,
            3 => Purpose::Requested(token),
            _ => return None,
        };

        let addr = decode_member_addr(addr)?;
        (magic == MAGIC).then_some(Self { purpose, addr })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_purpose_is_read_as_it_was_written() {
        for addr in ["10.0.0.1:7946", "[2001:db8::1]:1"] {
            let addr = addr.parse().unwrap();
            for purpose in [Purpose::Packets, Purpose::Stream, Purpose::Requested([7; 16])] {
                let hello = Hello { purpose, addr };
                assert_eq!(Hello::decode(&hello.encode()), Some(hello));
            }
        }
    }

    #[test]
    fn other_bytes_are_rejected() {
        let good = Hello { purpose: Purpose::Packets, addr: ([10, 0, 0, 1], 7946).into() }.encode();
        for (at, byte) in [(0, b'x'), (8, 0), (8, 9)] {
            let mut bad = good;
            bad[at] = byte;
            assert_eq!(Hello::decode(&bad), None);
        }
        let nowhere = Hello { purpose: Purpose::Packets, addr: ([0, 0, 0, 0], 7946).into() };
        assert_eq!(Hello::decode(&nowhere.encode()), None);
        assert_eq!(Hello::decode(&[0; HELLO_BYTES]), None);
    }
}
