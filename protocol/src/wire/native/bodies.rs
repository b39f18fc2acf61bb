//! Native message bodies, with their fields in wire order.

use std::net::IpAddr;

use super::fields::{Field, Fields, Sink};
use crate::field_error::BodyError;

/// Declares message bodies from their fields, in wire order.
macro_rules! bodies {
    ($(
        $(#[$doc:meta])*
        $name:ident $(<$life:lifetime>)? { $( $(#[$field_doc:meta])* $field:ident: $type:ty, )* }
    )*) => { $(
        $(#[$doc])*
        pub(crate) struct $name $(<$life>)? {
            $( $(#[$field_doc])* pub(crate) $field: $type, )*
        }

        impl<'a> Field<'a> for $name $(<$life>)? {
            #[inline(always)]
            fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
                Ok(Self { $( $field: Field::read(from)?, )* })
            }

            #[inline(always)]
            fn write(&self, out: &mut impl Sink) {
                $( self.$field.write(out); )*
            }
        }
    )* };
}
pub(super) use bodies;

bodies! {
    AddrBody<'a> {
        ip: &'a [u8],
        port: u16,
    }

    SourceBody<'a> {
        node: &'a str,
        addr: AddrBody<'a>,
    }

    PingBody<'a> {
        sequence: u32,
        node: &'a str,
        source: Option<SourceBody<'a>>,
    }

    IndirectPingBody<'a> {
        sequence: u32,
        flags: u8,
        node: &'a str,
        target: AddrBody<'a>,
        source: Option<SourceBody<'a>>,
    }

    AckBody<'a> {
        sequence: u32,
        payload: &'a [u8],
    }

    SuspectOrDeadBody<'a> {
        incarnation: u32,
        node: &'a str,
        from: &'a str,
    }

    AliveBody<'a> {
        incarnation: u32,
        flags: u8,
        node: &'a str,
        addr: AddrBody<'a>,
        meta: &'a [u8],
        versions: &'a [u8],
    }
}

/// The extensions at the end of an alive message, as a byte string. Omitted entirely if empty.
pub(super) struct ExtensionField<'a>(pub(super) &'a [u8]);

/// Stands in for a truncated field. It is deliberately malformed: an extension type with no length.
const CUT_OFF: &[u8] = &[0];

impl<'a> Field<'a> for ExtensionField<'a> {
    /// Never fails, so that the alive message applies even if its extensions are broken.
    #[inline(always)]
    fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
        Ok(Self(match from.0 {
            [] => &[],
            _ => Field::read(from).unwrap_or(CUT_OFF),
        }))
    }

    #[inline(always)]
    fn write(&self, out: &mut impl Sink) {
        if !self.0.is_empty() {
            self.0.write(out);
        }
    }
}

bodies! {
    BroadcastBody<'a> {
        epoch: u32,
        sequence: u64,
        hops: u8,
        priority: u8,
        origin: &'a str,
        payload: &'a [u8],
    }

    /// The optional part of a view message that follows the digest.
    ViewSenderBody<'a> {
        flags: u8,
        node: &'a str,
    }

    CrashCheckBody<'a> {
        step: u8,
        incarnation: u32,
        node: &'a str,
    }

    /// The state comes first, so that later versions can append fields to the alive message.
    NodeStateBody<'a> {
        state: u8,
        alive: AliveBody<'a>,
    }

    PushPullBody<'a> {
        flags: u8,
        nodes: u32,
        user_state_bytes: u32,
        /// The sender's name, or empty.
        from: &'a str,
        /// The intended recipient, or empty for any node.
        to: &'a str,
    }
}

/// An IP address as both formats encode it, in 4 or 16 bytes.
pub(crate) struct IpBytes {
    bytes: [u8; 16],
    len: usize,
}

impl IpBytes {
    pub(crate) fn new(ip: IpAddr) -> Self {
        let mut bytes = [0; 16];
        let len = match ip {
            IpAddr::V4(v4) => {
                bytes[..4].copy_from_slice(&v4.octets());
                4
            }
            IpAddr::V6(v6) => {
                bytes = v6.octets();
                16
            }
        };
        Self { bytes, len }
    }

