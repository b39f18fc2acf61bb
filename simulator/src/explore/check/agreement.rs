//! All views are equal: every member lists all members as alive, with the address, incarnation and
//! meta that they announce, and no other member.
//!
//! Unlike the other invariants, this one may be broken during a run. It must hold at the end of
//! each phase.

use memberlist_protocol::{Node, NodeState, WireFormat};

use crate::world::{Watch, World};

/// Returns whether a record equals the announcement of its member.
///
/// Go's format has no extensions, so they can be missing, and a process with this format cannot
/// replace those of its earlier run.
fn is_same(seen: &Node, own: &Node, format: WireFormat) -> bool {
    let extensions = seen.extensions.is_empty()
        || seen.extensions == own.extensions
        || format == WireFormat::Hashicorp;
    let fields = |node: &Node| (node.id.clone(), node.addr, node.meta.clone(), node.versions);
    extensions && fields(seen) == fields(own)
}

/// Returns why the members do not agree.
pub fn disagreement<W: Watch>(world: &World<W>) -> Option<String> {
    let members: Vec<_> = (world.processes().iter())
        .filter(|process| process.is_member())
        .filter_map(|process| Some((process, process.machine()?.own())))
        .collect();
    for (process, _) in &members {
        let machine = process.machine()?;
        for (other, own) in &members {
            let Some(seen) = machine.member(other.name.as_str()) else {
                return Some(format!("n{} does not list n{}", process.id, other.id));
            };
            let equal = seen.incarnation == own.incarnation
                && is_same(&seen.node, &own.node, other.config().wire_format);
            if seen.state != NodeState::Alive || !equal {
                return Some(format!(
                    "n{} lists n{} as {} at incarnation {}, {}, {:?}; it announces {}, {}, {:?}",
                    process.id,
                    other.id,
                    seen.state,
                    seen.incarnation,
                    seen.addr(),
                    seen.node.extensions,
                    own.incarnation,
                    own.addr(),
                    own.node.extensions
                ));
            }
        }
        if machine.live_members() != members.len() {
            let non_member = machine.members().find(|member| {
                member.state.is_live() && !members.iter().any(|(_, own)| own.id() == member.id())
            });
            let name = non_member.map(|member| member.id().to_string()).unwrap_or_default();
            return Some(format!("n{} lists the non-member {name}", process.id));
        }
    }
    None
}
