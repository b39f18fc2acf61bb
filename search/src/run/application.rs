//! The application of each process: it logs events, reads messages, answers requests and reports
//! its health.

use std::rc::Rc;
use std::time::Duration;

use memberlist::{Event, IncomingRequests, Messages, NodeState, Subscription};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::{broadcasts, calls};
use crate::check::{World, daily, state};
use crate::scenario::{Action, SLOW_READ_TIME};
use crate::world::{Node, Plant, Process};

const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a stalled application checks whether it may continue.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The size of each value of a large write. One value may have at most 64 KiB.
const VALUE_BYTES: usize = 60_000;
/// The largest cluster in which each member's write to the application state stays its own.
const MAX_LONE_WRITERS: usize = 8;

pub(super) fn start(
    world: &Rc<World>,
    process: &Rc<Process>,
    node: Node,
    messages: Messages,
    requests: IncomingRequests,
) {
    process.spawn(log_events(Rc::clone(world), Rc::clone(process), node.subscribe()));
    process.spawn(report_health(Rc::clone(world), Rc::clone(process), node.clone()));
    process.spawn(read_requests(Rc::clone(world), Rc::clone(process), requests));
    process.spawn(settle(Rc::clone(world), Rc::clone(process), node));
    process.spawn(write_app_state(Rc::clone(world), Rc::clone(process)));
    // This task outlives the process, because a message in the queue counts as delivered.
    spawn_local(read_messages(Rc::clone(world), Rc::clone(process), messages));
}

async fn log_events(world: Rc<World>, process: Rc<Process>, mut events: Subscription) {
    while let Some(event) = events.next().await {
        daily::note_event(&world, &process, &event);
        let (verb, member) = match &event {
            Event::Joined(member) => ("has joined", member),
            Event::Left(member) if member.state == NodeState::Left => ("has left", member),
            Event::Left(member) => ("is dead", member),
            Event::Suspected(member) => ("is suspect", member),
            Event::Cleared(member) => ("is cleared", member),
            Event::Updated(member) => ("is updated", member),
            Event::Conflict { existing, .. } => {
                world.log(format_args!("{process}: conflict about {}", existing.id));
                continue;
            }
            Event::NameLost { owner } => {
                world.log(format_args!("{process}: loses its name to {}", owner.addr));
                continue;
            }
            Event::BroadcastsMissed => {
                world.log(format_args!("{process}: has missed broadcasts"));
                world.checks.broadcasts.note_missed(&process, world.now());
                continue;
            }
            Event::PrimaryKeyChanged(key) => {
                world.log(format_args!("{process}: encrypts with key {key}"));
                continue;
            }
            Event::HealthChanged(_) | Event::Refuted { .. } | Event::Forgotten(_) => {
                world.log(format_args!("{process}: {event:?}"));
                continue;
            }
            _ => continue,
        };
        let (name, ip) = (member.id(), member.addr().ip());
        let by = member.death.as_ref().map(|death| format!(", declared by {}", death.declared_by));
        let by = by.unwrap_or_default();
        world.log(format_args!(
            "{process}: {name}@{ip} {verb}, incarnation {}{by}",
            member.incarnation
        ));
        match event {
            Event::Left(_) => world.checks.members.note_removal(&process, member, world.now()),
            Event::Suspected(_) => {
                world.checks.reunion.note_suspicion(&process, member, world.now())
            }
            _ => {}
        }
    }
}

async fn report_health(world: Rc<World>, process: Rc<Process>, node: Node) {
    while let Ok(health) = node.health().await {
        daily::note_findings(&world, &process, &health.findings);
        let findings = || health.findings.iter().map(|it| format!(" {it}")).collect::<String>();
        let trouble =
            (!health.is_healthy()).then(|| format!("score {}.{}", health.score, findings()));
        process.trouble.replace(trouble);
        sleep(HEALTH_INTERVAL).await;
    }
}

async fn wait_while_stalled(world: &World, process: &Process) {
    while world.scenario.is_stalled(process.slot, &world.last(Duration::ZERO)) {
        sleep(STALL_CHECK_INTERVAL).await;
    }
}

async fn read_messages(world: Rc<World>, process: Rc<Process>, mut messages: Messages) {
    while let Some(message) = messages.next().await {
        if !broadcasts::receive(&world, &process, &message.payload) {
            calls::receive(&world, &process, &message.payload);
        }
        // A slow reader at each leave gives `shutdown` a backlog to wait for.
        let is_leaving = process.has_left() && process.exited_at.get().is_none();
        if is_leaving || world.scenario.reads_slowly(process.slot, &world.last(Duration::ZERO)) {
            sleep(SLOW_READ_TIME).await;
        }
        wait_while_stalled(&world, &process).await;
    }
}

/// Answers each request in a task of its own, as the manual recommends.
async fn read_requests(world: Rc<World>, process: Rc<Process>, mut requests: IncomingRequests) {
    while let Some(request) = requests.next().await {
        let call = calls::receive(&world, &process, &request.payload);
        process.spawn(calls::answer(Rc::clone(&world), Rc::clone(&process), call, request));
        wait_while_stalled(&world, &process).await;
        if super::daily::has_stopped_reading(&world, &process) {
            // The queue stays open until the process exits.
            std::future::pending::<()>().await;
        }
    }
}

/// Starts as the manual's sharded service does: publishes a key, and waits for the members and
/// their maps.
async fn settle(world: Rc<World>, process: Rc<Process>, node: Node) {
    let common_member_states = state::common_member_states(&world, &process);
    if world.scenario.settings.reads_native() {
        let published = node.set_state(state::PROCESS_KEY, process.id.to_string()).await;
        world.log(format_args!("{process} has published its key: {published:?}"));
    }
    let settled = match world.plant {
        Some(Plant::PrematureSettling) => node.wait_for_members(2, SETTLE_TIMEOUT).await.map(drop),
        _ => node.wait_until_settled(SETTLE_TIMEOUT).await,
    };
    world.log(format_args!("{process} has settled: {settled:?}"));
    if settled.is_ok() {
        state::check_settled(&world, &process, &common_member_states);
    }
}

/// Writes without a broadcast in the middle of the partition, so that only a repair is fast enough.
async fn write_app_state(world: Rc<World>, process: Rc<Process>) {
    let Some(partition) = world.scenario.first_partition() else { return };
    if world.now() < partition.at {
        world.sleep_until(partition.at + partition.lasts / 2).await;
        process.app_state.insert(process.id);

        // A wave can't carry that many different states, so act as if each side had broadcast.
        let running = world.running();
        if let Action::Link(cut) = partition.action
            && running.len() > MAX_LONE_WRITERS
        {
            for other in running.iter().filter(|other| !cut.affects(process.slot, other.slot)) {
                other.app_state.insert(process.id);
            }
        }
    }
}

/// Returns bytes that cannot be compressed.
pub(super) fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    StdRng::seed_from_u64(seed).fill_bytes(&mut noise);
    noise
}

/// Replaces the application's data in the member state by this number of bytes.
pub(super) async fn write(world: &World, process: &Process, round: u64, bytes: usize) {
    let Some(node) = process.node() else { return };
    let own = node.member_state(node.name());
    let old_keys = own.with_prefix("data/").map(|(key, _)| key);
    let mut batch = old_keys.fold(memberlist::StateBatch::new(), memberlist::StateBatch::delete);
    for (index, value) in noise(round, bytes).chunks(VALUE_BYTES).enumerate() {
        batch = batch.set(format!("data/{index}"), value);
    }
    if let Err(error) = node.update_state(batch).await {
        world.log(format_args!("{process} could not write: {error}"));
    }
}
