//! Carries out the steps of a scenario. A step for a slot without a running process has no effect.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;

use super::{application, broadcasts, calls, daily, join_keys, keys};
use crate::check::World;
use crate::scenario::{Action, Effect, Ending, LinkFault, Restart, Settings, Step};
use crate::world::Plant;

pub(super) async fn perform(world: Rc<World>, step: Step) {
    world.sleep_until(step.at).await;
    world.log(&step);
    match step.action {
        Action::Link(_) | Action::Throttle { .. } | Action::Pause { .. } => {
            for change in changes_of(&step) {
                world.sleep_until(change).await;
                if world.plant != Some(Plant::IgnoredCut) {
                    world.apply_faults();
                }
            }
        }
        // The application checks the scenario for its stalls.
        Action::Stall { .. } | Action::SlowRead { .. } => world.sleep_until(step.end()).await,
        Action::Stop { slots, how, restart } => {
            join_all(slots.iter().map(|slot| stop(&world, slot, how, restart, step.end()))).await;
        }
        Action::Join { slots } => {
            for slot in slots.iter() {
                world.start(slot, format!("n{slot}"), Settings::address(slot), None).await;
            }
        }
        Action::Twin { slot, of } => twin(&world, slot, of, step.end()).await,
        Action::Write { slots, bytes, times } => {
            join_all(slots.iter().map(|slot| write(&world, &step, slot, bytes, times))).await;
        }
        Action::UpdateMeta { slots, times } => {
            for time in evenly(&step, times) {
                world.sleep_until(time).await;
                for process in slots.iter().filter_map(|slot| world.in_slot(slot)) {
                    process.spawn(daily::update_meta(Rc::clone(&world), Rc::clone(&process)));
                }
            }
        }
        Action::Calls(calls) => {
            for time in evenly(&step, calls.times) {
                if time > world.now() {
                    world.sleep_until(time).await;
                }
                calls::start_round(&world, calls);
            }
        }
        Action::Broadcast { slots, bytes, times } => {
            for time in evenly(&step, times) {
                world.sleep_until(time).await;
                for process in slots.iter().filter_map(|slot| world.in_slot(slot)) {
                    process.spawn(broadcasts::send(Rc::clone(&world), Rc::clone(&process), bytes));
                }
            }
        }
        Action::Flood { slots, bytes, most } => {
            // A lone node would keep its whole flood for a member that may never come.
            let is_whole = world.checks.is_whole() && world.running().len() > 1;
            for process in slots.iter().filter_map(|slot| world.in_slot(slot)).filter(|_| is_whole)
            {
                let (world, from) = (Rc::clone(&world), Rc::clone(&process));
                process.spawn(broadcasts::flood(world, from, bytes, most, step.end()));
            }
            world.sleep_until(step.end()).await;
        }
        Action::ReplaceJoinKey { excluded } => join_keys::replace(&world, &step, excluded).await,
        Action::Keys { slot, command, key, is_forced } => {
            if let Some(process) = world.in_slot(slot) {
                process.spawn(keys::command(
                    Rc::clone(&world),
                    Rc::clone(&process),
                    command,
                    key,
                    is_forced,
                ));
            }
        }
    }
    if !step.lasts.is_zero() {
        world.log(format_args!("step {} ends", step.number));
    }
}

/// Returns the times at which a fault changes the network.
fn changes_of(step: &Step) -> Vec<Duration> {
    let mut changes = vec![step.at];
    if let Action::Link(LinkFault { effect: Effect::Flap { down, up }, .. }) = step.action {
        let times = [down, up].into_iter().cycle().scan(step.at, |time, phase| {
            *time += phase;
            Some(*time)
        });
        changes.extend(times.take_while(|time| *time < step.end()));
    }
    changes.push(step.end());
    changes
}

/// Returns this number of times from the start of the step to its end.
fn evenly(step: &Step, times: u32) -> impl Iterator<Item = Duration> {
    (0..times).map(move |round| step.at + step.lasts * round / (times - 1).max(1))
}

async fn stop(
    world: &Rc<World>,
    slot: usize,
    how: Ending,
    restart: Option<Restart>,
    until: Duration,
) {
    let Some(old) = world.in_slot(slot).filter(|process| process.is_running()) else { return };
    world.stop(&old, how).await;
    let Some(Restart { keeps_name, address }) = restart else { return };
    world.sleep_until(until).await;
    let name =
        if keeps_name { old.name.clone() } else { format!("n{slot}.{}", world.processes().len()) };
    let addr = world.address_after(&old, address);
    world.start(slot, name, addr, keeps_name.then_some(&*old)).await;
}

async fn twin(world: &Rc<World>, slot: usize, of: usize, until: Duration) {
    let Some(original) = world.in_slot(of) else { return };
    world.start(slot, original.name.clone(), Settings::address(slot), None).await;
    world.sleep_until(until).await;
    stop(world, slot, Ending::Crash, None, until).await;
}

async fn write(world: &Rc<World>, step: &Step, slot: usize, bytes: usize, times: u32) {
    for (round, time) in evenly(step, times).enumerate() {
        world.sleep_until(time).await;
        let is_paused = world.scenario.is_paused(slot, &(time..=time));
        let Some(process) = world.in_slot(slot).filter(|_| !is_paused) else { continue };
        if step.is_heavy_write() {
            process.last_heavy_write.set(Some(world.now()));
        }
        let (world, writer) = (Rc::clone(world), Rc::clone(&process));
        let round = ((step.number as u64) << 32) + round as u64;
        process.spawn(async move { application::write(&world, &writer, round, bytes).await });
    }
}
