//! The settings of a transport over the application's streams.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::EcoString;
use memberlist_transport::memory::MemoryProcess;

use crate::TcpConfig;

/// Defines the settings. The arguments are the limits of the pool, which [`TcpConfig`] documents.
macro_rules! stream_config {
    ($($limit:ident: $type:ty,)*) => {
        /// The settings of a [`StreamTransport`](super::StreamTransport). [`StreamConfig::new`]
        /// creates them with defaults.
        #[derive(Clone, Debug)]
        #[non_exhaustive]
        pub struct StreamConfig {
            /// The address with which the dial functions of other nodes reach this node. It never
            /// changes.
            ///
            /// It must belong to this node alone, so the address of a load balancer does not work.
            /// It need not exist in a network, if the dial functions map it to a host name or a
            /// path.
            pub advertise_addr: SocketAddr,

            /// The name that peers verify for this node. Default `None`: verified names are
            /// optional.
            ///
            /// If it is set, the node starts only with this name, and every dialled or accepted
            /// stream needs a [verified name](super::Connection::with_verified_name).
            pub own_name: Option<EcoString>,

            /// Whether the application encrypts all streams. Default `false`.
            ///
            /// The transport only reports this value. The node's own encryption does not depend on
            /// it.
            pub is_encrypted: bool,

            /// Whether closed streams and refused dials prove that a process has exited. Default
            /// `false`: probes find crashes.
            ///
            /// Set it only if each stream is a direct connection to the peer's process, and the
            /// dial function fails with
            /// [`ConnectionRefused`](std::io::ErrorKind::ConnectionRefused) only if the peer's
            /// kernel refuses it. A proxy or a tunnel that restarts looks like a crash, and members
            /// would declare a live node dead.
            pub shows_crashes: bool,

            /// The simulated process from which the node takes its seed, so that a test repeats
            /// exactly. Default `None`.
            ///
            /// Set it only in a simulation, because the node's random choices become predictable.
            pub memory_process: Option<MemoryProcess>,

            $(
                #[doc = concat!("Has the meaning and the default of [`TcpConfig::", stringify!($limit), "`].")]
                pub $limit: $type,
            )*
        }

        impl StreamConfig {
            /// Creates the default settings.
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

            /// Returns the settings of the pool. A new field of `TcpConfig` does not compile until
            /// it is listed below.
            pub(super) fn for_pool(&self) -> TcpConfig {
                TcpConfig {
                    bind_addr: self.advertise_addr,
                    advertise_addr: None,
                    tls: None,
                    $($limit: self.$limit,)*
                }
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
