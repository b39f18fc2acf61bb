//! Groups of members that cannot find each other, since no member has the current address of a
//! member in another group.
//!
//! One example is two processes that both restarted at new addresses. No protocol could reunite
//! them. An operator lets one member of each group join again, and this module finds the groups.

use memberlist_protocol::NodeState;

use super::actual_state::process_of;
use crate::network::ProcessId;
use crate::world::{Watch, World};

/// Returns the groups of members, the largest first. Two members are in one group if either has the
/// other's current address. They are also in one group if other members connect them in this way.
pub(crate) fn islands<W: Watch>(world: &World<W>) -> Vec<Vec<ProcessId>> {
    let count = world.processes().len();
    let mut group: Vec<usize> = (0..count).collect();
    for process in world.processes().iter().filter(|process| process.is_member()) {
        let Some(machine) = process.machine() else { continue };
        let records = machine.members().map(|m| (m.state, m.id().clone(), m.addr()));
        let tombstones = machine.tombstones().map(|t| (t.state, t.node.id.clone(), t.node.addr));
        for (state, name, addr) in records.chain(tombstones) {
            let Some(other) = process_of(&name) else { continue };
            let known = world.process(other);
            // Members that left are not contacted again.
            if state != NodeState::Left && known.is_member() && known.addr == addr {
                let (a, b) = (root(&group, process.id as usize), root(&group, other as usize));
                group[a.max(b)] = a.min(b);
            }
        }
    }
    let mut islands: Vec<Vec<ProcessId>> = vec![Vec::new(); count];
    for process in world.processes().iter().filter(|process| process.is_member()) {
        islands[root(&group, process.id as usize)].push(process.id);
    }
    islands.retain(|island| !island.is_empty());
    islands.sort_by_key(|island| std::cmp::Reverse(island.len()));
    islands
}

fn root(group: &[usize], mut of: usize) -> usize {
    while group[of] != of {
        of = group[of];
    }
    of
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use memberlist_protocol::Config;

    use super::*;
    use crate::network::{LinkModel, Network};

    #[test]
    fn a_moved_process_is_isolated_until_it_joins() {
        let network = Network::new(LinkModel::perfect(Duration::from_millis(1)));
        let mut world = World::new(1, network, ());
        world.add_cluster(4, &Config::lan());
        assert_eq!(islands(&world).len(), 1);
        world.restart(2, true);
        assert_eq!(islands(&world), [vec![0, 1, 3], vec![2]]);
        // The join waits until the others have declared its earlier process dead.
        world.join(2, 0);
        world.run_for(Duration::from_secs(30));
        assert_eq!(islands(&world).len(), 1);
        // A process at its old address can be found.
        world.restart(1, false);
        assert_eq!(islands(&world).len(), 1);
    }
}
