//! Transport configuration.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::canonical_addr;
use memberlist_transport::ip::IpNet;
use memberlist_transport_tls::TlsConfig;

use crate::error::BindError;

/// Configuration for a [`TcpTransport`](crate::TcpTransport). Start from the defaults with
/// [`TcpConfig::new`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TcpConfig {
    /// The TCP address to bind. Port 0 selects a free port. `[::]` also accepts IPv4.
    pub bind_addr: SocketAddr,

    /// The address that other nodes use to reach this one.
    ///
    /// Set this behind a port mapping. Port 0 means the bound port.
    ///
    /// Defaults to `None`, which uses `bind_addr`. For a wildcard such as `0.0.0.0`, the transport
    /// picks a local address using
    /// [`ip::advertise_addr`](memberlist_transport::ip::advertise_addr), and picks again when the
    /// machine's addresses change.
    pub advertise_addr: Option<SocketAddr>,

    /// The network, such as `10.70.0.0/24`, in which to pick the address if `advertise_addr` is
    /// `None`. Binding fails if the machine has no address there. Defaults to `None`: any network.
    pub advertise_network: Option<IpNet>,

    /// This node's certificate and trusted CAs. Defaults to `None`, which disables TLS.
    ///
    /// TLS must be enabled on all nodes or on none. Use
    /// [`TcpTransport::reload`](crate::TcpTransport::reload) to replace the certificates at run
    /// time.
    pub tls: Option<TlsConfig>,

    /// The timeout for establishing an inbound or outbound connection. Defaults to 5 s.
    ///
    /// A short timeout can fail connections on slow links, while a long one lets silent peers tie
    /// up handshake slots.
    pub handshake_timeout: Duration,

    /// How long an unused packet connection stays open. Defaults to 60 s.
    ///
    /// A shorter timeout causes more reconnects, while a longer one keeps unused connections in
    /// memory.
    pub idle_timeout: Duration,

    /// The maximum number of packet connections, at least 2. Defaults to 4096.
    ///
    /// This is capped at half the process's file descriptor limit. At the limit, or when the
    /// process runs out of descriptors, a new connection evicts the least recently used one.
    ///
    /// Inbound connections without a certificate or an accepted packet are closed first.
    pub max_connections: usize,

    /// The maximum number of inbound packet connections per IP address. Defaults to 1024.
    ///
    /// All nodes behind one NAT share this limit.
    pub max_connections_per_source: usize,

    /// The maximum number of concurrent inbound handshakes. Defaults to 256.
    ///
    /// At the limit, a new handshake evicts the oldest one. Evictions are counted.
    pub max_handshakes: usize,

    /// The maximum number of concurrent inbound handshakes per IPv4 address or IPv6 /64 network.
    ///
    /// Defaults to 64. Excess connections are closed and counted.
    pub max_handshakes_per_source: usize,

    /// The maximum number of concurrent inbound streams.
    ///
    /// Defaults to 1024. Excess streams are closed and counted.
    pub max_inbound_streams: usize,

    /// The maximum number of packets queued per peer while connecting. Defaults to 64.
    ///
    /// Packets wait for up to 1 s, and all queues together hold at most 4 MiB. When a queue is
    /// full, its oldest packet is dropped.
    pub max_packets_waiting: usize,

    /// The capacity of the receive queue, in packets. Defaults to 4096.
    ///
    /// The queue is also limited to an average of 2 KiB per slot, or 8 MiB by default, and drops
    /// new packets when full. One connection can use at most a quarter of it.
    pub max_packets_received: usize,

    /// How long a stream read may wait for data. Defaults to 60 s.
    pub read_timeout: Duration,

    /// How long a stream write may wait for buffer space. Defaults to 60 s.
    pub write_timeout: Duration,

    /// The maximum lifetime of an inbound stream, or `None` for no limit. Defaults to 5 minutes.
    ///
    /// Values below 2 minutes log a warning, because requests share a stream for a minute and are
    /// interrupted when it expires.
    pub stream_timeout: Option<Duration>,
}

impl TcpConfig {
    /// Creates the default config, without TLS.
    pub fn new(bind_addr: SocketAddr) -> Self {
        Self {
            bind_addr,
            advertise_addr: None,
            advertise_network: None,
            tls: None,
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(60),
            max_connections: 4096,
            max_connections_per_source: 1024,
            max_handshakes: 256,
            max_handshakes_per_source: 64,
            max_inbound_streams: 1024,
            max_packets_waiting: 64,
            max_packets_received: 4096,
            read_timeout: Duration::from_secs(60),
            write_timeout: Duration::from_secs(60),
            stream_timeout: Some(Duration::from_secs(5 * 60)),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), BindError> {
        for (name, got, least) in [
            ("max_connections", self.max_connections, 2),
            ("max_connections_per_source", self.max_connections_per_source, 1),
            ("max_handshakes", self.max_handshakes, 1),
            ("max_handshakes_per_source", self.max_handshakes_per_source, 1),
            ("max_inbound_streams", self.max_inbound_streams, 1),
            ("max_packets_waiting", self.max_packets_waiting, 1),
            ("max_packets_received", self.max_packets_received, 4),
        ] {
            if got < least {
                return Err(BindError::TooSmall { name, got, least });
            }
        }

        for (name, timeout) in [
            ("handshake_timeout", Some(self.handshake_timeout)),
            ("idle_timeout", Some(self.idle_timeout)),
            ("read_timeout", Some(self.read_timeout)),
            ("write_timeout", Some(self.write_timeout)),
            ("stream_timeout", self.stream_timeout),
        ] {
            if timeout.is_some_and(|timeout| timeout.is_zero()) {
                return Err(BindError::ZeroTimeout { name });
            }
        }

        match self.advertise_addr.map(canonical_addr) {
            Some(addr) if addr.ip().is_unspecified() => {
                Err(BindError::UnusableAdvertiseAddr { addr })
            }
            _ => Ok(()),
        }
    }
}
