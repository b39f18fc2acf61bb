//! The settings of a transport.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::canonical_addr;
use memberlist_transport_tls::TlsConfig;

use crate::error::BindError;

/// The settings of a [`TcpTransport`](crate::TcpTransport). [`TcpConfig::new`] creates them with
/// defaults.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TcpConfig {
    /// The TCP address to bind. Port 0 selects a free port. `[::]` also accepts IPv4.
    pub bind_addr: SocketAddr,

    /// The address at which other nodes reach this node. Port 0 stands for the bound port. Set it
    /// behind a port mapping.
    ///
    /// Default `None`: `bind_addr`. If that is a wildcard such as `0.0.0.0`, the transport chooses
    /// an address of this machine by the rules of
    /// [`ip::advertise_addr`](memberlist_transport::ip::advertise_addr). It chooses again when the
    /// machine's addresses change.
    pub advertise_addr: Option<SocketAddr>,

    /// This node's certificate and the CAs that it trusts. Default `None`: traffic is not encrypted
    /// by the transport.
    ///
    /// All nodes of a cluster must have TLS, or none.
    /// [`TcpTransport::reload`](crate::TcpTransport::reload) changes the certificates while the
    /// node runs.
    pub tls: Option<TlsConfig>,

    /// How long it may take to open a connection, in either direction. Default 5 s.
    ///
    /// If lower, connections over slow links may fail. If higher, silent peers hold handshakes for
    /// longer.
    pub handshake_timeout: Duration,

    /// How long a connection for packets stays open without use. Default 60 s.
    ///
    /// If lower, packets need new connections more often. If higher, unused connections occupy
    /// memory for longer.
    pub idle_timeout: Duration,

    /// The maximum number of connections for packets, at least 2. Default 4096.
    ///
    /// Half of the process's limit of file descriptors applies if that is less. At the limit, a new
    /// connection closes the one that was unused for the longest time. The same happens when the
    /// process has no free descriptor.
    ///
    /// Inbound connections without a certificate or an accepted packet are closed first.
    pub max_connections: usize,

    /// The maximum number of connections for packets that one IP address may open to this node.
    /// Default 1024.
    ///
    /// All nodes behind one NAT share this limit.
    pub max_connections_per_source: usize,

    /// The maximum number of concurrent inbound handshakes. Default 256.
    ///
    /// At the limit, a new handshake ends the oldest one, which is counted.
    pub max_handshakes: usize,

    /// The maximum number of concurrent inbound handshakes from one IPv4 address, or from one /64
    /// network of IPv6. Default 64. A further one is closed and counted.
    pub max_handshakes_per_source: usize,

    /// The maximum number of open streams that peers opened. Default 1024. A further one is closed
    /// and counted.
    pub max_inbound_streams: usize,

    /// The maximum number of packets to one peer that wait for a connection. Default 64.
    ///
    /// Packets wait for at most 1 s, and all of them together have at most 4 MiB. At a limit, a new
    /// packet replaces the oldest one.
    pub max_packets_waiting: usize,

    /// The maximum number of received packets that the node has not read yet. Default 4096.
    ///
    /// Further packets are dropped. One connection may fill a quarter of the queue.
    pub max_packets_received: usize,

    /// How long a read may wait for data, on any stream. Default 60 s.
    pub read_timeout: Duration,

    /// How long a write may wait for buffer space, on any stream. Default 60 s.
    pub write_timeout: Duration,

    /// How long a stream that a peer opened may exist. Default 5 minutes. `None` sets no limit.
    ///
    /// Requests share a stream for a minute, and its end interrupts them. So a value below 2
    /// minutes causes a warning.
    pub stream_timeout: Option<Duration>,
}

impl TcpConfig {
    /// Creates the default settings, without TLS.
    pub fn new(bind_addr: SocketAddr) -> Self {
        Self {
            bind_addr,
            advertise_addr: None,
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
