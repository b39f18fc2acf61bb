//! The format of the crate `bincode`, version 2, with its standard configuration.
//!
//! It stores no names, so both sides need exactly the same type:
//!
//! - A new field fails in both directions, even with `#[serde(default)]`, as does
//!   `skip_serializing_if`.
//! - A changed type can give a wrong value without an error: `8080_u16` decodes as `4040_i32`.
//! - Types with `#[serde(tag)]`, `untagged` or `flatten` never decode.
//! - A new variant at the end of an enum is safe. Older nodes get a [`DecodeError`] for it.
//!
//! In this format, decoding counts each number at its full width towards [`MAX_VALUE_BYTES`], so a
//! value can encode but fail to decode. For example, 2.7 million small `u64` values encode to
//! 2.7 MB, but count as 21.6 MB.

use std::any::type_name;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::Limited;
use super::{DecodeError, EncodeError, MAX_VALUE_BYTES, within_limit};

const FORMAT: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<MAX_VALUE_BYTES>,
> = bincode::config::standard().with_limit::<MAX_VALUE_BYTES>();

/// Encodes a value, for example for [`broadcast`](crate::Memberlist::broadcast) or
/// [`update_meta`](crate::Memberlist::update_meta).
///
/// # Errors
/// Fails if the value is too long, or its type cannot be encoded.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, EncodeError> {
    let encoded = bincode::serde::encode_to_vec(value, FORMAT).map_err(|error| {
        EncodeError::Unsupported { type_name: type_name::<T>(), reason: error.to_string() }
    })?;
    within_limit(encoded)
}

/// Decodes a value.
///
/// # Errors
/// Fails if the bytes are not exactly one value of this type, or if it nests more than 256 levels
/// deep. Each field, element and option's content is one level below its container.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let error = |reason| DecodeError { type_name: type_name::<T>(), len: bytes.len(), reason };
    match bincode::serde::seed_decode_from_slice(Limited::new(PhantomData::<T>), bytes, FORMAT) {
        Ok((value, len)) if len == bytes.len() => Ok(value),
        Ok((_, len)) => Err(error(format!("only the first {len} bytes belong to the value"))),
        Err(cause) => Err(error(cause.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_another_type_are_a_clear_error() {
        let encoded = encode("abc").unwrap();
        assert_eq!(decode::<String>(&encoded).unwrap(), "abc");
        let longer = [&encoded[..], b"x"].concat();
        let error = decode::<String>(&longer).unwrap_err();
        assert_eq!(
            error.to_string(),
            "failed to decode 5 bytes as `alloc::string::String`: only the first 4 bytes belong to the value"
        );
        assert!(decode::<(u64, bool)>(&encoded).is_err());
        assert!(decode::<String>(b"").is_err());
    }

    #[test]
    fn nesting_beyond_the_limit_is_an_error() {
        #[derive(serde::Deserialize)]
        #[allow(dead_code, reason = "only its decoding matters")]
        enum Nested {
            Leaf,
            Newtype(Box<Nested>),
            Tuple(Box<Nested>, ()),
            Struct { inner: Box<Nested> },
            List(Vec<Nested>),
            Map(std::collections::BTreeMap<u8, Nested>),
        }
        #[derive(serde::Deserialize)]
        #[serde(transparent)]
        struct Chain(#[allow(dead_code, reason = "as above")] Option<Box<Chain>>);

        let nested = |level: &[u8], depth| [level.repeat(depth), vec![0]].concat();
        assert!(decode::<Chain>(&nested(&[1], 256)).is_ok());
        assert!(decode::<Chain>(&nested(&[1], 257)).is_err());
        for level in [&[1][..], &[2], &[3], &[4, 1], &[5, 1, 7]] {
            assert!(decode::<Nested>(&nested(level, 100)).is_ok(), "{level:?}");
            let error = decode::<Nested>(&nested(level, 1_000_000)).err().unwrap();
            assert!(error.reason.contains("more than 256 levels"), "{level:?}: {error}");
        }
    }

    /// The length at the front is checked before memory is allocated.
    #[test]
    fn an_announced_length_above_the_limit_is_an_error() {
        let huge = [&[0xfd][..], &u64::MAX.to_le_bytes()].concat();
        assert!(decode::<Vec<u8>>(&huge).is_err());
        assert!(decode::<String>(&huge).is_err());
        let long = vec![7; MAX_VALUE_BYTES];
        assert!(matches!(encode(&long), Err(EncodeError::TooLong { .. })));
    }
}
