//! No member lists a running member as dead that it could reach, without loss and in both
//! directions, during the whole last suspicion timeout.
//!
//! While a handshake is held back on a clogged link, the member counts as unreachable.

use std::time::Duration;

use memberlist_protocol::membership::testing::suspicion_timeout;
use memberlist_protocol::{Event, NodeState};

use super::{Check, CheckContext, Verdict};
use crate::network::{Network, ProcessId};
use crate::process::Process;
use crate::time::Time;

/// For each link, since when it has been reliable. Links that were never observed count as
/// unreliable.
#[derive(Debug, Default)]
pub(crate) struct Reachability(Vec<Vec<Option<Time>>>);

impl Reachability {
    pub(super) fn observe(
        &mut self,
        network: &Network,
        processes: usize,
        max_delay: Duration,
        now: Time,
    ) {
        self.0.resize(processes, Vec::new());
        for (from, links) in (0..).zip(&mut self.0) {
            links.resize(processes, None);
            for (to, since) in (0..).zip(links) {
                let reliable_from = network.reliable_from(from, to, max_delay, now);
                if since.is_none() || reliable_from != Some(now) {
                    *since = reliable_from;
                }
            }
        }
    }

    fn since(&self, one: ProcessId, other: ProcessId) -> Option<Time> {
        let link = |from: ProcessId, to: ProcessId| *self.0.get(from as usize)?.get(to as usize)?;
        Some(link(one, other)?.max(link(other, one)?))
    }
}

pub(crate) struct WrongDeath;

impl Check for WrongDeath {
    fn name(&self) -> &'static str {
        "wrong death"
    }

    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        let Event::Gone(member) = event else { return Ok(()) };
        let Some(about) = context.actual.process_of(member.id()) else { return Ok(()) };
        let Some(linked) = context.reachability.since(process.id, about) else { return Ok(()) };
        let observer = context.actual.subject(process.id);
        let subject = context.actual.subject(about);
        let is_running = subject.is_member() && subject.addr == member.addr();
        if member.state != NodeState::Dead || !observer.is_member() || !is_running {
            return Ok(());
        }
        let config = process.config();
        let live = process.machine().map_or(0, |machine| machine.live_members());
        let reachable = context.at - linked.max(observer.since).max(subject.since);
        if reachable < suspicion_timeout(config.suspicion_mult, live, config.probe_interval) {
            return Ok(());
        }
        Err(format!(
            "n{} lists n{about} as dead, which it could reach for {reachable:.1?}",
            process.id
        ))
    }
}
