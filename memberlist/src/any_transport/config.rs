//! Configuration for selecting and binding a transport.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use memberlist_transport::ip::IpNet;

use super::{BindError, TransportTuning};
use crate::seeds::address::parse_socket_addr;

/// One of the library's transports. Its name is also the name of its cargo feature.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "lowercase", try_from = "String")
)]
#[non_exhaustive]
pub enum TransportKind {
    /// UDP and TCP on one port.
    #[default]
    Net,
    /// TCP alone, with TLS if there are certificates.
    Tcp,
    /// QUIC, which needs keys or certificates.
    Quic,
}

impl TransportKind {
    /// Returns the name: `net`, `tcp` or `quic`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Net => "net",
            Self::Tcp => "tcp",
            Self::Quic => "quic",
        }
    }
}

impl fmt::Display for TransportKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Accepts a name in upper or lower case.
impl FromStr for TransportKind {
    type Err = BindError;

    fn from_str(name: &str) -> Result<Self, BindError> {
        let mut all = [Self::Net, Self::Tcp, Self::Quic].into_iter();
        let found = all.find(|kind| kind.as_str().eq_ignore_ascii_case(name.trim()));
        found.ok_or_else(|| BindError::UnknownKind(name.to_owned()))
    }
}

impl TryFrom<String> for TransportKind {
    type Error = BindError;

    fn try_from(name: String) -> Result<Self, BindError> {
        name.parse()
    }
}

/// Configuration for an [`AnyTransport`](super::AnyTransport), which the `serde` feature can load
/// from a file.
///
/// ```toml
/// kind = "tcp"
/// bind_addr = "0.0.0.0:7946"
/// tls = { cert = "node.pem", key = "node.key", ca = "ca.pem" }
/// max_connections_per_source = 64
/// ```
///
/// In a file, every field is optional and unknown fields are rejected. The [`tuning`](Self::tuning)
/// fields are flattened into the same table.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TransportConfig {
    /// The transport. Default `net`.
    pub kind: TransportKind,
    /// The address to bind. Default `0.0.0.0:7946`. Port 0 selects a free port.
    pub bind_addr: SocketAddr,
    /// The address at which other nodes reach this node. Default `None`: [an address of this
    /// machine](crate::guide::transports#the-default-advertise-address).
    ///
    /// In a configuration file, an address without a port uses the bound port, and a network
    /// sets `advertise_network`.
    pub advertise_addr: Option<SocketAddr>,
    /// The network, such as `10.70.0.0/24`, in which to pick the address if `advertise_addr` is
    /// `None`. Binding fails if the machine has no address there. Default `None`: any network.
    pub advertise_network: Option<IpNet>,
    /// Whether QUIC also listens on the TCP port, for crash detection. Default `false`. The other
    /// transports always support it.
    pub shows_crashes: bool,
    /// The certificate files, which are optional for `tcp` and `quic`, and rejected by `net`.
    /// Without them, `quic` requires a node with keys.
    pub tls: Option<TlsPaths>,
    /// Overrides for the transport's limits and timeouts. Default: none.
    pub tuning: TransportTuning,
}

impl TransportConfig {
    /// Creates a transport config without certificates.
    pub fn new(kind: TransportKind, bind_addr: SocketAddr) -> Self {
        Self {
            kind,
            bind_addr,
            advertise_addr: None,
            advertise_network: None,
            shows_crashes: false,
            tls: None,
            tuning: TransportTuning::default(),
        }
    }
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self::new(TransportKind::default(), ([0, 0, 0, 0], 7946).into())
    }
}

/// The value of `advertise_addr` in a configuration file, or of the agent's `--advertise`.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum Advertise {
    /// Port 0 means the bound port.
    Addr(SocketAddr),
    Network(IpNet),
}

impl Advertise {
    pub fn apply(self, config: &mut TransportConfig) {
        (config.advertise_addr, config.advertise_network) = match self {
            Self::Addr(addr) => (Some(addr), None),
            Self::Network(network) => (None, Some(network)),
        };
    }
}

impl FromStr for Advertise {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let addr = parse_socket_addr(text, Some(0)).map(Self::Addr);
        addr.or_else(|| text.trim().parse().ok().map(Self::Network))
            .ok_or("expected an IP address and an optional port, or a network such as 10.70.0.0/24")
    }
}

/// The paths of a node's certificate files, as PEM or DER. Relative paths start at the working
/// directory.
///
/// Set either `dir`, or all of `cert`, `key` and `ca`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(deny_unknown_fields)
)]
#[non_exhaustive]
pub struct TlsPaths {
    /// A directory with `tls.crt`, `tls.key`, `ca.crt` and optionally `ca.crl`. The next three
    /// paths are then empty.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub dir: Option<PathBuf>,
    /// The certificate of this node, and its chain.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "is_empty"))]
    pub cert: PathBuf,
    /// The private key of the certificate.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "is_empty"))]
    pub key: PathBuf,
    /// The trusted CA certificates.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "is_empty"))]
    pub ca: PathBuf,
    /// The revocation lists of the CAs. Default `None`.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub crl: Option<PathBuf>,
    /// Whether a certificate is valid only for
    /// [the member that it names](crate::guide::security#certificates). Default `false`.
    #[cfg_attr(feature = "serde", serde(default))]
    pub bind_names: bool,
}

impl TlsPaths {
    /// Uses the given files, without revocation lists or name binding.
    pub fn new(cert: impl Into<PathBuf>, key: impl Into<PathBuf>, ca: impl Into<PathBuf>) -> Self {
        Self {
            dir: None,
            cert: cert.into(),
            key: key.into(),
            ca: ca.into(),
            crl: None,
            bind_names: false,
        }
    }

    /// Uses the files in the given directory, without name binding.
    pub fn in_dir(dir: impl Into<PathBuf>) -> Self {
        Self { dir: Some(dir.into()), ..Self::new("", "", "") }
    }

    pub(super) fn check(&self) -> Result<(), BindError> {
        let files = [&self.cert, &self.key, &self.ca];
        let is_clear = files.iter().all(|file| is_empty(file) == self.dir.is_some());
        if is_clear { Ok(()) } else { Err(BindError::TlsPaths) }
    }
}

fn is_empty(path: &Path) -> bool {
    path.as_os_str().is_empty()
}
