//! The settings of a transport.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use memberlist_transport::canonical_addr;

use crate::BindError;

/// The minimum of [`NetConfig::max_packet_bytes`]. Every IPv4 host must accept 576 bytes; this is
/// that size without the largest IP and UDP headers.
const MIN_PACKET_BYTES: usize = 508;

/// The maximum of [`NetConfig::max_packet_bytes`]: the largest UDP payload over IPv4.
const MAX_PACKET_BYTES: usize = 65_507;

/// The settings of a [`NetTransport`](crate::NetTransport). [`NetConfig::new`] creates them with
/// defaults.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NetConfig {
    /// The addresses to bind, each for UDP and TCP. At least one.
    ///
    /// - Port 0 selects a free port. All addresses with port 0 get the same port.
    /// - `[::]` also accepts IPv4 ("dual stack"), unless this list has an IPv4 address too.
    ///
    /// A packet is sent from the first socket with the IP version of its destination. Sockets on
    /// loopback addresses are preferred for loopback destinations, and avoided for others. Without
    /// a socket of that version the packet is not sent.
    pub bind_addrs: Vec<SocketAddr>,

    /// The address at which other nodes reach this node. Port 0 stands for the bound port.
    ///
    /// Set it behind NAT or a port mapping, and on a machine with several networks.
    ///
    /// Default `None`: the first of `bind_addrs`. If that is a wildcard such as `0.0.0.0`, the
    /// transport chooses an address of this machine by the rules of
    /// [`ip::advertise_addr`](memberlist_transport::ip::advertise_addr). It chooses again when the
    /// machine's addresses change.
    pub advertise_addr: Option<SocketAddr>,

    /// The requested size in bytes of each UDP socket's receive buffer. Default 2 MiB, as in Go
    /// memberlist.
    ///
    /// The system may give less; the limit of Linux is `net.core.rmem_max`. A refused size is
    /// halved until it is accepted. See
    /// [`NetTransport::udp_recv_buffer_bytes`](crate::NetTransport::udp_recv_buffer_bytes).
    ///
    /// If lower, bursts may be lost before they are read, and live members may be suspected. If
    /// higher, the kernel uses more memory, and an overloaded node handles older updates.
    pub udp_recv_buffer_bytes: usize,

    /// The requested size in bytes of each UDP socket's send buffer. Default 2 MiB.
    ///
    /// If lower, bursts of gossip may be dropped.
    /// [`NetStats::packets_dropped_busy`](crate::NetStats) counts them.
    pub udp_send_buffer_bytes: usize,

    /// The largest packet in bytes that this node sends, 508 to 65,507. It receives larger ones
    /// too.
    ///
    /// Packets above 1,232 bytes are only sent for messages that need them, and the node checks
    /// whether they arrive; see
    /// [`Transport::safe_packet_bytes`](memberlist_transport::Transport::safe_packet_bytes).
    ///
    /// Default 1400, as in Go memberlist. This fits an Ethernet frame, with room for the headers of
    /// a tunnel.
    ///
    /// If lower, the same updates need more packets. If higher, IP fragments packets. One lost
    /// fragment loses the packet, and some networks drop all fragments.
    pub max_packet_bytes: usize,

    /// The maximum number of open streams that peers opened, at least 1. Default 1024.
    ///
    /// A stream counts until it is dropped. A further stream is accepted and closed at once, so
    /// that its peer does not wait, and is counted.
    ///
    /// If lower, push/pulls of a large cluster may be refused. If higher, a flood of connections
    /// may use all file descriptors.
    pub max_inbound_streams: usize,

    /// How long a read may wait for data, on any stream. Default 60 s.
    ///
    /// The time runs from the first read that waits. After it, the read fails with
    /// [`TimedOut`](std::io::ErrorKind::TimedOut).
    ///
    /// The protocol has shorter deadlines for each kind of stream; this one covers the rest. If
    /// lower, push/pulls may fail on slow links. If higher, silent peers hold their streams for
    /// longer.
    pub read_timeout: Duration,

    /// How long a write may wait for buffer space, on any stream. Default 60 s. It works like
    /// `read_timeout`.
    pub write_timeout: Duration,

    /// How long a stream that a peer opened may exist. Default 5 minutes. `None` sets no limit.
    ///
    /// Later reads and writes fail with [`TimedOut`](std::io::ErrorKind::TimedOut).
    ///
    /// If lower, transfers of large states may be cut off. If higher, a peer that sends single
    /// bytes holds a stream for that long.
    ///
    /// Requests share a stream for a minute, and its end interrupts them. So a value below 2
    /// minutes causes a warning.
    pub stream_timeout: Option<Duration>,

    /// The networks from which packets and streams are accepted. Packets and streams from other
    /// networks are dropped and counted.
    ///
    /// Default `None`, which accepts all. An empty list accepts none. Outgoing packets and streams
    /// are not limited.
    ///
    /// Go memberlist's `CIDRsAllowed` checks the addresses of members instead. This setting checks
    /// the source of each packet and stream.
    pub allowed: Option<Vec<IpNet>>,
}

