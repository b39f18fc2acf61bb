//! MessagePack encoding with field names, so that nodes with different versions of a type can
//! interoperate.
//!
//! ```
//! use memberlist::typed::msgpack;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize)]
//! struct Old { port: u16 }
//!
//! #[derive(Serialize, Deserialize)]
//! struct New { port: u16, #[serde(default)] weight: u32 }
//!
//! let new: New = msgpack::decode(&msgpack::encode(&Old { port: 8080 })?)?;
//! let old: Old = msgpack::decode(&msgpack::encode(&new)?)?;
//! assert_eq!((old.port, new.weight), (8080, 0));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Give each new field a default. Unknown fields are skipped, and a number decodes as any type that
//! can hold it.
//!
//! Some types, such as `SocketAddr` and `IpAddr`, have a compact form and a readable form.
//! [`encode`] writes the compact form, but inside `#[serde(tag)]`, `untagged` or `flatten`, serde
//! reads only the readable form. For such types, use [`encode_readable`] at the sender and
//! [`decode_readable`] at the receiver.
//!
//! To move a running cluster from [`bincode`](super::bincode) to this format, mark the new
//! values, for example with a prefix that no old value has: some bytes decode in both formats, to
//! different values. Let all nodes read both formats first, and change the encoder in a second
//! upgrade.

use std::any::type_name;
use std::fmt::Display;
use std::io::Cursor;

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::{DecodeError, EncodeError, within_limit};

/// Limits nesting, so that a peer's input can't overflow the stack.
const MAX_DEPTH: usize = 64;

const READABLE_HINT: &str = "if the type has an address inside `#[serde(tag)]`, `untagged` or `flatten`, \
    use `msgpack::encode_readable` and `msgpack::decode_readable`";

/// Encodes a value.
///
/// # Errors
/// Fails if the value is longer than [`MAX_VALUE_BYTES`](super::MAX_VALUE_BYTES), or its type
/// cannot be encoded.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, EncodeError> {
    within_limit(rmp_serde::to_vec_named(value).map_err(unsupported::<T>)?)
}

/// Encodes a value like [`encode`], but writes addresses and similar types as strings, as in JSON.
///
/// Use it for a type with an address inside `#[serde(tag)]`, `untagged` or `flatten`. Read the
/// bytes with [`decode_readable`].
///
/// # Errors
/// The same as for [`encode`].
pub fn encode_readable<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, EncodeError> {
    let mut writer = rmp_serde::Serializer::new(Vec::new()).with_struct_map().with_human_readable();
    value.serialize(&mut writer).map_err(unsupported::<T>)?;
    within_limit(writer.into_inner())
}

fn unsupported<T: ?Sized>(error: rmp_serde::encode::Error) -> EncodeError {
    EncodeError::Unsupported { type_name: type_name::<T>(), reason: error.to_string() }
}

/// Decodes a value of [`encode`].
///
/// # Errors
/// Fails if the bytes are not exactly one value of this type, or if its maps and lists nest about
/// 64 levels deep.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    check_structure::<T>(bytes)?;
    // An untagged enum's error hides the cause, so always add the hint.
    rmp_serde::from_slice(bytes)
        .map_err(|cause| invalid::<T>(bytes, format_args!("{cause} ({READABLE_HINT})")))
}

/// Decodes a value of [`encode_readable`].
///
/// # Errors
/// The same as for [`decode`].
pub fn decode_readable<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    check_structure::<T>(bytes)?;
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    T::deserialize(&mut reader).map_err(|cause| invalid::<T>(bytes, cause))
}

/// Checks that the bytes are exactly one value of any type, within [`MAX_DEPTH`].
fn check_structure<T>(bytes: &[u8]) -> Result<(), DecodeError> {
    let mut reader = rmp_serde::Deserializer::new(Cursor::new(bytes));
    reader.set_max_depth(MAX_DEPTH);
    // `rmp_serde` doesn't count enums towards the depth. Reading untyped turns them into maps,
    // which do count.
    IgnoredAny::deserialize(&mut reader).map_err(|cause| invalid::<T>(bytes, cause))?;
    match reader.position() {
        len if len == bytes.len() as u64 => Ok(()),
        len => Err(invalid::<T>(bytes, format!("only the first {len} bytes belong to the value"))),
    }
}

fn invalid<T>(bytes: &[u8], reason: impl Display) -> DecodeError {
    DecodeError { type_name: type_name::<T>(), len: bytes.len(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use memberlist_protocol::{NodeId, NodeState};

    use super::*;
    use crate::events::view::tests::member;

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(tag = "type")]
    enum Tagged {
        Service {
            port: u16,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            owner: Option<NodeId>,
        },
    }

    #[test]
    fn tagged_types_and_skipped_fields_decode() {
        for owner in [None, NodeId::new("a").ok()] {
            let value = Tagged::Service { port: 8080, owner };
            assert_eq!(decode(&encode(&value).unwrap()), Ok(value));
        }
    }

    #[test]
    fn a_number_keeps_its_value_or_fails() {
        let encoded = encode(&8080_u16).unwrap();
        assert_eq!(decode(&encoded), Ok(8080_i32));
        assert!(decode::<u8>(&encoded).is_err());
    }

    #[test]
    fn bad_input_is_an_error() {
        assert!(decode::<IgnoredAny>(&[0x91; 100_000]).is_err(), "deep lists");
        assert!(decode::<String>(&[0xdb, 0xff, 0xff, 0xff, 0xff, b'a']).is_err(), "a false length");
        assert!(decode::<Vec<u64>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]).is_err(), "a false count");
        assert!(decode::<u8>(&[1, 2]).is_err(), "trailing bytes");
        assert!(decode::<NodeId>(&encode("").unwrap()).is_err(), "an empty name");
    }

    #[test]
    fn deep_variants_are_an_error() {
        #[derive(Deserialize, Debug)]
        enum Nested {
            A(#[allow(dead_code, reason = "only its decoding matters")] Box<Nested>),
        }
        assert!(decode::<Nested>(&[0x81, 0xa1, b'A'].repeat(1_000_000)).is_err());
    }

    #[test]
    fn a_member_is_read_into_a_type_of_the_application() {
        #[derive(Deserialize)]
        struct Listed {
            name: NodeId,
            state: NodeState,
        }
        let listed: Listed = decode(&encode(&member("a")).unwrap()).unwrap();
        assert_eq!((listed.name.as_str(), listed.state), ("a", NodeState::Alive));
        let json = serde_json::to_string(&member("a")).unwrap();
        let expected = r#"{"name":"a","addr":"127.0.0.1:7946","state":"alive","incarnation":1,"run_id":"RUN","zone":null,"meta":[]}"#;
        assert_eq!(json, expected.replace("RUN", &member("a").run_id().unwrap().to_string()));
    }
}
