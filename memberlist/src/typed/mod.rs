//! Use any serde type in metadata, messages and requests.
//!
//! Prefer [`msgpack`], which stores field names so that types can evolve during a rolling upgrade.
//! [`bincode`] is shorter, but both sides need exactly the same type.
//!
//! ```
//! use memberlist::typed::msgpack;
//! use memberlist::{Config, Memberlist};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, PartialEq, Debug)]
//! struct Service { http_port: u16, zone: String }
//!
//! #[derive(Serialize, Deserialize, PartialEq, Debug)]
//! enum Message { Invalidate(String) }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let service = Service { http_port: 8080, zone: "east".into() };
//! let config = Config::lan("a").with_meta(msgpack::encode(&service)?);
//! let node = Memberlist::bind("127.0.0.1:0", config).await?;
//! for member in node.members() {
//!     assert_eq!(msgpack::decode::<Service>(member.meta())?, service);
//! }
//! node.broadcast(msgpack::encode(&Message::Invalidate("page-7".into()))?).await?;
//! // The receivers call `msgpack::decode::<Message>(&message.payload)`.
//! # node.shutdown().await;
//! # Ok(()) }
//! ```

pub mod bincode;
mod depth;
pub mod msgpack;

use bytes::Bytes;

/// The maximum size of an encoded value in bytes, which is also that of a reliable message: 20 MiB.
pub const MAX_VALUE_BYTES: usize = 20 << 20;

/// The reason why a value was not encoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The value is longer than [`MAX_VALUE_BYTES`].
    #[error("a value of {len} bytes is over the limit of {MAX_VALUE_BYTES}")]
    TooLong {
        /// The length of the encoded value in bytes.
        len: usize,
    },
    /// The type cannot be encoded, or its implementation of `Serialize` failed.
    #[error("`{type_name}` cannot be encoded: {reason}")]
    Unsupported {
        /// The type of the value.
        type_name: &'static str,
        /// The reason.
        reason: String,
    },
}

/// The bytes couldn't be decoded as the expected type, perhaps because another application or
/// version sent them.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("failed to decode {len} bytes as `{type_name}`: {reason}")]
#[non_exhaustive]
pub struct DecodeError {
    /// The expected type.
    pub type_name: &'static str,
    /// The number of received bytes.
    pub len: usize,
    /// The reason.
    pub reason: String,
}

fn within_limit(encoded: Vec<u8>) -> Result<Bytes, EncodeError> {
    match encoded.len() {
        len if len > MAX_VALUE_BYTES => Err(EncodeError::TooLong { len }),
        _ => Ok(encoded.into()),
    }
}
