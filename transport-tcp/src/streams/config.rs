//! Configuration for a transport over application-provided streams.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::EcoString;
use memberlist_transport::memory::MemoryProcess;

use crate::TcpConfig;

/// Defines `StreamConfig`. The arguments are the pool limits that it shares with [`TcpConfig`].
macro_rules! stream_config {
    ($($limit:ident: $type:ty,)*) => {
        /// Configuration for a [`StreamTransport`](super::StreamTransport). Start from the defaults
        /// with [`StreamConfig::new`].
        #[derive(Clone, Debug)]
        #[non_exhaustive]
        pub struct StreamConfig {
            /// The fixed address that other nodes pass to their dial function to reach this one.
            ///
            /// It must be unique to this node, so a load balancer's address won't work. It doesn't
            /// have to be routable if your dial function maps it to a host name or path.
            pub advertise_addr: SocketAddr,

            /// The name that peers verify for this node. Defaults to `None`, which makes verified
            /// names optional.
            ///
            /// If set, the node refuses to start under any other name, and every dialled or
            /// accepted stream needs a [verified name](super::Connection::with_verified_name).
            pub own_name: Option<EcoString>,

            /// Whether the application encrypts all streams. Defaults to `false`.
            ///
            /// If so, the node starts without keys, and doesn't compress application data. Its own
            /// encryption is unaffected.
            pub is_encrypted: bool,

            /// Whether closed streams and refused dials prove that a process has exited.
            ///
            /// Defaults to `false`, which leaves crash detection to probes.
            ///
            /// Enable this only if every stream connects directly to the peer's process, and the
            /// dial function returns [`ConnectionRefused`](std::io::ErrorKind::ConnectionRefused)
            /// only when the peer's kernel refuses. Otherwise a proxy or tunnel restart looks like
            /// a crash, and members declare a live node dead.
            pub shows_crashes: bool,

            /// The simulated process that seeds the node, for reproducible tests. Defaults to
            /// `None`.
            ///
            /// Set it only in a simulation, because the node's random choices become predictable.
            pub memory_process: Option<MemoryProcess>,

            $(
                #[doc = concat!("Has the meaning and the default of [`TcpConfig::", stringify!($limit), "`].")]
                pub $limit: $type,
            )*
        }

        impl StreamConfig {
            /// Creates the default config.
            pub fn new(advertise_addr: SocketAddr) -> Self {
                let defaults = TcpConfig::new(advertise_addr);
                Self {
                    advertise_addr,
                    own_name: None,
                    is_encrypted: false,
                    shows_crashes: false,
                    memory_process: None,
                    $($limit: defaults.$limit,)*
                }
            }

            /// Builds the pool's config. A `TcpConfig` field that isn't in the list below keeps its
            /// default.
            pub(super) fn for_pool(&self) -> TcpConfig {
                TcpConfig { $($limit: self.$limit,)* ..TcpConfig::new(self.advertise_addr) }
            }
        }
    };
}

stream_config! {
    handshake_timeout: Duration,
    idle_timeout: Duration,
    max_connections: usize,
    max_connections_per_source: usize,
    max_handshakes: usize,
    max_handshakes_per_source: usize,
    max_inbound_streams: usize,
    max_packets_waiting: usize,
    max_packets_received: usize,
    read_timeout: Duration,
    write_timeout: Duration,
    stream_timeout: Option<Duration>,
}
