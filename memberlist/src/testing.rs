//! Exposes node internals to benchmarks and tests.
//!
//! Not for applications: these items may change at any time.

#![allow(missing_debug_implementations, reason = "these wrappers are no part of the API")]

use std::sync::Arc;
use std::sync::atomic::Ordering;

use memberlist_protocol::Member;

use crate::config::Config;
use crate::driver::CHECKS_INVARIANTS;
use crate::error::StartError;
use crate::events::hub::Hub;
use crate::events::{Event, Notice};
use crate::handle::builder::check::layers;
use crate::layers::{LayerError, Layers};

/// Makes the nodes that this process starts from now on check the invariants of their state
/// machines. A node that finds one broken panics.
pub fn check_invariants() {
    CHECKS_INVARIANTS.store(true, Ordering::Relaxed);
}

/// The label and encryption layers of a node.
pub struct NodeLayers(Layers);

impl NodeLayers {
    /// Creates the layers as [`Builder::start`](crate::Builder::start) does.
    ///
    /// # Errors
    /// Fails if a setting cannot be used.
    pub fn new(config: &Config) -> Result<Self, StartError> {
        layers(config).map(Self)
    }

    /// Returns the number of bytes before the content of a packet.
    pub fn head(&self) -> usize {
        self.0.wrapping().head
    }

    /// Wraps a packet in place. Its content begins after [`head`](Self::head) bytes.
    ///
    /// # Errors
    /// Fails if the packet cannot be encrypted.
    pub fn wrap(&self, packet: &mut Vec<u8>) -> Result<(), LayerError> {
        self.0.wrap(packet, self.0.wrapping())
    }

    /// Unwraps a packet in place and returns its content.
    ///
    /// # Errors
    /// Fails if the packet must be rejected.
    pub fn unwrap<'p>(&self, packet: &'p mut [u8]) -> Result<&'p [u8], LayerError> {
        self.0.unwrap(packet)
    }
}

/// The published member list that a handle reads from.
pub struct PublishedView(Hub);

impl Default for PublishedView {
    fn default() -> Self {
        Self(Hub::new(Config::lan("a").meter(), Arc::default()))
    }
}

impl PublishedView {
    /// Adds or changes a member.
    pub fn update(&self, member: Member) {
        self.0.publish(Notice::Event(Event::Updated(member)));
    }

    /// Returns all members, sorted by name.
    pub fn members(&self) -> Arc<[Member]> {
        self.0.members()
    }
}
