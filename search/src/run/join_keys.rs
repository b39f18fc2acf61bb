//! The operator replaces the join key, and may exclude a host, by the steps of the manual.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use super::keys::{self, key};
use crate::check::{World, exclusion};
use crate::scenario::{Ending, KeyCommand, REPLACEMENT_TIME, Step};
use crate::world::{Plant, Process};

/// No other kind of step uses this key, or one with a higher number.
const FIRST_NEW_KEY: u8 = 100;
/// The time from the last edit to the command, and from there to the first check.
const WAIT: Duration = Duration::from_secs(15);
/// The time in which a rotation lists the keys and installs its own, in delays of the network.
const ROTATION_DELAYS: u32 = 12;

pub(super) async fn replace(world: &Rc<World>, step: &Step, excluded: Option<usize>) {
    let excluded = excluded.and_then(|slot| world.in_slot(slot));
    let old = world.join_keys.borrow()[0];
    let new = FIRST_NEW_KEY.max(old + 1);
    for edit in [vec![old, new], vec![new, old], vec![new]] {
        world.log(format_args!("the join keys are now {edit:?}"));
        for process in world.running() {
            let is_excluded = excluded.as_ref().is_some_and(|it| it.id == process.id);
            if !is_excluded || world.plant == Some(Plant::LeakedJoinKey) {
                set_join_keys(&process, &edit);
            }
        }
        world.join_keys.replace(edit);
        sleep(REPLACEMENT_TIME / 3).await;
    }

    if let Some(excluded) = excluded {
        sleep(WAIT).await;
        exclude(world, step, &excluded, new).await;
    }
}

fn set_join_keys(process: &Process, numbers: &[u8]) {
    let Some(node) = process.node() else { return };
    let keys = node.keys().expect("the cluster has keys");
    let others = numbers[1..].iter().copied().map(key);
    keys.set_join_keys(key(numbers[0]), others).expect("the keyring has room");
}

/// Begins a rotation before half of the exclusions, so that the exclusion meets one of its first
/// rounds.
async fn begin_rotation(world: &Rc<World>, step: &Step, excluded: &Process) {
    // The time of the step is random.
    let lead_in_delays = step.end().subsec_millis() % (2 * ROTATION_DELAYS);
    let Some(by) = world.running().into_iter().rfind(|it| it.id != excluded.id) else { return };
    if lead_in_delays < ROTATION_DELAYS {
        by.spawn(keys::command(Rc::clone(world), Rc::clone(&by), KeyCommand::Rotate, 1, false));
        sleep(world.scenario.settings.delay * lead_in_delays).await;
    }
}

/// Runs the command. If it reaches all members, the excluded host keeps running until the end of
/// the step.
async fn exclude(world: &Rc<World>, step: &Step, excluded: &Process, new: u8) {
    let reaches_all = exclusion::reaches_all(world, &(world.now() - WAIT..=world.now() + WAIT));
    if reaches_all {
        exclusion::check_reported(world, excluded).await;
        begin_rotation(world, step, excluded).await;
    } else {
        world.stop(excluded, Ending::Vanish).await;
    }

    if let Some(by) = world.running().into_iter().find(|it| it.id != excluded.id) {
        by.spawn(keys::command(Rc::clone(world), Rc::clone(&by), KeyCommand::Activate, new, true));
    }
    let Some(node) = excluded.node() else { return };

    // The other checks treat the host as a lost one.
    world.log(format_args!("{excluded} is excluded"));
    excluded.stopped.set(Some((world.now(), Ending::Vanish)));
    drop(excluded.tasks.take());
    while world.now() + WAIT < step.end() {
        sleep(WAIT).await;
        exclusion::check_locked_out(world, excluded, &node);
    }

    world.network.vanish(excluded.addr);
    excluded.node.take();
    node.shutdown().await;
}
