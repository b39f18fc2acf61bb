//! Serf pools: the agent as a member, and the detection of Serf's messages by an agent that is
//! none.
//!
//! [`pool`] starts the member, and [`handlers`] runs its scripts. The flags are in `cli::serf`, the
//! commands in `commands::serf`.
//!
//! A message is a byte for its kind, then a MessagePack map (Serf `encodeMessage`).

mod call;
mod coalesce;
pub(crate) mod handlers;
pub(crate) mod pool;
pub(crate) mod tags;

use tracing::debug;

/// The first byte of a map with fewer than 16 entries, without their number.
const FIX_MAP: u8 = 0x80;
const MAP_16: u8 = 0xDE;

/// The names of the message kinds. The index is the number of the kind (Serf `messageType`).
const MESSAGES: [&str; 10] = [
    "leave",
    "join",
    "push/pull",
    "user event",
    "query",
    "query response",
    "conflict response",
    "key request",
    "key response",
    "relay",
];
/// The start of the names of Serf's internal queries, such as `_serf_install-key`.
const INTERNAL_QUERY: &[u8] = b"_serf_";

/// Logs a message of Serf's protocol. Returns whether the bytes are such a message. The log does
/// not repeat the content, because it can be a key.
pub(crate) fn log_message(message: &[u8], sender: Option<&str>) -> bool {
    let Some(kind) = message_kind(message) else { return false };
    let query = internal_query(message);
    debug!(sender, kind, query, bytes = message.len(), "a message of Serf's protocol arrived");
    true
}

/// Returns the kind of a message of Serf's protocol. A string is never mistaken for such a message,
/// because the first two bytes of the message are not valid UTF-8.
fn message_kind(message: &[u8]) -> Option<&'static str> {
    let [kind, FIX_MAP..0x90 | MAP_16, ..] = message else { return None };
    MESSAGES.get(usize::from(*kind)).copied()
}

/// Returns the name of the internal query in a message.
fn internal_query(message: &[u8]) -> Option<String> {
    let start = message.windows(INTERNAL_QUERY.len()).position(|bytes| bytes == INTERNAL_QUERY)?;
    let is_name = |byte: &&u8| byte.is_ascii_lowercase() || matches!(byte, b'_' | b'-');
    Some(message[start..].iter().take_while(is_name).map(|byte| char::from(*byte)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_serf_are_recognised_and_texts_are_not() {
        let install = b"\x04\x8b\xa4Name\xb1_serf_install-key\xa7Payload\xc4\x04\x07\x81secret";
        assert_eq!(message_kind(install), Some("query"));
        assert_eq!(internal_query(install).as_deref(), Some("_serf_install-key"));
        assert_eq!(message_kind(b"\x03\x84\xa5LTime\x01"), Some("user event"));
        assert_eq!(internal_query(b"\x03\x84\xa5LTime\x01"), None);
        for text in ["", "\u{4}", "\u{4}text", "\u{4}\u{8b}", "hello", "käse"] {
            assert_eq!(message_kind(text.as_bytes()), None, "{text:?}");
        }
    }
}
