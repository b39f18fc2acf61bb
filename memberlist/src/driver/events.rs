//! Handles the events of the state machine: they go to the application, to waiting callers and to the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use memberlist_protocol::{Event as MembershipEvent, Shown};
use memberlist_transport::Transport;

use super::Driver;
use super::now;
use crate::command::Answered;
use crate::delegate::UserMessage;
use crate::events::{Event, Notice, StateSource};
use crate::exchange::reliable::inbox::Delivery;
use crate::log::macros::{debug, error, warn};

impl<T: Transport> Driver<T> {
    /// Handles an event of the state machine.
    pub(super) fn handle_event(&mut self, event: MembershipEvent) {
        match event {
            MembershipEvent::UserMessage { from, origin, payload } => {
                let message = UserMessage { payload, from, origin, reliable: false };
                let delivery = Delivery { message, _share: Default::default() }.into();
                if self.inbox.try_send(delivery).is_err() {
                    self.shared.context.drops.messages.add_one();
                }
            }
            MembershipEvent::Converged { after } => self.shared.context.meter.converged(after),
            MembershipEvent::PingCompleted { node, rtt, payload } => {
                self.shared.context.meter.round_trip(rtt);
                self.shared.hub.publish(Notice::PingCompleted { node, rtt, payload });
            }
            MembershipEvent::UserState { from, state, join } => {
                let source = match self.machine.peek_event() {
                    _ if !join => StateSource::Member,
                    Some(MembershipEvent::JoinDone { peer, result: Ok(_), .. })
                        if peer.name == from =>
                    {
                        StateSource::Seed
                    }
                    _ => StateSource::Joiner,
                };
                let Some(merged) = self.shared.app_states.merge_pushed(from, state, source) else {
                    return;
                };
                // The digest is computed in another task, because a state of 20 MiB would block this task for too long.
                let shared = Arc::clone(&self.shared);
                self.streams.spawn(async move { shared.app_states.remember(merged) });
            }
            MembershipEvent::PingDone { id, rtt } => {
                self.waiting.pings.remove(&id).map(|reply| reply.send(rtt));
            }
            MembershipEvent::JoinDone { id, peer, result } => {
                debug!(peer = %Shown(&peer), ?result, "join ended");
                self.waiting.running_joins.remove(&id);
                let answered = result.map(|records| Answered { by: peer.name, records });
                self.waiting.joins.remove(&id).map(|reply| reply.send(answered));
            }
            MembershipEvent::BroadcastDone(id) => {
                for reply in self.waiting.broadcasts.remove(&id).unwrap_or_default() {
                    let _ = reply.send(());
                }
            }
            MembershipEvent::ExchangeFailed(error) => {
                debug!(error = %Shown(error), "state exchange failed");
            }
            MembershipEvent::Disagreement { member, since } => {
                self.log.disagreement(&self.shared.context.own, &member, since, now());
            }
            MembershipEvent::PacketsLost { node, stray_ack } => {
                self.log.packets_lost(&node, stray_ack);
            }
            MembershipEvent::MemberState { member, state } => match self.machine.peek_event() {
                Some(MembershipEvent::Gone(gone))
                    if *gone.id() == member && state.version() == 0 =>
                {
                    self.shared.hub.remove_state_with(member);
                }
                _ => self.shared.hub.set_member_state(&member, state),
            },
            MembershipEvent::MemberStateRejected(member) => self.log.state_rejected(&member),
            MembershipEvent::StopWatching(id) => drop(self.idle_streams.remove(&id)),
            MembershipEvent::AddressFault(error) => self.log.address_error(&error),
            MembershipEvent::Restored => {
                warn!(
                    "the memory of this process was restored from a snapshot; the node begins a new run"
                );
            }
            other => self.publish(other),
        }
    }

    /// Publishes an event that subscribers receive.
    fn publish(&mut self, happened: MembershipEvent) {
        let event = match happened {
            MembershipEvent::Joined(member) => {
                self.log.joined(&member);
                Event::Joined(member)
            }
            MembershipEvent::Gone(member) => {
                self.log.gone(&member);
                Event::Left(member)
            }
            MembershipEvent::Updated(member) => Event::Updated(member),
            MembershipEvent::Suspected(member) => {
                debug!(node = %Shown(member.id()), addr = %member.addr(), "suspected");
                Event::Suspected(member)
            }
            MembershipEvent::Cleared(member) => Event::Cleared(member),
            MembershipEvent::Reaped(id) => Event::Forgotten(id),
            MembershipEvent::Conflict { existing, other } => {
                self.log.conflict(&existing, &other);
                Event::Conflict { existing, other }
            }
            MembershipEvent::NameLost { owner } => {
                error!(owner = %owner.addr,
                    "another process keeps this node's name; this node is silent until that process is gone");
                self.shared.idle_streams.close();
                Event::NameLost { owner }
            }
            MembershipEvent::HealthChanged(score) => {
                self.shared.health.store(score, Ordering::Relaxed);
                Event::HealthChanged(score)
            }
            MembershipEvent::Renewed(member) => return self.shared.hub.replace(member),
            MembershipEvent::Refuted { accusation, by, incarnation } => {
                debug!(%accusation, ?by, incarnation, "refuted an update about this node");
                self.shared.hub.renew(self.shared.context.own.as_str(), incarnation);
                Event::Refuted { accusation, by, incarnation }
            }
            _ => return,
        };
        self.shared.hub.publish(Notice::Event(event));
    }
}
