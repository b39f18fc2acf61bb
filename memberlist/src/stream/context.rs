//! The state that all streams of a node share.

use std::sync::Arc;
use std::time::Duration;

use memberlist_protocol::NodeId;
use memberlist_protocol::wire::WireFormat;
use memberlist_protocol::wire::stream::StreamLimits;
use memberlist_protocol::wire::sync::SyncLimits;
use memberlist_transport::RateLimit;

use crate::delegate::Delegate;
use crate::exchange::app_state::merged::UserStates;
use crate::exchange::large_packet::paths::LargePackets;
use crate::exchange::reliable::state::Reliable;
use crate::exchange::request::Handler;
use crate::layers::Layers;
use crate::metrics::Meter;
use crate::metrics::sample::Counters;
use crate::stream::memory::StreamMemory;

/// The state that all streams of a node share.
#[derive(Clone)]
pub(crate) struct StreamContext {
    pub(crate) own: NodeId,
    /// The port that is assumed for nodes that send none, such as old Go nodes.
    pub(crate) port: u16,
    pub(crate) format: WireFormat,
    /// Whether outgoing messages are compressed.
    pub(crate) compression: bool,
    pub(crate) limits: StreamLimits,
    pub(crate) sync_limits: SyncLimits,
    /// The maximum number of bytes that are read from a peer before it gets an answer.
    pub(crate) max_question_bytes: usize,
    /// The number of exchanges of application states that are served at the same time.
    pub(crate) max_user_states: usize,
    /// The time limit for dialling, for a small exchange, and for each part of a large one.
    pub(crate) timeout: Duration,
    /// Whether streams count towards the process's file descriptors. On the in-memory network they do not, since a run
    /// would otherwise depend on the process's limit and on its other nodes.
    pub(crate) uses_descriptors: bool,
    pub(crate) memory: Arc<StreamMemory>,
    pub(crate) delegate: Arc<dyn Delegate>,
    pub(crate) layers: Arc<Layers>,
    pub(crate) user_states: Arc<UserStates>,
    pub(crate) reliable: Arc<Reliable>,
    pub(crate) handler: Arc<Handler>,
    pub(crate) large_packets: Arc<LargePackets>,
    pub(crate) meter: Meter,
    pub(crate) drops: Arc<Counters>,
    /// Limits log lines about panics of the delegate.
    pub(crate) panics: Arc<RateLimit>,
}

/// Helpers for tests of streams.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::layers::Sealing;

    pub(crate) const MEMORY_BYTES: usize = 1 << 20;
    const TIMEOUT: Duration = Duration::from_secs(1);

    impl StreamContext {
        /// Creates the context of a node without an application.
        pub(crate) fn testing(own: &str, sealing: Sealing) -> Self {
            let (format, labels) = (WireFormat::Native, Default::default());
            let layers = Layers::new(format, labels, true, Default::default(), sealing);
            Self {
                own: NodeId::new(own).unwrap(),
                port: 7946,
                format,
                compression: false,
                limits: StreamLimits::default(),
                sync_limits: memberlist_protocol::Config::lan().sync_limits(),
                max_question_bytes: usize::MAX,
                max_user_states: 8,
                timeout: TIMEOUT,
                uses_descriptors: true,
                memory: Arc::new(StreamMemory::new(MEMORY_BYTES, TIMEOUT)),
                delegate: Arc::new(()),
                layers: Arc::new(layers),
                user_states: Arc::default(),
                reliable: Arc::new(Reliable::new([7; 16])),
                handler: Arc::default(),
                large_packets: Arc::new(LargePackets::new(None, Arc::default())),
                meter: Meter::default(),
                drops: Arc::default(),
                panics: Arc::default(),
            }
        }
    }
}
