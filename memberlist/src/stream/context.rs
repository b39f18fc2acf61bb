//! The state that all streams of a node share.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use memberlist_protocol::NodeId;
use memberlist_protocol::wire::WireFormat;
use memberlist_protocol::wire::stream::StreamLimits;
use memberlist_protocol::wire::sync::SyncLimits;
use memberlist_transport::descriptors::Spare;
use tokio::runtime::Handle;

use crate::config::Config;
use crate::config::validate::stream_limits;
use crate::dyn_transport::DynTransport;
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
    ///
    /// Only a stream that gets the answer `busy` has this limit. All others are bounded by `limits`
    /// and `memory`.
    pub(crate) max_question_bytes: usize,
    /// The time limit for dialling, for a small exchange, and for each part of a large one.
    pub(crate) timeout: Duration,
    /// Whether the node is on the in-memory network. A run there must repeat, so it depends neither
    /// on the process's file descriptors nor on the system's clock.
    pub(crate) is_simulated: bool,
    /// The memory for the protocol's messages.
    pub(crate) memory: Arc<StreamMemory>,
    /// The memory for the application's messages and requests, which can wait for a long time. The
    /// size of one payload is set aside for requests on multiplexed streams.
    pub(crate) application_memory: Arc<StreamMemory>,
    pub(crate) layers: Arc<Layers>,
    pub(crate) meter: Meter,
    pub(crate) drops: Arc<Counters>,
    /// The runtime on which the node was started.
    pub(crate) runtime: Handle,
}

impl StreamContext {
    pub(crate) fn new(
        config: &Config,
        own: NodeId,
        transport: &dyn DynTransport,
        layers: Arc<Layers>,
    ) -> Self {
        // The timers of tokio have a resolution of 1 ms.
        let timeout = config.protocol.stream_timeout.max(Duration::from_millis(1));
        let memory = |bytes| Arc::new(StreamMemory::new(bytes, timeout));
        let limits = stream_limits(config);
        let max_bytes = config.max_buffered_stream_bytes;
        Self {
            own,
            port: transport.advertise_addr().port(),
            format: config.protocol.wire_format,
            compression: config.protocol.compression,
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

    /// Polls `work` in the context of the node's runtime.
    ///
    /// Streams, connections and their tasks outlive a call, so they must not belong to the caller's
    /// runtime.
    pub(crate) fn on_own_runtime<F: Future>(
        &self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| {
            let _entered = self.runtime.enter();
            work.as_mut().poll(cx)
        })
    }

    /// Returns whether the process has enough file descriptors for a stream that is not strictly
    /// needed.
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
                compression: false,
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
