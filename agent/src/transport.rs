//! The transports of the agent, and the functions that the agent needs besides the library's `Transport`.

use std::net::SocketAddr;

use clap::ValueEnum;
use memberlist::Transport;
use memberlist::net::{NetConfig, NetTransport};
use memberlist::quic::{QuicConfig, QuicTransport, Reloader};
use memberlist::tcp::{TcpConfig, TcpTransport};

use crate::tls::TlsFiles;

/// The value of `--transport`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(crate) enum TransportKind {
    /// UDP and TCP on one port
    Net,
    /// QUIC on one UDP port, encrypted; every node needs a certificate
    Quic,
    /// TCP alone, on one port; encrypted if the node has a certificate
    Tcp,
}

/// The settings of a transport that is not bound yet.
pub(crate) enum TransportSettings {
    Net(NetConfig),
    Quic(Box<QuicConfig>, TlsFiles),
    /// There are no files without TLS.
    Tcp(Box<TcpConfig>, Option<TlsFiles>),
}

/// A transport that the agent can use.
pub(crate) trait AgentTransport: Transport {
    /// The name of the transport on the command line.
    const NAME: &'static str;
    /// Whether the source port of a stream is the port at which its node listens.
    const STREAMS_SHARE_PORT: bool;

    /// Returns the bound address.
    fn bound_addr(&self) -> Option<SocketAddr>;

    /// Returns the counters by name.
    fn counts(&self) -> Vec<(&'static str, u64)>;

    /// Writes the counters to the current metrics recorder.
    fn record_metrics(&self) {}

    /// Describes the metrics to the current metrics recorder.
    fn describe_metrics(&self) {}

    /// Returns the handle that replaces the certificates, if the transport can have any.
    fn tls_reloader(&self) -> Option<Reloader> {
        None
    }
}

impl AgentTransport for NetTransport {
    const NAME: &'static str = "net";
    const STREAMS_SHARE_PORT: bool = false;

    fn bound_addr(&self) -> Option<SocketAddr> {
        self.local_addrs().first().copied()
    }

    fn counts(&self) -> Vec<(&'static str, u64)> {
        self.stats().counts().collect()
    }
}

impl AgentTransport for QuicTransport {
    const NAME: &'static str = "quic";
    const STREAMS_SHARE_PORT: bool = true;

    fn bound_addr(&self) -> Option<SocketAddr> {
        Some(self.local_addr())
    }

    fn counts(&self) -> Vec<(&'static str, u64)> {
        self.stats().counts().collect()
    }

    fn record_metrics(&self) {
        self.record_metrics();
    }

    fn describe_metrics(&self) {
        self.describe_metrics();
    }

    fn tls_reloader(&self) -> Option<Reloader> {
        Some(self.reloader().clone())
    }
}

impl AgentTransport for TcpTransport {
    const NAME: &'static str = "tcp";
    const STREAMS_SHARE_PORT: bool = true;

    fn bound_addr(&self) -> Option<SocketAddr> {
        Some(self.local_addr())
    }

    fn counts(&self) -> Vec<(&'static str, u64)> {
        self.stats().counts().collect()
    }

    fn record_metrics(&self) {
        self.record_metrics();
    }

    fn describe_metrics(&self) {
        self.describe_metrics();
    }

    fn tls_reloader(&self) -> Option<Reloader> {
        Some(self.reloader().clone())
    }
}
