//! The work of an application on an ordinary day. It calls members as soon as its node lists them.

use std::rc::Rc;
use std::time::Duration;

use memberlist::{Event, Member, Subscription};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::{application, broadcasts, calls};
use crate::check::World;
use crate::scenario::{CallKind, Handler};
use crate::world::{Node, Process};

/// The mean time between two rounds of work in the whole cluster.
const WORK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the applications keep working after the last step.
pub(super) const OVERTIME: Duration = Duration::from_secs(45);
const PAYLOAD_BYTES: usize = 16;
const REQUEST: CallKind =
    CallKind::Request { timeout: Duration::from_secs(20), handler: Handler::Works(Duration::ZERO) };

/// Starts the work. With `own_seeds`, the application joins them itself.
pub(super) fn start(world: &Rc<World>, process: &Rc<Process>, node: Node, own_seeds: Vec<String>) {
    process.spawn(call_joiners(Rc::clone(world), Rc::clone(process), node.subscribe()));
    process.spawn(join_and_call(Rc::clone(world), Rc::clone(process), node.clone(), own_seeds));
    process.spawn(work(Rc::clone(world), Rc::clone(process), node));
}

async fn call_joiners(world: Rc<World>, process: Rc<Process>, mut events: Subscription) {
    while let Some(event) = events.next().await {
        if let Event::Joined(member) = event {
            call(&world, &process, &member);
        }
    }
}

async fn join_and_call(world: Rc<World>, process: Rc<Process>, node: Node, own_seeds: Vec<String>) {
    if own_seeds.is_empty() {
        node.seed_results().await.expect("the task ends before its node");
    } else {
        if let Err(error) = node.join(own_seeds.clone()).await {
            crate::check::daily::note_failed_join(&world, &process, &error);
        }
        node.set_seeds(own_seeds).expect("the seeds are valid");
    }

    for member in node.members() {
        call(&world, &process, &member);
    }
    broadcasts::send(world, process, PAYLOAD_BYTES).await;
}

/// Calls a member, broadcasts and writes state, at random times.
async fn work(world: Rc<World>, process: Rc<Process>, node: Node) {
    let mut rng = StdRng::seed_from_u64(world.scenario.seed << 16 | process.id as u64);
    let mean_interval = WORK_INTERVAL * world.scenario.settings.members as u32;
    loop {
        sleep(mean_interval.mul_f64(rng.random_range(0.0..2.0))).await;
        if world.now() > world.scenario.end() + OVERTIME {
            return;
        }

        if let Some(member) = node.members().choose(&mut rng) {
            call(&world, &process, member);
        }
        broadcasts::send(Rc::clone(&world), Rc::clone(&process), PAYLOAD_BYTES).await;
        application::write(&world, &process, rng.random(), PAYLOAD_BYTES).await;
    }
}

/// Sends a message and a request to another member.
fn call(world: &Rc<World>, from: &Rc<Process>, member: &Member) {
    let Some(to) = world.process_of(member).filter(|to| to.id != from.id) else { return };
    for kind in [CallKind::Message, REQUEST] {
        let world = Rc::clone(world);
        let sender = Rc::clone(from);
        let to = Rc::clone(&to);
        from.spawn(async move { calls::call(&world, &sender, &to, kind, PAYLOAD_BYTES).await });
    }
}
