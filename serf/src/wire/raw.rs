//! Preserves event names that aren't valid UTF-8.
//!
//! Serf accepts any bytes as a name, and identifies an event by its time, name and payload, so
//! names must be forwarded unchanged.

#![allow(unreachable_pub, reason = "the macro declares public types")]

use std::collections::BTreeMap;

use bytes::Bytes;
use memberlist::protocol::wire::hashicorp::msgpack::{
    Container, ReadError, Reader, write_map_len, write_raw,
};

use super::value::messages;

/// The kind of a [`PushPull`].
pub(crate) const PUSH_PULL: u8 = 2;
/// The kind of a [`UserEvent`].
pub(crate) const USER_EVENT: u8 = 3;

messages! {
    /// See [`super::PushPull`].
    PushPull {
        event_time: u64 = "EventLTime",
        events: Vec<EventsAt> = "Events",
        time: u64 = "LTime",
        left: Vec<String> = "LeftMembers",
        query_time: u64 = "QueryLTime",
        status_times: BTreeMap<String, u64> = "StatusLTimes",
    }

    /// See [`super::EventsAt`].
    EventsAt {
        events: Vec<PastEvent> = "Events",
        time: u64 = "LTime",
    }

    /// See [`super::PastEvent`].
    PastEvent {
        name: Bytes = "Name",
        payload: Bytes = "Payload",
    }

    /// See [`super::UserEvent`].
    UserEvent {
        coalesce: bool = "CC",
        time: u64 = "LTime",
        name: Bytes = "Name",
        payload: Bytes = "Payload",
    }
}
