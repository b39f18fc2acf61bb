//! Validates names and addresses in both wire formats.

use std::net::{IpAddr, SocketAddr};

use crate::field_error::BodyError;
use crate::field_error::NameError;
use crate::node::MAX_NAME_BYTES;

#[inline]
pub(super) fn name(name: &str) -> Result<&str, BodyError> {
    if name.is_empty() { Err(NameError::Empty.into()) } else { name_or_empty(name) }
}

#[inline]
pub(super) fn name_or_empty(name: &str) -> Result<&str, BodyError> {
    let len = name.len();
    if len > MAX_NAME_BYTES { Err(NameError::TooLong { len }.into()) } else { Ok(name) }
}

/// Parses a 4-byte or 16-byte IP address without canonicalising it.
#[inline(always)]
pub(super) fn ip(bytes: &[u8]) -> Result<IpAddr, BodyError> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Ok(v4.into());
    }
    let v6 = <[u8; 16]>::try_from(bytes).map_err(|_| BodyError::AddressLength(bytes.len()))?;
    Ok(v6.into())
}

/// Canonicalises an address, rejecting any that a node can't have.
#[inline(always)]
pub(super) fn address(ip: IpAddr, port: u16) -> Result<SocketAddr, BodyError> {
    let ip = ip.to_canonical();
    let addr = SocketAddr::new(ip, port);
    let impossible = ip.is_unspecified() || ip.is_multicast();
    if port == 0 || impossible { Err(BodyError::Address(addr)) } else { Ok(addr) }
}
