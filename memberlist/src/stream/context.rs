//! Configuration and resources shared by all of a node's streams.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use memberlist_protocol::NodeId;
use memberlist_protocol::wire::stream::StreamLimits;
use memberlist_protocol::wire::sync::SyncLimits;
use memberlist_protocol::wire::{Compression, WireFormat};
use memberlist_transport::descriptors::Spare;
use tokio::runtime::Handle;

use crate::config::Config;
use crate::config::validate::stream_limits;
use crate::dyn_transport::DynTransport;
use crate::layers::Layers;
use crate::metrics::Meter;
use crate::metrics::sample::Counters;
use crate::stream::memory::StreamMemory;

#[derive(Clone)]
pub(crate) struct StreamContext {
    pub(crate) own: NodeId,
    /// The default for nodes that don't send a port, such as old Go nodes.
    pub(crate) port: u16,
    pub(crate) format: WireFormat,
    pub(crate) compression: Compression,
    pub(crate) limits: StreamLimits,
    pub(crate) sync_limits: SyncLimits,
    /// Caps the request on a stream that will get `busy`. Other streams are only bounded by
    /// `limits` and `memory`.
    pub(crate) max_question_bytes: usize,
    /// Applies to dialling, to a small exchange, and to each part of a large one.
    pub(crate) timeout: Duration,
    /// Set on the in-memory network. Runs there must be reproducible, so they can't depend on file
    /// descriptors or the system clock.
    pub(crate) is_simulated: bool,
    /// The memory pool for protocol messages.
    pub(crate) memory: Arc<StreamMemory>,
    /// A separate pool for application messages and requests, which may be held for a long time. It
    /// excludes one maximum-size payload, which is reserved for multiplexed requests.
    pub(crate) application_memory: Arc<StreamMemory>,
    pub(crate) layers: Arc<Layers>,
    pub(crate) meter: Meter,
    pub(crate) drops: Arc<Counters>,
    /// The runtime that the node was started on.
    pub(crate) runtime: Handle,
}

impl StreamContext {
    pub(crate) fn new(
        config: &Config,
        own: NodeId,
        transport: &dyn DynTransport,
        layers: Arc<Layers>,
    ) -> Self {
        // tokio's timers have a resolution of 1 ms.
        let timeout = config.protocol.stream_timeout.max(Duration::from_millis(1));
        let memory = |bytes| Arc::new(StreamMemory::new(bytes, timeout));
        let limits = stream_limits(config);
        let max_bytes = config.max_buffered_stream_bytes;
        let is_encrypted = layers.sealing.has_keys() || transport.is_encrypted();
        Self {
            own,
            port: transport.advertise_addr().port(),
            format: config.protocol.wire_format,
            compression: Compression::of(&config.protocol, is_encrypted),
            limits,
            sync_limits: config.protocol.sync_limits(),
            max_question_bytes: usize::MAX,
            timeout,
            is_simulated: transport.memory_process().is_some(),
            memory: memory(max_bytes),
            application_memory: memory(max_bytes.saturating_sub(limits.max_user_bytes)),
            layers,
            meter: config.meter(),
            drops: Arc::default(),
            runtime: Handle::current(),
        }
    }

    /// Polls `work` inside the node's runtime. Streams, connections and their tasks outlive the
    /// call, so they must not be tied to the caller's runtime.
    pub(crate) fn on_own_runtime<F: Future>(
        &self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| {
            let _entered = self.runtime.enter();
            work.as_mut().poll(cx)
        })
    }

    /// Reserves a spare file descriptor for an optional stream. Returns `false` if they're scarce.
    pub(crate) fn reserve_descriptor(&self, spare: &mut Option<Spare>) -> bool {
        if self.is_simulated {
            return true;
        }
        if spare.is_none() {
            *spare = Spare::take();
        }
        spare.is_some()
    }
}

/// Helpers for tests of streams.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::layers::Sealing;

    pub(crate) const MEMORY_BYTES: usize = 1 << 20;
    const TIMEOUT: Duration = Duration::from_secs(1);

    impl StreamContext {
        /// Creates the context of a node with the default settings.
        pub(crate) fn testing(own: &str, sealing: Sealing) -> Self {
            let format = WireFormat::Native;
            let labels = Default::default();
            let layers = Layers::new(format, labels, true, Default::default(), sealing);
            Self {
                own: NodeId::new(own).unwrap(),
                port: 7946,
                format,
                compression: Compression::Off,
                limits: StreamLimits::default(),
                sync_limits: memberlist_protocol::Config::lan().sync_limits(),
                max_question_bytes: usize::MAX,
                timeout: TIMEOUT,
                is_simulated: false,
                memory: Arc::new(StreamMemory::new(MEMORY_BYTES, TIMEOUT)),
                application_memory: Arc::new(StreamMemory::new(MEMORY_BYTES, TIMEOUT)),
                layers: Arc::new(layers),
                meter: Meter::default(),
                drops: Arc::default(),
                runtime: Handle::current(),
            }
        }
    }
}
