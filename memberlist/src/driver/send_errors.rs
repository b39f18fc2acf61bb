//! Decides which packet send errors deserve a warning.
//!
//! Dials fail briefly whenever a peer restarts: its leave message may still be in flight, and the
//! transport repeats the error until its backoff expires. We only log a failed dial if the member
//! keeps failing and hasn't left.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Instant;

use memberlist_protocol::{Membership, NodeState, Peer};
use memberlist_transport::pool::MAX_DIAL_BACKOFF;
use memberlist_transport::{HandshakeRejection, SendError};

/// The number of stored failures. One lasting failure is enough for a warning.
const MAX_FAILURES: usize = 16;
/// How long a failure is stored, as a number of the longest backoffs.
const KEPT_BACKOFFS: u32 = 4;

struct Failure {
    addr: SocketAddr,
    /// When the member at this address has got its state. It differs after a restart.
    member_since: Option<Instant>,
    first_at: Instant,
}

/// The recent failures of dials, the oldest first.
#[derive(Default)]
pub(super) struct SendErrors(VecDeque<Failure>);

impl SendErrors {
    /// Records an error, and returns whether it needs a warning.
    pub(super) fn note(
        &mut self,
        error: &SendError,
        to: &Peer,
        machine: &Membership,
        now: Instant,
    ) -> bool {
        if !is_failed_dial(error) {
            return true;
        }
        let member_since = match state_of(to, machine) {
            Some((NodeState::Left, _)) => return false,
            state => state.map(|(_, since)| since),
        };

        self.0.retain(|failure| now < failure.first_at + MAX_DIAL_BACKOFF * KEPT_BACKOFFS);
        let is_same = |it: &&Failure| it.addr == to.addr && it.member_since == member_since;
        if let Some(failure) = self.0.iter().find(is_same) {
            return now > failure.first_at + MAX_DIAL_BACKOFF;
        }

        if self.0.len() < MAX_FAILURES {
            self.0.push_back(Failure { addr: to.addr, member_since, first_at: now });
        }
        false
    }
}

/// Returns whether no process has accepted a connection at the address.
fn is_failed_dial(error: &SendError) -> bool {
    use ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, TimedOut};
    let SendError::Io { source, .. } = error else { return false };
    matches!(source.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | TimedOut)
        && !HandshakeRejection::is_cause_of(source)
}

/// Returns the state of a packet's receiver, and since when it has that state.
fn state_of(to: &Peer, machine: &Membership) -> Option<(NodeState, Instant)> {
    if let Some(member) = to.name.as_ref().and_then(|name| machine.member(name)) {
        return Some((member.state, member.since));
    }

    // Answers and the checks of seeds name no member.
    let members = machine.members().filter(|member| member.addr() == to.addr);
    let reaped = machine.tombstones().filter(|tombstone| tombstone.node.addr == to.addr);
    let states =
        members.map(|it| (it.state, it.since)).chain(reaped.map(|it| (it.state, it.since)));
    states.max_by_key(|(_, since)| *since)
}