    pub(super) fn with_port(&self, port: u16) -> AddrBody<'_> {
        AddrBody { ip: self.as_slice(), port }
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use bincode::Encode;
    use bincode::config::standard;
    use proptest::prelude::*;

    use super::super::fields::BODY_LIMIT;
    use super::super::fields::tests::expected_error;
    use super::*;

    /// The bodies as tuples, for which bincode derives an encoding.
    type Addr = (Vec<u8>, u16);
    type Ping = (u32, String, Option<(String, Addr)>);
    type IndirectPing = (u32, u8, String, Addr, Option<(String, Addr)>);
    type NodeState = (u8, u32, u8, String, Addr, Vec<u8>, Vec<u8>);
    type Broadcast = (u32, u64, u8, u8, String, Vec<u8>);

    /// Checks that this crate and bincode read and write the same bytes.
    macro_rules! same {
        ($bytes:expr, $ours:ident, $theirs:ty) => {{
            let bytes: &[u8] = $bytes;
            let mut fields = Fields(bytes);
            let ours = $ours::read(&mut fields).map(|body| {
                let mut out = Vec::new();
                body.write(&mut out);
                assert_eq!(body.encoded_len(), out.len());
                out
            });
            let theirs = bincode::decode_from_slice::<$theirs, _>(
                bytes,
                standard().with_limit::<BODY_LIMIT>(),
            )
            .map_err(|error| expected_error(&error))
            .map(|(body, used)| (bincode::encode_to_vec(body, standard()).unwrap(), used));
            prop_assert_eq!(
                ours.map(|out| (out, bytes.len() - fields.0.len())),
                theirs,
                "{}",
                stringify!($ours)
            );
        }};
    }

    fn addr() -> impl Strategy<Value = Addr> {
        (prop::collection::vec(any::<u8>(), 0..18), any::<u16>())
    }

    fn damaged<T: Encode + std::fmt::Debug>(
        honest: impl Strategy<Value = T>,
    ) -> impl Strategy<Value = Vec<u8>> {
        let change =
            prop::option::of((any::<prop::sample::Index>(), prop_oneof![any::<u8>(), 245_u8..]));
        let cut = prop::option::of(any::<prop::sample::Index>());
        (honest, change, cut).prop_map(|(body, change, cut)| {
            let mut bytes = bincode::encode_to_vec(body, standard()).unwrap();
            if let Some((at, byte)) = change {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            if let Some(at) = cut {
                bytes.truncate(at.index(bytes.len()));
            }
            bytes
        })
    }

    proptest! {
        #[test]
        fn bodies_are_encoded_like_bincode(
            ping in damaged::<Ping>((any::<u32>(), ".{0,40}", prop::option::of((".{0,40}", addr())))),
            indirect in damaged::<IndirectPing>((
                any::<u32>(), any::<u8>(), ".{0,40}", addr(), prop::option::of((".{0,40}", addr())),
            )),
            state in damaged::<NodeState>((
                any::<u8>(), any::<u32>(), any::<u8>(), ".{0,300}", addr(),
                prop::collection::vec(any::<u8>(), 0..520), prop::collection::vec(any::<u8>(), 0..8),
            )),
            reported in damaged::<(u32, String, String)>((any::<u32>(), ".{0,40}", ".{0,40}")),
            broadcast in damaged::<Broadcast>((
                any::<u32>(), any::<u64>(), any::<u8>(), any::<u8>(), ".{0,40}",
                prop::collection::vec(any::<u8>(), 0..400),
            )),
        ) {
            same!(&ping, PingBody, Ping);
            same!(&indirect, IndirectPingBody, IndirectPing);
            same!(&state, NodeStateBody, NodeState);
            same!(&reported, SuspectOrDeadBody, (u32, String, String));
            same!(&broadcast, BroadcastBody, Broadcast);
        }
    }
}
