//! The messages that contain names of events, with the names as bytes.
//!
//! Serf accepts any bytes as a name. Members recognise an event by its time, name and payload. So a
//! name must be passed on unchanged, even if it is not UTF-8.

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