impl NetConfig {
    /// Creates the default settings for one address; see [`bind_addrs`](Self::bind_addrs).
    pub fn new(bind_addr: SocketAddr) -> Self {
        Self {
            bind_addrs: vec![bind_addr],
            advertise_addr: None,
            udp_recv_buffer_bytes: 2 << 20,
            udp_send_buffer_bytes: 2 << 20,
            max_packet_bytes: 1400,
            max_inbound_streams: 1024,
            read_timeout: Duration::from_secs(60),
            write_timeout: Duration::from_secs(60),
            stream_timeout: Some(Duration::from_secs(5 * 60)),
            allowed: None,
        }
    }

    /// Returns whether packets and streams from this address are accepted, by
    /// [`allowed`](Self::allowed).
    pub fn allows(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        match &self.allowed {
            None => true,
            Some(networks) => networks.iter().any(|network| network.contains(&ip)),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), BindError> {
        if self.bind_addrs.is_empty() {
            return Err(BindError::NoBindAddress);
        }
        if !(MIN_PACKET_BYTES..=MAX_PACKET_BYTES).contains(&self.max_packet_bytes) {
            return Err(BindError::MaxPacketBytes {
                got: self.max_packet_bytes,
                min: MIN_PACKET_BYTES,
                max: MAX_PACKET_BYTES,
            });
        }
        if self.max_inbound_streams == 0 {
            return Err(BindError::NoInboundStreams);
        }

        for (name, timeout) in [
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

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> NetConfig {
        NetConfig::new("127.0.0.1:0".parse().unwrap())
    }

    #[test]
    fn defaults_are_valid() {
        config().validate().unwrap();
    }

    #[test]
    fn each_invalid_setting_has_its_own_error() {
        let wrong = |change: fn(&mut NetConfig)| {
            let mut config = config();
            change(&mut config);
            config.validate().unwrap_err()
        };
        assert!(matches!(wrong(|c| c.bind_addrs.clear()), BindError::NoBindAddress));
        for bytes in [0, 507, 65_508] {
            let mut config = config();
            config.max_packet_bytes = bytes;
            let error = config.validate().unwrap_err();
            assert!(matches!(error, BindError::MaxPacketBytes { got, .. } if got == bytes));
        }
        assert!(matches!(wrong(|c| c.max_inbound_streams = 0), BindError::NoInboundStreams));
        assert!(matches!(
            wrong(|c| c.stream_timeout = Some(Duration::ZERO)),
            BindError::ZeroTimeout { name: "stream_timeout" }
        ));
        assert!(matches!(
            wrong(|c| c.advertise_addr = Some("[::ffff:0.0.0.0]:1".parse().unwrap())),
            BindError::UnusableAdvertiseAddr { .. }
        ));
    }

    #[test]
    fn only_sources_on_the_allow_list_are_accepted() {
        let allows = |list: Option<&[&str]>, ip: &str| {
            let mut config = config();
            config.allowed = list.map(|list| list.iter().map(|s| s.parse().unwrap()).collect());
            config.allows(ip.parse().unwrap())
        };
        assert!(allows(None, "8.8.8.8"));
        assert!(!allows(Some(&[]), "127.0.0.1"), "an empty list accepts no source");
        let private = Some(&["10.0.0.0/8", "fd00::/8"][..]);
        assert!(allows(private, "10.255.0.1"));
        assert!(allows(private, "::ffff:10.0.0.1"), "mapped addresses count as IPv4");
        assert!(allows(private, "fd12::1"));
        assert!(!allows(private, "11.0.0.1"));
        assert!(!allows(private, "fe80::1"));
    }
}
