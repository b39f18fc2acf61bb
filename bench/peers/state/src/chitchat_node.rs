//! A node of the crate `chitchat`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use chitchat::transport::UdpTransport;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, DeletionStatus, FailureDetectorConfig,
    NodeState, ProtocolVersion, VersionedValue, spawn_chitchat,
};

use crate::node::{Entries, Identity, Node};
use crate::run::Library;

/// A node with the default failure detector, with compressed digests, and without a watcher of live
/// nodes.
#[derive(Clone)]
pub struct ChitchatNode(Arc<ChitchatHandle>);

impl ChitchatNode {
    fn read<T>(&self, reader: impl FnOnce(&Chitchat) -> T) -> T {
        reader(&self.0.chitchat().blocking_lock())
    }
}

impl Node for ChitchatNode {
    type Id = ChitchatId;

    fn id(member: &Identity) -> ChitchatId {
        ChitchatId::new(member.name.as_str(), 0, member.address)
    }

    async fn start(library: Library, own: Identity, seed: SocketAddr) -> Result<Self> {
        let interval_ms = if library == Library::Chitchat100ms { 100 } else { 1000 };
        let config = ChitchatConfig {
            chitchat_id: Self::id(&own),
            cluster_id: "bench".into(),
            gossip_interval: Duration::from_millis(interval_ms),
            listen_addr: own.address,
            seed_nodes: vec![seed.to_string()],
            failure_detector_config: FailureDetectorConfig::default(),
            marked_for_deletion_grace_period: Duration::from_secs(15 * 60),
            catchup_callback: None,
            // By default, a node copies all maps for its watcher of live nodes after each change.
            // That doubles its memory, and overloads a process with 200 nodes. The predicate
            // affects only this watcher.
            extra_liveness_predicate: Some(Box::new(|_| false)),
            protocol_version: ProtocolVersion::V1,
        };
        Ok(Self(Arc::new(spawn_chitchat(config, Vec::new(), &UdpTransport).await?)))
    }

    async fn write(&self, entries: Entries) -> Result<u64> {
        let mut chitchat = self.0.chitchat().lock_owned().await;
        for (key, value) in entries {
            chitchat.self_node_state().set(key, value);
        }
        Ok(chitchat.self_node_state().max_version())
    }

    /// Uses the interface for catching up, through which Quickwit loads states that it has fetched
    /// over gRPC.
    fn preload(&self, versions: &[(ChitchatId, u64)], maps: &[Entries]) {
        let mut chitchat = self.0.chitchat().blocking_lock_owned();
        for ((owner, version), entries) in versions.iter().zip(maps) {
            let entries = entries.iter().zip(1..).map(|((key, value), version)| {
                let status = DeletionStatus::Set;
                (key.clone(), VersionedValue { value: value.clone(), version, status })
            });
            chitchat.reset_node_state_if_update(owner, entries, *version, 0);
        }
    }

    fn live_count(&self) -> usize {
        self.read(|chitchat| chitchat.live_nodes().count())
    }

    fn version(&self, owner: &ChitchatId) -> u64 {
        self.read(|chitchat| version(chitchat, owner))
    }

    fn has_versions(&self, versions: &[(ChitchatId, u64)]) -> bool {
        self.read(|chitchat| {
            versions.iter().all(|(owner, least)| version(chitchat, owner) >= *least)
        })
    }

    fn first_difference(&self, versions: &[(ChitchatId, u64)], maps: &[Entries]) -> Option<usize> {
        self.read(|chitchat| {
            versions.iter().zip(maps).position(|((owner, _), entries)| {
                let expected = entries.iter().map(|(key, value)| (key.as_str(), value.as_str()));
                chitchat.node_state(owner).is_none_or(|map| map.key_values().ne(expected))
            })
        })
    }
}

fn version(chitchat: &Chitchat, owner: &ChitchatId) -> u64 {
    chitchat.node_state(owner).map_or(0, NodeState::max_version)
}
