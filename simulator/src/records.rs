//! Records of members, shared by all state machines.
//!
//! In a cluster of ten thousand members, each state machine has ten thousand records. Without
//! sharing, memory would hold a hundred million names, addresses and metas.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use memberlist_protocol::{Application, Node, NodeId};

/// The newest record of each name. All state machines of a world share this table.
#[derive(Clone, Default)]
pub(crate) struct SharedRecords {
    newest: Arc<Mutex<HashMap<NodeId, Arc<Node>>>>,
    /// Whether the network needs a connection for each peer.
    needs_connections: bool,
    pub(crate) has_keys: bool,
}

impl SharedRecords {
    /// Creates an empty table for state machines whose network may need a connection for each peer.
    pub(crate) fn new(needs_connections: bool) -> Self {
        Self { needs_connections, ..Self::default() }
    }
}

impl Application for SharedRecords {
    fn supports_idle_streams(&self) -> bool {
        true
    }

    fn needs_connections(&self) -> bool {
        self.needs_connections
    }

    fn has_keys(&self) -> bool {
        self.has_keys
    }

    fn share(&mut self, node: Node) -> Arc<Node> {
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        match newest.get(&node.id) {
            Some(known) if **known == node => Arc::clone(known),
            _ => {
                let node = Arc::new(node);
                newest.insert(node.id.clone(), Arc::clone(&node));
                node
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn equal_records_are_shared_and_different_ones_are_not() {
        let node = |meta: &'static str| {
            let id = NodeId::new("a").unwrap();
            let addr = ([10, 0, 0, 1], 7946).into();
            Node::new(id, addr, Bytes::from(meta), Default::default())
        };
        let (mut one, mut other) = (SharedRecords::default(), SharedRecords::default());
        other.clone_from(&one);
        let first = one.share(node("x"));
        assert!(Arc::ptr_eq(&first, &other.share(node("x"))));
        let second = other.share(node("y"));
        assert_eq!((&first.meta[..], &second.meta[..]), (&b"x"[..], &b"y"[..]));
        assert!(Arc::ptr_eq(&second, &one.share(node("y"))));
    }
}
