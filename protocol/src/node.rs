//! Nodes: their names, addresses, versions and states.

use std::borrow::Borrow;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;

use bytes::Bytes;
use ecow::EcoString;

use crate::extensions::{Capability, Extensions};
pub use crate::field_error::MAX_NAME_BYTES;
use crate::field_error::NameError;
use crate::run_id::RunId;

/// The lowest protocol version that this library supports, in Go `memberlist`'s numbering.
pub const PROTOCOL_VERSION_MIN: u8 = 1;
/// The highest protocol version that this library supports, in Go `memberlist`'s numbering.
pub const PROTOCOL_VERSION_MAX: u8 = 5;

/// The name of a node: unique in the cluster, UTF-8, 1 to 255 bytes.
///
/// Cheap to clone. Names of up to 15 bytes are stored inline.
///
/// ```
/// use memberlist_protocol::NodeId;
/// let id: NodeId = "cache-7".parse()?;
/// assert_eq!(id.as_str(), "cache-7");
/// assert!("".parse::<NodeId>().is_err());
/// # Ok::<(), memberlist_protocol::NameError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(EcoString);

impl NodeId {
    /// Creates a name.
    ///
    /// # Errors
    /// Fails if the name is empty or longer than [`MAX_NAME_BYTES`].
    pub fn new(name: &str) -> Result<Self, NameError> {
        match name.len() {
            0 => Err(NameError::Empty),
            len if len > MAX_NAME_BYTES => Err(NameError::TooLong { len }),
            _ => Ok(Self(name.into())),
        }
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name as a shared string, without copying it.
    pub fn to_eco_string(&self) -> EcoString {
        self.0.clone()
    }

    /// Appends the name with a one-byte length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        // `new` limits names to 255 bytes, so this can't truncate.
        out.push(self.0.len() as u8);
        out.extend_from_slice(self.0.as_bytes());
    }

    /// Removes a [written](Self::write) name from the front. Returns `None` if there is no valid
    /// one.
    pub fn read(bytes: &mut &[u8]) -> Option<Self> {
        let (&len, rest) = bytes.split_first()?;
        let (name, rest) = rest.split_at_checked(usize::from(len))?;
        *bytes = rest;
        Self::new(std::str::from_utf8(name).ok()?).ok()
    }
}

impl std::str::FromStr for NodeId {
    type Err = NameError;
    fn from_str(s: &str) -> Result<Self, NameError> {
        Self::new(s)
    }
}

impl TryFrom<&str> for NodeId {
    type Error = NameError;
    fn try_from(s: &str) -> Result<Self, NameError> {
        Self::new(s)
    }
}

impl Borrow<str> for NodeId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for NodeId {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

/// A `&NodeId` can be passed where a `&str` is expected.
impl Deref for NodeId {
    type Target = str;
    fn deref(&self) -> &str {
        &self.0
    }
}

impl PartialEq<str> for NodeId {
    fn eq(&self, text: &str) -> bool {
        self.0 == text
    }
}

impl PartialEq<&str> for NodeId {
    fn eq(&self, text: &&str) -> bool {
        self.0 == *text
    }
}

impl PartialEq<NodeId> for str {
    fn eq(&self, id: &NodeId) -> bool {
        id.0 == self
    }
}

impl PartialEq<NodeId> for &str {
    fn eq(&self, id: &NodeId) -> bool {
        id.0 == *self
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// The six version numbers that a node announces.
///
/// The order is: protocol minimum, maximum and current, then the application's ("delegate")
/// minimum, maximum and current. Go peers may send fewer than six bytes. This node forwards exactly
/// the bytes that it received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    bytes: [u8; 6],
    len: u8,
}

impl Versions {
    /// Creates all six numbers from `(minimum, maximum, current)` of the protocol and of the
    /// application.
    pub const fn new(protocol: (u8, u8, u8), application: (u8, u8, u8)) -> Self {
        let (a, b, c) = protocol;
        let (d, e, f) = application;
        Self { bytes: [a, b, c, d, e, f], len: 6 }
    }

    /// Reads the bytes of an announcement. Bytes after the sixth are ignored.
    #[inline]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        if let Ok(bytes) = <[u8; 6]>::try_from(bytes) {
            return Self { bytes, len: 6 };
        }
        let len = bytes.len().min(6);
        let mut versions = Self { bytes: [0; 6], len: len as u8 };
        versions.bytes[..len].copy_from_slice(&bytes[..len]);
        versions
    }

    /// Returns the received bytes, six at most.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    /// Returns whether all six numbers are present.
    pub fn is_complete(&self) -> bool {
        self.len == 6
    }

