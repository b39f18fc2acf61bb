//! The events that a pool reports to subscribers.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use crate::member::Member;

/// An event in the pool.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// A member has joined, or has returned.
    Joined(Member),
    /// A member has left, or was removed by an operator.
    Left(Member),
    /// A member has stopped responding.
    Failed(Member),
    /// A member's tags have changed.
    Updated(Member),
    /// A departed or failed member's record was removed.
    Reaped(Member),
    /// An application has sent an event.
    User(UserEvent),
    /// An application has sent a query. Answer it with [`Serf::respond`](crate::Serf::respond).
    Query(Query),
    /// This member lost a name conflict by majority vote, and has stopped.
    NameLost,
    /// The subscriber was too slow, and has missed this number of events. Their net effect on the
    /// members follows, so a list that you build from events stays correct.
    Missed(u64),
}

impl Event {
    /// Returns the member whose change this event reports.
    pub(crate) fn member(&self) -> Option<&Member> {
        match self {
            Self::Joined(member)
            | Self::Left(member)
            | Self::Failed(member)
            | Self::Updated(member)
            | Self::Reaped(member) => Some(member),
            Self::User(_) | Self::Query(_) | Self::NameLost | Self::Missed(_) => None,
        }
    }
}

/// An event that an application has sent to all members.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UserEvent {
    /// The Lamport time. Later events have higher ones.
    pub time: u64,
    /// The name.
    pub name: String,
    /// The payload.
    pub payload: Bytes,
    /// Whether only the latest of several events with this name matters.
    pub coalesce: bool,
}

/// A query that an application has sent.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Query {
    /// The Lamport time.
    pub time: u64,
    /// The name.
    pub name: String,
    /// The payload.
    pub payload: Bytes,
    /// The sender's name, or empty if it runs an old Serf version.
    pub source: String,
    /// The deadline for responding.
    pub deadline: Instant,
    pub(crate) id: u32,
    pub(crate) addr: SocketAddr,
    pub(crate) relay_factor: u8,
}
