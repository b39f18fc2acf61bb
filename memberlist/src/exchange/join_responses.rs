//! Tracks which seeds have begun to respond to a join, since that shows that this node isn't its
//! cluster's first.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};

use memberlist_transport::lock;

use crate::stream::channel::Watchers;

#[derive(Default)]
pub(crate) struct JoinResponses {
    /// Each join with an open stream holds a clone, so the strong count tracks them.
    pub(super) running: Arc<()>,
    /// One for each running contact, which spans several streams if the seed is busy.
    responses: Mutex<Vec<(SocketAddr, Weak<AtomicBool>)>>,
}

impl JoinResponses {
    /// Returns a flag that is set once the seed at `addr` responds during a join.
    pub(crate) fn watch(&self, addr: SocketAddr) -> Arc<AtomicBool> {
        let mut responses = lock(&self.responses);
        responses.retain(|(_, response)| response.strong_count() > 0);
        let response = Arc::default();
        responses.push((addr, Arc::downgrade(&response)));
        response
    }

    pub(super) fn watchers_of(&self, addr: SocketAddr) -> Watchers {
        let responses = lock(&self.responses);
        let at_addr = responses.iter().filter(|(seed, _)| *seed == addr);
        Watchers(at_addr.map(|(_, response)| response.clone()).collect())
    }

    /// Returns whether a watched seed has responded.
    pub(crate) fn has_response(&self) -> bool {
        let responses = lock(&self.responses);
        responses.iter().filter_map(|(_, flag)| flag.upgrade()).any(|flag| flag.load(Relaxed))
    }

    pub(crate) fn is_any_running(&self) -> bool {
        Arc::strong_count(&self.running) > 1
    }
}