    /// Returns the protocol's `(minimum, maximum, current)`. A missing number is 0.
    pub fn protocol(&self) -> (u8, u8, u8) {
        (self.bytes[0], self.bytes[1], self.bytes[2])
    }

    /// Returns the application's `(minimum, maximum, current)`. A missing number is 0.
    pub fn application(&self) -> (u8, u8, u8) {
        (self.bytes[3], self.bytes[4], self.bytes[5])
    }
}

impl Default for Versions {
    fn default() -> Self {
        Self::new((PROTOCOL_VERSION_MIN, PROTOCOL_VERSION_MAX, 2), (0, 0, 0))
    }
}

/// What a node announces about itself: name, address, metadata, versions and extensions.
///
/// Records are shared and immutable. A change creates a new one.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Node {
    /// The unique name.
    pub id: NodeId,
    /// The address for packets and streams.
    pub addr: SocketAddr,
    /// Application-defined metadata, at most
    /// [`Config::max_meta_bytes`](crate::Config::max_meta_bytes).
    pub meta: Bytes,
    /// The supported versions.
    pub versions: Versions,
    /// Whether the IPv4 address was received in 16 bytes, as a Go node bound to the wildcard
    /// address sends it.
    ///
    /// Go compares addresses byte by byte, so the form must not change when the record is
    /// forwarded.
    pub wide_ipv4: bool,
    /// Fields that later releases add to the record.
    ///
    /// Empty for Go nodes, and for records that a Go node has forwarded.
    pub extensions: Extensions,
}

impl Node {
    /// Creates a record without extensions. An IPv4-mapped IPv6 address is stored as IPv4.
    pub fn new(id: NodeId, addr: SocketAddr, meta: Bytes, versions: Versions) -> Self {
        let extensions = Extensions::default();
        Self { id, addr: canonical(addr), meta, versions, wide_ipv4: false, extensions }
    }

    /// Returns the node's zone, if any. See [`Config::zone`](crate::Config::zone).
    pub fn zone(&self) -> Option<&str> {
        self.extensions.zone()
    }

    /// Returns the node's run id. See [`Member::run_id`](crate::Member::run_id).
    pub fn run_id(&self) -> Option<RunId> {
        self.extensions.run_id()
    }

    /// Returns whether the node announces this capability. Check it before you rely on the
    /// capability.
    ///
    /// May temporarily return `false` for a node that has the capability, because extensions can be
    /// stripped in transit.
    pub fn supports(&self, capability: Capability) -> bool {
        self.extensions.has_capability(capability)
    }
}

/// Returns the canonical form of an address: no IPv4-mapped IPv6, no flow label, no scope.
#[inline]
#[doc(hidden)]
pub fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// The state of a member, as this node has it (SWIM §4.2).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum NodeState {
    /// The member answers probes, or no member has reported otherwise.
    Alive = 0,
    /// A probe of the member failed. The member can refute until the suspicion timeout ends.
    Suspect = 1,
    /// The member did not refute the suspicion in time.
    Dead = 2,
    /// The member left the cluster.
    Left = 3,
}

impl NodeState {
    /// All states, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Alive, Self::Suspect, Self::Dead, Self::Left];

    /// Returns whether the state is alive or suspect. Such a node counts as a member.
    pub fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// Returns whether the state is dead or left.
    pub fn is_gone(self) -> bool {
        !self.is_live()
    }

    /// Returns the number in both wire formats: 0 alive, 1 suspect, 2 dead, 3 left.
    pub fn as_u8(self) -> u8 {
        self as u8
    }

    /// Converts a wire value to a state. The inverse of [`as_u8`](Self::as_u8).
    pub fn from_u8(n: u8) -> Option<Self> {
        Self::ALL.get(usize::from(n)).copied()
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        })
    }
}

/// The other end of a packet or stream.
///
/// For incoming data, `name` is the name that the transport verified with a certificate. For
/// outgoing data, it is the intended recipient, which lets the transport choose a server name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Peer {
    /// The peer's address.
    pub addr: SocketAddr,
    /// The peer's name, if known.
    pub name: Option<NodeId>,
}

impl Peer {
    /// Creates a peer with a known name.
    pub fn named(addr: SocketAddr, name: NodeId) -> Self {
        Self { addr: canonical(addr), name: Some(name) }
    }

    /// Returns the name and the address of a node as a peer.
    pub fn of(node: &Node) -> Self {
        Self::named(node.addr, node.id.clone())
    }
}

impl From<SocketAddr> for Peer {
    fn from(addr: SocketAddr) -> Self {
        Self { addr: canonical(addr), name: None }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name} ({})", self.addr),
            None => write!(f, "{}", self.addr),
        }
    }
}
