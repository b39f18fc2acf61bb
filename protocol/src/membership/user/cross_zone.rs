//! Sends application-supplied broadcasts to other zones.
//!
//! As in Go, the application decides how often to supply a broadcast, and whether to forward those
//! from other nodes. We count as the author of any payload that we haven't received before.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::membership::io::outgoing::Outgoing;
use crate::membership::{Membership, scale};

const MAX_RECEIVED: usize = 1024;

/// Hashes of recently received user messages, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReceivedMessages(VecDeque<u64>);

impl Membership {
    /// Remembers a user message, so that we recognise it if the application supplies it for
    /// forwarding.
    pub(crate) fn note_user_message(&mut self, payload: &[u8]) {
        if self.config.zone.is_empty() {
            return;
        }
        let received = &mut self.user.received.0;
        if received.len() == MAX_RECEIVED {
            received.pop_front();
        }
        received.push_back(self.members.hash(payload));
    }

    /// Copies a broadcast that the application supplied for our own zone to other zones.
    pub(super) fn send_supplied_across_zones(&mut self, payload: &Bytes) {
        if self.config.zone.is_empty() {
            return;
        }
        let is_author = !self.user.received.0.contains(&self.members.hash(payload));
        let limit = scale::update_limit(self.config.retransmit_mult, self.members.len());
        for position in self.select(self.clock).broadcast_across_zones(is_author, limit) {
            let to = self.peer_at(position);
            self.send_later(to, Outgoing::User { payload: payload.clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::Config;

    #[test]
    fn only_the_latest_received_messages_are_stored() {
        let config = Config { zone: "z0".to_owned(), ..Config::lan() };
        let name = "n0".parse().unwrap();
        let addr = ([10, 0, 0, 1], 7946).into();
        let mut machine =
            Membership::new(config, name, addr, Bytes::new(), 1, Instant::now(), Box::new(()))
                .unwrap();
        for number in 0..MAX_RECEIVED + 2 {
            machine.note_user_message(&number.to_be_bytes());
        }

        let received = &machine.user.received.0;
        assert_eq!(received.len(), MAX_RECEIVED);
        assert_eq!(received[0], machine.members.hash(&2_usize.to_be_bytes()[..]));
    }
}
