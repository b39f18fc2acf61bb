//! iroh-gossip's state machine: HyParView for the membership, and Plumtree for broadcasts.

use std::time::{Duration, Instant};

use bytes::Bytes;
use iroh_gossip::proto::topic::{InEvent, OutEvent, State};
use iroh_gossip::proto::{Command, Config, Event, Scope};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::{DELAY, Library, MEMBERS, World};

const JOIN_SPACING: Duration = Duration::from_millis(400);

/// The default timeouts are shorter than the round trip, so members keep repairing a working tree.
pub(crate) fn settings() -> [(&'static str, Config); 2] {
    let mut tuned = Config::default();
    tuned.broadcast.graft_timeout_1 = Duration::from_millis(1000);
    tuned.broadcast.graft_timeout_2 = Duration::from_millis(500);
    [("default", Config::default()), ("tuned", tuned)]
}

pub(crate) struct Cluster {
    began: Instant,
    members: Vec<State<usize, StdRng>>,
}

impl Cluster {
    pub(crate) fn start(config: &Config, world: &mut World<InEvent<usize>>) -> Self {
        for joiner in 1..MEMBERS {
            let join = InEvent::Command(Command::Join(vec![0]));
            world.schedule(JOIN_SPACING * joiner as u32, joiner, join);
        }
        let start =
            |id| State::with_rng(id, None, config.clone(), StdRng::seed_from_u64(id as u64));
        Self { began: Instant::now(), members: (0..MEMBERS).map(start).collect() }
    }
}

impl Library for Cluster {
    type Input = InEvent<usize>;

    fn broadcast(payload: Bytes) -> Self::Input {
        InEvent::Command(Command::Broadcast(payload, Scope::Swarm))
    }

    fn handle(&mut self, member: usize, input: Self::Input, world: &mut World<Self::Input>) {
        for output in self.members[member].handle(input, (self.began + world.now).into()) {
            match output {
                OutEvent::SendMessage(to, message) => {
                    let len = postcard::to_allocvec(&message).expect("a message encodes").len();
                    world.send(to, len, InEvent::RecvMessage(member, message));
                }
                OutEvent::ScheduleTimer(after, timer) => {
                    world.schedule(after, member, InEvent::TimerExpired(timer));
                }
                OutEvent::DisconnectPeer(peer) => {
                    world.schedule(DELAY, peer, InEvent::PeerDisconnected(member));
                }
                OutEvent::EmitEvent(Event::Received(message)) => world.deliver(&message.content),
                _ => {}
            }
        }
    }
}
