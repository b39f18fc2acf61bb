//! Connections between processes, for transports that need one for each peer.
//!
//! The first packet between two processes waits for a handshake, which takes two round trips. A
//! connection closes after 60 s without a packet, and when one of its processes ends or gets
//! another address.

use std::collections::HashMap;
use std::time::Duration;

use rand::rngs::StdRng;

use super::{Network, ProcessId};
use crate::time::Time;

/// The time without a packet after which a connection closes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of packets in a handshake, one after the other.
pub(crate) const HANDSHAKE_DELAYS: u32 = 4;

/// The connections of a network.
#[derive(Debug, Default)]
pub(super) struct Connections {
    /// The connection between two processes. The lower number comes first.
    open: HashMap<(ProcessId, ProcessId), Connection>,
    handshakes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    /// When the handshake ends.
    ready_at: Time,
    /// When the last packet was sent.
    used_at: Time,
}

impl Network {
    /// Returns the same network, but packets need a connection.
    #[must_use]
    pub fn with_connections(self) -> Self {
        Self { connections: Some(Connections::default()), ..self }
    }

    /// Returns whether packets need a connection.
    pub fn needs_connections(&self) -> bool {
        self.connections.is_some()
    }

    /// Returns the number of handshakes so far.
    pub fn handshakes(&self) -> u64 {
        self.connections.as_ref().map_or(0, |connections| connections.handshakes)
    }

    /// Returns when a packet can be sent: now, or after a handshake. Returns `None` if a handshake
    /// is not possible.
    pub(crate) fn connect(
        &mut self,
        from: ProcessId,
        to: ProcessId,
        now: Time,
        rng: &mut StdRng,
    ) -> Option<Time> {
        let is_blocked = self.is_blocked(from, to);
        let pair = (from.min(to), from.max(to));
        let Some(connections) = &mut self.connections else { return Some(now) };
        if let Some(connection) = connections.open.get_mut(&pair)
            && now < connection.used_at + IDLE_TIMEOUT
        {
            if !is_blocked {
                connection.used_at = now;
            }
            return Some(connection.ready_at.max(now));
        }
        if is_blocked || self.is_blocked(to, from) {
            return None;
        }
        let mut ready_at = now;
        let mut link = (from, to);
        for _ in 0..HANDSHAKE_DELAYS {
            let delay = self.model(link.0, link.1).packets.delay.draw(rng);
            ready_at = self.free_at(link.0, link.1, ready_at) + delay;
            link = (link.1, link.0);
        }
        let connections = self.connections.as_mut()?;
        connections.open.insert(pair, Connection { ready_at, used_at: now });
        connections.handshakes += 1;
        Some(ready_at)
    }

    /// Returns the end of a handshake that an earlier fault delays beyond its usual end.
    pub(super) fn held_handshake(
        &self,
        from: ProcessId,
        to: ProcessId,
        usual_end: Time,
    ) -> Option<Time> {
        let connection = self.connections.as_ref()?.open.get(&(from.min(to), from.max(to)))?;
        Some(connection.ready_at).filter(|ready_at| *ready_at > usual_end)
    }

    /// Closes all connections of a process.
    pub(crate) fn close_connections_of(&mut self, id: ProcessId) {
        if let Some(connections) = &mut self.connections {
            connections.open.retain(|(one, other), _| *one != id && *other != id);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::network::LinkModel;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_first_packet_waits_for_a_handshake() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut network = Network::new(LinkModel::perfect(MS));
        assert_eq!(network.connect(0, 1, Time::ZERO, &mut rng), Some(Time::ZERO));
        network = network.with_connections();
        let ready_at = Time::ZERO + 4 * MS;
        assert_eq!(network.connect(0, 1, Time::ZERO, &mut rng), Some(ready_at));
        // The other direction uses the same connection.
        assert_eq!(network.connect(1, 0, Time::ZERO + MS, &mut rng), Some(ready_at));
        assert_eq!(network.connect(0, 1, ready_at + MS, &mut rng), Some(ready_at + MS));
        assert_eq!(network.handshakes(), 1);
    }

    #[test]
    fn idle_connections_and_those_of_ended_processes_close() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut network = Network::new(LinkModel::perfect(MS)).with_connections();
        let mut now = Time::ZERO;
        for (idle, handshakes) in [(0, 1), (59, 1), (59, 1), (60, 2), (61, 3)] {
            now = now + Duration::from_secs(idle);
            network.connect(0, 1, now, &mut rng);
            assert_eq!(network.handshakes(), handshakes, "at {now}");
        }
        network.close_connections_of(1);
        network.connect(0, 1, now, &mut rng);
        assert_eq!(network.handshakes(), 4);
    }

    #[test]
    fn a_handshake_needs_both_directions() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut network = Network::new(LinkModel::perfect(MS)).with_connections();
        network.block(1, 0);
        assert_eq!(network.connect(0, 1, Time::ZERO, &mut rng), None);
        assert_eq!(network.handshakes(), 0);
        network.heal();
        assert!(network.connect(0, 1, Time::ZERO, &mut rng).is_some());
    }
}
