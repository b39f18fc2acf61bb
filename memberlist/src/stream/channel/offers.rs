//! The parts of a channel that an offer of keys needs.

use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{FrameNumber, StreamItem};

use super::Channel;
use crate::layers::KeyName;
use crate::stream::error::ChannelError;

impl Channel {
    /// Announces that this node takes an offer of keys. Call this before the first message.
    pub(crate) fn announce_taking_keys(&mut self) {
        self.number = FrameNumber::taking_keys();
    }

    /// Returns whether the opener takes an offer of keys, and its request is no recording.
    pub(crate) fn takes_keys(&self) -> bool {
        self.messages.takes_keys() && self.fresh_key().is_some()
    }

    /// Returns the key of the last message, unless that message could be a recording.
    ///
    /// The request of an accepted stream must come from [`receive_fresh`](Self::receive_fresh).
    pub(crate) fn fresh_key(&self) -> Option<KeyName> {
        let is_fresh = match self.dialled {
            // Only an encrypted request in the native format binds the answers to its stream.
            Some(dialect) => dialect == Dialect::Native && self.sealed_with().is_some(),
            None => self.messages.answers_challenge(),
        };
        if is_fresh { self.opened_with() } else { None }
    }

    /// Reads a short message while the request is unanswered, without reserving the request's
    /// memory again.
    pub(crate) async fn receive_aside(&mut self) -> Result<StreamItem, ChannelError> {
        let counted = std::mem::take(&mut self.received);
        // Reading overwrites `excess`, which must still refer to the request.
        let excess = self.excess.clone();
        let message = self.receive_any().await;

        self.received += counted;
        self.excess = excess;
        message
    }
}
