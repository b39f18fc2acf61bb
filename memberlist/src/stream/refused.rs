//! The error strings on which a peer acts. They are part of the wire format: see `docs/WIRE.md`.

use std::time::Duration;

use memberlist_protocol::ExchangeError;
use memberlist_protocol::membership::BUSY_TEXT;

/// The retry delay in busy answers to requests other than push/pulls.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The rejection of a stream that no key opens. The peer's users read it, so "the peer" means this
/// node.
pub(crate) const WRONG_KEY: &str =
    "no key of the peer opens the stream; compare the keyrings (`keys list`) and labels";
/// The rejection of a request, which the number of its topic follows.
pub(crate) const UNKNOWN_TOPIC: &str = "this node does not support requests with topic ";
/// The same in release 0.1.0.
pub(crate) const OLD_UNKNOWN_TOPIC: &str = "this node has no answers on topic ";

/// The reason why a peer has answered with an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refused {
    UnknownTopic(u16),
    WrongKey,
    Other,
}

impl Refused {
    /// Classifies an error string.
    ///
    /// On an encrypted stream, a plaintext error has a prefix, since any host may have sent it. A
    /// wrong key can only be reported that way. An unknown topic must be authentic.
    pub(crate) fn parse(text: &str) -> Self {
        let topic = text.strip_prefix(UNKNOWN_TOPIC).or(text.strip_prefix(OLD_UNKNOWN_TOPIC));
        match topic.and_then(|topic| topic.parse().ok()) {
            Some(topic) => Self::UnknownTopic(topic),
            None if text.ends_with(WRONG_KEY) => Self::WrongKey,
            None => Self::Other,
        }
    }
}

/// Returns whether a peer has rejected a stream because it lacks the key.
#[cfg(feature = "encryption")]
pub(crate) fn is_wrong_key(error: &ExchangeError) -> bool {
    let ExchangeError::Refused { message, .. } = error else { return false };
    Refused::parse(message) == Refused::WrongKey
}

/// Returns the retry delay if the peer is at a limit. It has then not acted on the request.
pub(crate) fn busy_delay(error: &ExchangeError) -> Option<Duration> {
    match error {
        ExchangeError::Busy { retry_after, .. } => Some(*retry_after),
        // Go's format has no busy message.
        ExchangeError::Refused { message, .. } if message.ends_with(BUSY_TEXT) => Some(RETRY_AFTER),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_strings_are_classified() {
        let page = include_str!("../../../docs/WIRE.md");
        assert!(
            [WRONG_KEY, UNKNOWN_TOPIC, OLD_UNKNOWN_TOPIC, BUSY_TEXT]
                .iter()
                .all(|text| page.contains(text))
        );
        for (text, expected) in [
            (format!("{UNKNOWN_TOPIC}8"), Refused::UnknownTopic(8)),
            (format!("{OLD_UNKNOWN_TOPIC}4"), Refused::UnknownTopic(4)),
            (format!("unauthenticated answer: {WRONG_KEY}"), Refused::WrongKey),
            (format!("unauthenticated answer: {UNKNOWN_TOPIC}4"), Refused::Other),
            (format!("{UNKNOWN_TOPIC}65536"), Refused::Other),
            (String::new(), Refused::Other),
        ] {
            assert_eq!(Refused::parse(&text), expected, "{text}");
        }
    }
}
