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
const LARGE_PAYLOAD_BYTES: usize = 100_000;
/// The share of calls with a large payload.
const LARGE_SHARE: f64 = 0.02;
/// The share of the rounds of work in which a process updates its meta.
const META_SHARE: f64 = 0.3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The times that handlers need. A shutdown does not wait as long as the last one.
const HANDLER_MILLIS: [u64; 8] = [0, 0, 50, 200, 500, 1_000, 2_000, 6_000];
/// The time before a leave from which the members keep calling the process.
const LAST_CALLS_TIME: Duration = Duration::from_secs(5);
const LAST_CALLS_INTERVAL: Duration = Duration::from_millis(400);

/// Starts the work. With `calls_join`, the application joins the seeds itself.
pub(super) fn start(world: &Rc<World>, process: &Rc<Process>, node: Node, calls_join: bool) {
    process.spawn(call_joiners(Rc::clone(world), Rc::clone(process), node.subscribe()));
    process.spawn(join_and_call(Rc::clone(world), Rc::clone(process), node.clone(), calls_join));
    process.spawn(attract_last_calls(Rc::clone(world), Rc::clone(process)));
    process.spawn(work(Rc::clone(world), Rc::clone(process), node));
}

fn last_calls_begin(world: &World, process: &Process) -> Option<Duration> {
    let stops_at = world.scenario.next_stop(process.slot, process.started)?;
    Some(stops_at.saturating_sub(LAST_CALLS_TIME))
}

/// Returns whether the application reads no further requests. Each fourth one leaves its last
/// requests in the queue.
pub(super) fn has_stopped_reading(world: &World, process: &Process) -> bool {
    let is_chosen = world.scenario.settings.is_daily && process.id % 4 == 3;
    is_chosen && last_calls_begin(world, process).is_some_and(|begin| begin <= world.now())
}

/// Lets members call a process around its leave, for as long as they list it.
async fn attract_last_calls(world: Rc<World>, process: Rc<Process>) {
    let Some(begin) = last_calls_begin(&world, &process) else { return };
    world.sleep_until(begin).await;

    let mut rng = StdRng::seed_from_u64(!(world.scenario.seed << 16 | process.id as u64));
    while let Some(caller) = world.running().choose(&mut rng) {
        let listed = caller.node().and_then(|node| node.member(&process.name));
        if let Some(member) = listed.filter(|member| member.state.is_live()) {
            call(&world, caller, &member, Load::draw(&mut rng));
        }
        sleep(LAST_CALLS_INTERVAL).await;
    }
}

async fn call_joiners(world: Rc<World>, process: Rc<Process>, mut events: Subscription) {
    while let Some(event) = events.next().await {
        if let Event::Joined(member) = event {
            call(&world, &process, &member, Load::LIGHT);
        }
    }
}

async fn join_and_call(world: Rc<World>, process: Rc<Process>, node: Node, calls_join: bool) {
    if calls_join {
        if let Err(error) = node.join(world.seed_list()).await {
            crate::check::daily::note_failed_join(&world, &process, &error);
        }
        node.set_seeds(world.seed_list()).expect("the seeds are valid");
    } else if node.seed_results().await.is_err() {
        // The process has shut down during its join.
        return;
    }

    for member in node.members() {
        call(&world, &process, &member, Load::LIGHT);
    }
    broadcasts::send(world, process, PAYLOAD_BYTES).await;
}

/// Calls a member, broadcasts, and changes its state and meta, at random times.
async fn work(world: Rc<World>, process: Rc<Process>, node: Node) {
    let mut rng = StdRng::seed_from_u64(world.scenario.seed << 16 | process.id as u64);
    let mean_interval = WORK_INTERVAL * world.scenario.settings.members as u32;
    loop {
        sleep(mean_interval.mul_f64(rng.random_range(0.0..2.0))).await;
        if world.now() > world.scenario.end() + OVERTIME {
            return;
        }

        if let Some(member) = node.members().choose(&mut rng) {
            call(&world, &process, member, Load::draw(&mut rng));
        }
        if rng.random_bool(META_SHARE) {
            process.spawn(update_meta(Rc::clone(&world), Rc::clone(&process)));
        }
        broadcasts::send(Rc::clone(&world), Rc::clone(&process), PAYLOAD_BYTES).await;
        application::write(&world, &process, rng.random(), PAYLOAD_BYTES).await;
    }
}

pub(super) async fn update_meta(world: Rc<World>, process: Rc<Process>) {
    let Some(node) = process.node() else { return };
    let result = node.update_meta(world.now().as_millis().to_string()).await;
    world.log_call(format_args!("{process} has updated its meta: {result:?}"));
}

/// The size of a call, and the time that its handler needs.
#[derive(Clone, Copy)]
struct Load {
    bytes: usize,
    work: Duration,
}

impl Load {
    const LIGHT: Self = Self { bytes: PAYLOAD_BYTES, work: Duration::ZERO };

    fn draw(rng: &mut StdRng) -> Self {
        let bytes = if rng.random_bool(LARGE_SHARE) { LARGE_PAYLOAD_BYTES } else { PAYLOAD_BYTES };
        let millis = HANDLER_MILLIS.choose(rng).expect("the list is not empty");
        Self { bytes, work: Duration::from_millis(*millis) }
    }
}

/// Sends a message and a request to another member.
fn call(world: &Rc<World>, from: &Rc<Process>, member: &Member, load: Load) {
    let Some(to) = world.process_of(member).filter(|to| to.id != from.id) else { return };
    let request =
        CallKind::Request { timeout: REQUEST_TIMEOUT, handler: Handler::Works(load.work) };
    for kind in [CallKind::Message, request] {
        let world = Rc::clone(world);
        let sender = Rc::clone(from);
        let to = Rc::clone(&to);
        from.spawn(async move { calls::call(&world, &sender, &to, kind, load.bytes).await });
    }
}
