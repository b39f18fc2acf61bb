//! Encodes member names for the key history and side files.

use memberlist_protocol::NodeId;

/// Hex-encodes a name, because it may contain spaces and newlines.
pub(crate) fn name_to_hex(name: &NodeId) -> String {
    name.as_str().bytes().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn name_from_hex(hex: &str) -> Option<NodeId> {
    let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes = (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?;
    NodeId::new(String::from_utf8(bytes).ok()?.as_str()).ok()
}
