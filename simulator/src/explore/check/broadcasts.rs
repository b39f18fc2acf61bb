//! An application receives each broadcast at most once for each start of its process. It receives
//! each broadcast that was sent in the calm.
//!
//! In Go's format, broadcasts have no identity, so members may receive them again. This check then
//! does nothing.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use memberlist_protocol::{Event, WireFormat};

use super::{Check, CheckContext, Verdict};
use crate::explore::bounds;
use crate::network::ProcessId;
use crate::process::Process;
use crate::time::Time;

/// The hash of the payload, which is different for each broadcast.
type Broadcast = u64;
/// A process and the number of its start.
type Life = (ProcessId, u32);

#[derive(Default)]
pub(crate) struct Broadcasts {
    received: BTreeSet<(Broadcast, Life)>,
    /// Broadcasts that must reach all members, oldest first.
    awaited: Vec<Awaited>,
}

/// A broadcast that was sent in the calm.
struct Awaited {
    broadcast: Broadcast,
    until: Time,
    /// The members at that time, without the sender.
    members: Vec<Life>,
}

fn identify(payload: &[u8]) -> Broadcast {
    let mut hasher = DefaultHasher::new();
    payload.hash(&mut hasher);
    hasher.finish()
}

impl Check for Broadcasts {
    fn name(&self) -> &'static str {
        "broadcasts"
    }

    fn broadcast(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        payload: &[u8],
    ) -> Verdict {
        let Some(calm) = context.calm.filter(|calm| context.at >= calm.settled) else {
            return Ok(());
        };
        if process.config().wire_format != WireFormat::Native {
            return Ok(());
        }
        let subjects = context.actual.subjects().filter(|(_, subject)| subject.is_member());
        let lives = subjects.map(|(id, subject)| (id, subject.life));
        self.awaited.push(Awaited {
            broadcast: identify(payload),
            until: context.at + bounds::broadcast(process.config(), calm.delay),
            members: lives.filter(|(id, _)| *id != process.id).collect(),
        });
        Ok(())
    }

    fn happened(&mut self, _: &CheckContext<'_>, process: &Process, event: &Event) -> Verdict {
        let Event::UserMessage { payload, .. } = event else { return Ok(()) };
        if process.config().wire_format != WireFormat::Native {
            return Ok(());
        }
        if self.received.insert((identify(payload), (process.id, process.life))) {
            Ok(())
        } else {
            Err(format!("n{} received a broadcast twice", process.id))
        }
    }

    fn stepped(&mut self, context: &CheckContext<'_>, _: &Process) -> Verdict {
        let due = self.awaited.first().is_some_and(|awaited| context.at > awaited.until);
        if !due {
            return Ok(());
        }
        let Awaited { broadcast, members, .. } = self.awaited.remove(0);
        let is_there = |(id, life): &&Life| {
            let subject = context.actual.subject(*id);
            subject.is_member() && subject.life == *life
        };
        let missed = |life: &&Life| !self.received.contains(&(broadcast, **life));
        match members.iter().filter(is_there).find(missed) {
            Some((id, _)) => Err(format!("n{id} did not receive a broadcast")),
            None => Ok(()),
        }
    }
}
