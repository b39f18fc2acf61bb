//! Delivers the pool's events to one subscriber, and keeps its member list right after a gap.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use memberlist::{NetChange, net_changes};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use crate::delegate::Shared;
use crate::event::Event;
use crate::member::{Member, Status};

/// The events of a pool, for one subscriber.
#[derive(Debug)]
pub struct Subscription {
    /// The events to deliver first: the initial joins, or those that follow a gap.
    first: VecDeque<Event>,
    events: Receiver<Event>,
    /// The members, as the subscriber knows them once it has read `first`.
    told: BTreeMap<String, Member>,
    /// Weak, because dropping the member ends its subscriptions.
    shared: Weak<Shared>,
}

impl Subscription {
    pub(crate) fn to(shared: &Arc<Shared>) -> Self {
        let (first, events) = shared.subscribe();
        let shared = Arc::downgrade(shared);
        let mut this = Self { first: VecDeque::new(), events, told: BTreeMap::new(), shared };
        for event in first {
            this.push(event);
        }
        this
    }

    /// Returns the next event, or `None` after the member has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Event> {
        if self.first.is_empty() {
            match self.events.recv().await {
                Ok(event) => self.push(event),
                Err(RecvError::Lagged(missed)) => self.close_gap(missed),
                Err(RecvError::Closed) => {}
            }
        }
        self.first.pop_front()
    }

    fn push(&mut self, event: Event) {
        match (&event, event.member()) {
            (Event::Reaped(member), _) => _ = self.told.remove(&member.name),
            (_, Some(member)) => _ = self.told.insert(member.name.clone(), member.clone()),
            (_, None) => {}
        }
        self.first.push_back(event);
    }

    /// Replaces the missed and the buffered member events with their net effect.
    fn close_gap(&mut self, mut missed: u64) {
        let Some(shared) = self.shared.upgrade() else { return self.push(Event::Missed(missed)) };
        let mut kept = Vec::new();
        // Events are published under the pool's lock, so the buffer ends exactly at the list.
        let members: BTreeMap<_, _> = shared.with(|pool| {
            loop {
                match self.events.try_recv() {
                    Ok(event) if event.member().is_some() => missed += 1,
                    Ok(event) => kept.push(event),
                    Err(TryRecvError::Lagged(more)) => missed += more,
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
            pool.members().map(|member| (member.name.clone(), member.clone())).collect()
        });

        let changes = net_changes(&self.told, &members, |member| member.status.is_live());
        let changes: Vec<_> = changes.into_iter().filter_map(event_for).collect();
        for event in [Event::Missed(missed)].into_iter().chain(changes).chain(kept) {
            self.push(event);
        }
    }
}

fn event_for(change: NetChange<'_, Member>) -> Option<Event> {
    Some(match change {
        NetChange::Joined(new) => Event::Joined(new.clone()),
        NetChange::Departed(new) if new.status == Status::Left => Event::Left(new.clone()),
        NetChange::Departed(member) | NetChange::Vanished(member) => {
            Event::Failed(Member { status: Status::Failed, ..member.clone() })
        }
        NetChange::Forgotten(old) => Event::Reaped(old.clone()),
        NetChange::Kept(old, new) => match (old.status, new.status) {
            (Status::Failed, Status::Left) => Event::Left(new.clone()),
            (_, status) if status.is_live() && *new != (Member { status, ..old.clone() }) => {
                Event::Updated(new.clone())
            }
            _ => return None,
        },
    })
}
