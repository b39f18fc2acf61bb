//! This library's state machine, with the WAN preset. Without losses, it needs no streams.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use memberlist_protocol::{Config, Event, Membership, Priority, Relation, Room};

use crate::{Library, MEMBERS, World};

const ROOM: Room = Room { head: 0, tail: 0, max_packet_bytes: 1200 };

pub(crate) enum Input {
    Broadcast(Bytes),
    Packet(usize, Vec<u8>),
    Timeout,
}

pub(crate) struct Cluster {
    began: Instant,
    /// Each member, and the time of its latest scheduled wake-up.
    members: Vec<(Membership, Option<Instant>)>,
}

fn addr(member: usize) -> SocketAddr {
    ([10, 0, 0, 1], 1 + member as u16).into()
}

impl Cluster {
    pub(crate) fn start(world: &mut World<Input>) -> Self {
        let began = Instant::now();
        let mut config = Config::wan();
        config.compression = false;
        config.push_pull_interval = Duration::ZERO;
        let start = |member: usize| {
            let name = format!("n{member}").parse().expect("a valid name");
            let (config, meta, seed) = (config.clone(), Bytes::new(), member as u64);
            let machine =
                Membership::new(config, name, addr(member), meta, seed, began, Box::new(()));
            (machine.expect("a valid config"), None)
        };

        let mut members: Vec<_> = (0..MEMBERS).map(start).collect();
        let nodes: Vec<_> = members.iter().map(|(machine, _)| machine.own().node).collect();
        for (member, (machine, _)) in members.iter_mut().enumerate() {
            machine.testing_adopt(&nodes, |_| 1, began);
            world.schedule(Duration::ZERO, member, Input::Timeout);
        }
        Self { began, members }
    }
}

impl Library for Cluster {
    type Input = Input;

    fn broadcast(payload: Bytes) -> Input {
        Input::Broadcast(payload)
    }

    fn handle(&mut self, member: usize, input: Input, world: &mut World<Input>) {
        let now = self.began + world.now;
        let (machine, scheduled) = &mut self.members[member];
        match input {
            Input::Broadcast(payload) => {
                let queued = machine.broadcast(&payload, Relation::Unique, Priority::Normal, now);
                queued.expect("room in the queue");
            }
            Input::Packet(from, packet) => {
                machine.handle_packet(&addr(from).into(), &packet, now).expect("a valid packet");
            }
            Input::Timeout => {}
        }
        machine.handle_timeout(now);

        let mut packet = Vec::new();
        while let Some(transmit) = machine.poll_transmit(&mut packet, &mut |_| ROOM) {
            let to = usize::from(transmit.to.addr.port()) - 1;
            world.send(to, transmit.len, Input::Packet(member, packet.clone()));
        }
        while let Some(event) = machine.poll_event() {
            if let Event::UserMessage { payload, .. } = event {
                world.deliver(&payload);
            }
        }
        let due = machine.poll_timeout();
        if let Some(due) = due.filter(|_| due != *scheduled) {
            *scheduled = Some(due);
            world.schedule(due.saturating_duration_since(now), member, Input::Timeout);
        }
    }
}
