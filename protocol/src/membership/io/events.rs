//! Queues events for the application.

use std::collections::VecDeque;

use super::Io;
use crate::membership::{Event, OperationId};

/// Limits the user messages waiting for `poll_event`, far above any normal burst. Excess messages
/// are dropped and counted.
const MAX_WAITING_MESSAGES: usize = 4096;

const KEPT_EVENTS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Events {
    queue: VecDeque<Event>,
    /// How many of the queued events are user messages.
    messages: usize,
}

impl Io {
    pub(crate) fn push_event(&mut self, event: Event) {
        self.events.messages += usize::from(matches!(event, Event::UserMessage { .. }));
        self.events.queue.push_back(event);
    }

    pub(crate) fn push_events(&mut self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            self.push_event(event);
        }
    }

    /// Completes the operation, if any, that was waiting for an update to be sent.
    pub(crate) fn report_sent(&mut self, operation: Option<OperationId>) {
        if let Some(operation) = operation {
            self.push_event(Event::BroadcastDone(operation));
        }
    }

    pub(crate) fn has_room_for_message(&self) -> bool {
        self.events.messages < MAX_WAITING_MESSAGES
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        let event = self.events.queue.pop_front()?;
        self.events.messages -= usize::from(matches!(event, Event::UserMessage { .. }));
        if self.events.queue.is_empty() {
            self.events.queue.shrink_to(KEPT_EVENTS);
        }
        Some(event)
    }

    pub(crate) fn check_invariants(&self) -> usize {
        let is_message = |event: &&Event| matches!(event, Event::UserMessage { .. });
        assert_eq!(self.events.messages, self.events.queue.iter().filter(is_message).count());
        self.events.queue.len()
    }

    pub(crate) fn peek_event(&self) -> Option<&Event> {
        self.events.queue.front()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::config::Config;

    #[test]
    fn only_user_messages_count_towards_the_limit() {
        let mut io = Io::new(&Config::lan(), None, false);
        let from = ([10, 0, 0, 1], 7946).into();
        io.push_event(Event::HealthChanged(1));
        for _ in 0..MAX_WAITING_MESSAGES {
            assert!(io.has_room_for_message());
            io.push_event(Event::UserMessage { from, origin: None, payload: Bytes::new() });
        }
        assert!(matches!(io.poll_event(), Some(Event::HealthChanged(1))));
        assert!(!io.has_room_for_message());
        io.poll_event();
        assert!(io.has_room_for_message());
    }
}
