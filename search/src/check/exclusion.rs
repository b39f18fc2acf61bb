//! The promises about the exclusion of a host.

use memberlist::protocol::Finding;

use super::{Promise, World, report};
use crate::scenario::Period;
use crate::world::{Node, Process};

/// Returns whether the cluster is whole now, and has no fault in the period.
pub(crate) fn reaches_all(world: &World, period: &Period) -> bool {
    world.checks.history.borrow().is_whole && !world.scenario.has_faults(period)
}

pub(crate) async fn check_reported(world: &World, excluded: &Process) {
    let names_it = |finding: &Finding| matches!(finding, Finding::NoCommonJoinKey { node, .. } if node.as_str() == excluded.name);
    for process in world.running().iter().filter(|it| it.id != excluded.id) {
        let Some(node) = process.node() else { continue };
        let Ok(health) = node.health().await else { continue };
        let is_listed = node.members().iter().any(|member| excluded.matches(member));
        if is_listed && excluded.is_running() && !health.findings.iter().any(names_it) {
            let detail = format!("{process} does not report {excluded}");
            report(world, Promise::OtherJoinKeyIsReported, world.now(), &detail);
        }
    }
}

pub(crate) fn check_locked_out(world: &World, excluded: &Process, its_node: &Node) {
    let keys_of = |node: &Node| {
        let keys = node.keys().expect("the cluster has keys").local();
        Vec::from_iter(keys.iter().map(|key| key.fingerprint))
    };
    let exposed = keys_of(its_node);
    for process in world.running() {
        let Some(node) = process.node() else { continue };
        if let Some(key) = keys_of(&node).iter().find(|key| exposed.contains(key)) {
            let detail = format!("{process} shares key {key} with {excluded}");
            report(world, Promise::ExcludedStaysOut, world.now(), &detail);
        }
    }
}
