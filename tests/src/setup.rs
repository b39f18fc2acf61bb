//! The combinations of transport, encryption and wire format that the scenarios run with.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use memberlist::memory::MemoryNetwork;
use memberlist::net::{NetConfig, NetTransport};
use memberlist::quic::{QuicConfig, QuicTransport, TlsConfig};
use memberlist::tcp::{TcpConfig, TcpTransport};
use memberlist::{Config, Encryption, WireFormat};

use crate::keys::keyring;
use crate::own_streams::OwnStreams;
use crate::transport::Inner;

/// Longer than any test, so that only the deadlines of the library have an effect.
pub(crate) const TRANSPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// The transport, encryption and wire format of a [`Cluster`](crate::Cluster).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setup {
    /// UDP and TCP.
    Net,
    /// UDP and TCP, with a key on each node.
    NetWithKeys,
    /// TCP alone.
    Tcp,
    /// TCP alone, with certificates.
    TcpWithTls,
    /// Buffered TCP streams that the application dials and accepts.
    Streams,
    /// QUIC with its defaults, so without crash detection.
    Quic,
    /// QUIC with the TCP port for crash detection.
    QuicShowingCrashes,
    /// QUIC without certificates, with a key on each node.
    QuicWithKeys,
    /// The same with the TCP port for crash detection.
    QuicWithKeysShowingCrashes,
    /// The in-memory network.
    Memory,
    /// The in-memory network, with the format of Go `memberlist`.
    Hashicorp,
    /// The in-memory network, with both formats.
    Mixed,
}

impl Setup {
    /// Returns whether a node gets key 1, unless its settings have keys.
    pub fn has_keys(self) -> bool {
        matches!(self, Self::NetWithKeys | Self::QuicWithKeys | Self::QuicWithKeysShowingCrashes)
    }

    /// Returns the wire format of the nodes.
    pub fn wire_format(self) -> WireFormat {
        match self {
            Self::Hashicorp => WireFormat::Hashicorp,
            Self::Mixed => WireFormat::Mixed,
            _ => WireFormat::Native,
        }
    }

    pub(crate) fn configure(self, config: &mut Config) {
        // In a setup with the default format, a test may choose the format of each node.
        if self.wire_format() != WireFormat::Native {
            config.protocol.wire_format = self.wire_format();
        }
        // The transport can't know that the harness listens on loopback.
        config.insecure |= self == Self::Streams;
        if self.has_keys() {
            config.encryption.get_or_insert_with(|| Encryption::new(keyring(&[1])));
        }
    }

    /// Binds a transport. Without `tls`, a transport with certificates gets the shared ones.
    pub(crate) fn bind(
        self,
        network: &MemoryNetwork,
        at: SocketAddr,
        advertise_addr: Option<SocketAddr>,
        tls: Option<TlsConfig>,
    ) -> Result<Inner, Box<dyn Error + Send + Sync>> {
        let tls = || tls.unwrap_or_else(shared_tls);
        Ok(match self {
            Self::Net | Self::NetWithKeys => {
                let mut config = NetConfig::new(at);
                config.advertise_addr = advertise_addr;
                config.read_timeout = TRANSPORT_TIMEOUT;
                config.write_timeout = TRANSPORT_TIMEOUT;
                Inner::Net(NetTransport::bind(config)?)
            }
            Self::Tcp | Self::TcpWithTls => {
                let mut config = TcpConfig::new(at);
                config.tls = (self == Self::TcpWithTls).then(tls);
                config.advertise_addr = advertise_addr;
                config.read_timeout = TRANSPORT_TIMEOUT;
                config.write_timeout = TRANSPORT_TIMEOUT;
                Inner::Tcp(TcpTransport::bind(config)?)
            }
            Self::Streams => Inner::Streams(OwnStreams::bind(at, advertise_addr)?),
            Self::Quic
            | Self::QuicShowingCrashes
            | Self::QuicWithKeys
            | Self::QuicWithKeysShowingCrashes => {
                let mut config = if self.has_keys() {
                    QuicConfig::without_certificates(at)?
                } else {
                    QuicConfig::new(at, tls())
                };
                config.shows_crashes =
                    matches!(self, Self::QuicShowingCrashes | Self::QuicWithKeysShowingCrashes);
                config.advertise_addr = advertise_addr;
                config.read_timeout = TRANSPORT_TIMEOUT;
                config.write_timeout = TRANSPORT_TIMEOUT;
                Inner::Quic(QuicTransport::bind(config)?)
            }
            Self::Memory | Self::Hashicorp | Self::Mixed => Inner::Memory(network.bind(at)?),
        })
    }
}

/// Returns a certificate that all nodes of all clusters share, because it takes time to create one.
/// Names are not bound to certificates.
fn shared_tls() -> TlsConfig {
    static TLS: OnceLock<TlsConfig> = OnceLock::new();
    TLS.get_or_init(|| TlsConfig::cluster_ca().unwrap().tls("node").unwrap()).clone()
}
