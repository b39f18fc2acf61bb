//! Describes addresses that can't work, and how to fix them.

use std::fmt;
use std::net::SocketAddr;

use crate::node::NodeId;
use crate::printable::Shown;

/// An address that other nodes cannot use, or that leads them to the wrong node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum AddressFault {
    /// A peer advertises this node's address.
    Own {
        /// The peer.
        peer: NodeId,
        /// The address that both nodes advertise.
        addr: SocketAddr,
    },
    /// A peer on another host advertises a loopback address.
    Loopback {
        /// The peer.
        peer: NodeId,
        /// Its address.
        addr: SocketAddr,
    },
    /// The host no longer has the address that this node is bound to.
    Lost {
        /// The address.
        addr: SocketAddr,
    },
    /// This node advertises a loopback address, although a member is on another host.
    OwnLoopback {
        /// The address of this node.
        addr: SocketAddr,
        /// The member.
        member: NodeId,
    },
    /// A different member responds at the address.
    Taken {
        /// The address.
        addr: SocketAddr,
        /// That member, if its name is known.
        by: Option<NodeId>,
    },
    /// The member doesn't respond at its advertised address, and its packets come from a different
    /// one.
    Translated {
        /// The advertised address.
        addr: SocketAddr,
        /// The packets' source address.
        from: SocketAddr,
    },
    /// The member replies from a different port than it advertises.
    Port {
        /// The advertised address.
        addr: SocketAddr,
        /// The replies' source port.
        from: u16,
    },
    /// Two running members advertise one address, and packets reach either of them.
    Shared {
        /// The address.
        addr: SocketAddr,
        /// The members.
        members: [NodeId; 2],
    },
    /// A different node now responds at a seed's address, and it may not belong to this cluster.
    ReplacedSeed {
        /// The address of the seed.
        addr: SocketAddr,
        /// The member that had this address.
        former: NodeId,
    },
}

pub(crate) const SEVERAL_NETWORKS: &str = "On a host with several networks, set `advertise_network` (--advertise) to the members' \
     network, such as 10.70.0.0/24";

impl fmt::Display for AddressFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own { peer, addr } => write!(
                f,
                "{} advertises {addr}, which is the address of this node: set its advertise \
                 address to one of its own. Container bridges often have the same address on \
                 every host. {SEVERAL_NETWORKS}",
                Shown(peer.as_str())
            ),
            Self::Loopback { peer, addr } => write!(
                f,
                "{} advertises the loopback address {addr}, which no other host can reach: set its advertise \
                 address",
                Shown(peer.as_str())
            ),
            Self::Lost { addr } => write!(
                f,
                "this machine no longer has the address {addr}, and this node has no other to advertise: restore \
                 it, or bind a wildcard address such as 0.0.0.0, which follows such changes within `advertise_network`"
            ),
            Self::OwnLoopback { addr, member } => write!(
                f,
                "this node advertises the loopback address {addr}, which {} and other hosts cannot reach: set the \
                 advertise address of this node",
                Shown(member.as_str())
            ),
            Self::Taken { addr, by: Some(by) } => write!(
                f,
                "{} answers at {addr}: the former process there is gone, or both advertise one \
                 address. If both are running, set the advertise address of one of them",
                Shown(by.as_str())
            ),
            Self::Taken { addr, by: None } => write!(
                f,
                "another node answers at {addr}: the former process there is gone, or the address leads to \
                 another host"
            ),
            Self::Translated { addr, from } => write!(
                f,
                "a member doesn't respond at its advertised address {addr}, and its packets come from {from}: it may \
                 be behind NAT or a VPN. Set its advertise address to one that the other members can reach. \
                 {SEVERAL_NETWORKS}"
            ),
            Self::Shared { addr, members: [one, other] } => write!(
                f,
                "{} and {} both run at {addr}: two hosts have one IP address. Give each host a \
                 unique address",
                Shown(one.as_str()),
                Shown(other.as_str())
            ),
            Self::ReplacedSeed { addr, former } => write!(
                f,
                "the seed {addr} was {}, and is now another node, which may belong to another \
                 cluster: join it manually, or set a label or key so that the clusters merge \
                 automatically",
                Shown(former.as_str())
            ),
            Self::Port { addr, from } => write!(
                f,
                "its answers come from port {from} instead of {}: a port mapping changes the port. Map the same \
                 port number on both sides or, with the UDP/TCP transport, switch `verify_ack_source` off",
                addr.port()
            ),
        }
    }
}
