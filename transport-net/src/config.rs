//! Transport configuration.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use memberlist_transport::canonical_addr;
use memberlist_transport::ip::IpNet;

use crate::BindError;

/// The lowest valid [`NetConfig::max_packet_bytes`]: the 576 bytes that every IPv4 host must
/// accept, minus the largest IP and UDP headers.
const MIN_PACKET_BYTES: usize = 508;

/// The largest UDP payload over IPv4.
const MAX_PACKET_BYTES: usize = 65_507;

/// Configuration for a [`NetTransport`](crate::NetTransport). Start from the defaults with
/// [`NetConfig::new`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NetConfig {
    /// The addresses to bind for both UDP and TCP. Must not be empty.
    ///
    /// - Port 0 selects a free port. All addresses with port 0 get the same port.
    /// - `[::]` also accepts IPv4 ("dual stack"), unless this list has an IPv4 address too.
    ///
    /// Each packet is sent from the first socket that matches its destination's IP version, and
    /// can't be sent if there is none. Loopback sockets are preferred for loopback destinations,
    /// and avoided otherwise.
    pub bind_addrs: Vec<SocketAddr>,

    /// The address that other nodes use to reach this one. Port 0 means the bound port.
    ///
    /// Set this if the node is behind NAT or a port mapping.
    ///
    /// Defaults to `None`, which uses the first of `bind_addrs`. For a wildcard such as `0.0.0.0`,
    /// the transport picks a local address using
    /// [`ip::advertise_addr`](memberlist_transport::ip::advertise_addr), and picks again when the
    /// machine's addresses change.
    pub advertise_addr: Option<SocketAddr>,

    /// The network, such as `10.70.0.0/24`, in which to pick the address if `advertise_addr` is
    /// `None`. Binding fails if the first of `bind_addrs` has no address there. Defaults to `None`:
    /// any network.
    pub advertise_network: Option<IpNet>,

    /// The receive buffer size to request for each UDP socket, in bytes. Defaults to 2 MiB, as in
    /// Go memberlist.
    ///
    /// The OS may grant less (Linux caps it at `net.core.rmem_max`), and a rejected size is halved
    /// until it is accepted.
    /// [`NetTransport::udp_recv_buffer_bytes`](crate::NetTransport::udp_recv_buffer_bytes) reports
    /// the result.
    ///
    /// A small buffer can overflow during bursts, causing false suspicions. A large one uses more
    /// kernel memory, and leaves an overloaded node processing stale updates.
    pub udp_recv_buffer_bytes: usize,

    /// The send buffer size to request for each UDP socket, in bytes. Defaults to 2 MiB.
    ///
    /// A small buffer can drop gossip bursts, which are counted in
    /// [`NetStats::packets_dropped_busy`](crate::NetStats).
    pub udp_send_buffer_bytes: usize,

    /// The maximum size of an outgoing packet, from 508 to 65,507 bytes. Larger ones can still be
    /// received.
    ///
    /// Packets above 1,232 bytes are only sent for messages that need them, and the node checks
    /// whether they arrive; see
    /// [`Transport::safe_packet_bytes`](memberlist_transport::Transport::safe_packet_bytes).
    ///
    /// Defaults to 1400, as in Go memberlist, which fits an Ethernet frame with room for tunnel
    /// headers.
    ///
    /// Lower values need more packets for the same updates. Higher values risk IP fragmentation:
    /// losing one fragment loses the whole packet, and some networks drop all fragments.
    pub max_packet_bytes: usize,

    /// The maximum number of concurrent inbound streams, at least 1. Defaults to 1024.
    ///
    /// A stream holds its slot until it is dropped. Excess streams are accepted, counted and closed
    /// immediately, so the peer isn't left waiting.
    ///
    /// A low limit can reject push/pulls in a large cluster, while a high one lets a connection
    /// flood exhaust the file descriptors.
    pub max_inbound_streams: usize,

    /// How long a stream read may wait for data. Defaults to 60 s.
    ///
    /// The timer starts when a read first blocks. If it expires, the read fails with
    /// [`TimedOut`](std::io::ErrorKind::TimedOut).
    ///
    /// This is a backstop, since the protocol sets shorter deadlines for each kind of stream. A
    /// short timeout can fail push/pulls on slow links, while a long one lets silent peers tie up
    /// streams.
    pub read_timeout: Duration,

    /// How long a stream write may wait for buffer space. Defaults to 60 s, and works like
    /// `read_timeout`.
    pub write_timeout: Duration,

    /// The maximum lifetime of an inbound stream, or `None` for no limit. Defaults to 5 minutes.
    ///
    /// Once it expires, reads and writes fail with [`TimedOut`](std::io::ErrorKind::TimedOut).
    ///
    /// A short lifetime can cut off large state transfers, while a long one lets a peer tie up a
    /// stream by trickling bytes.
    ///
    /// Values below 2 minutes log a warning, because requests share a stream for a minute and are
    /// interrupted when it expires.
    pub stream_timeout: Option<Duration>,

    /// The networks to accept packets and streams from. All other traffic is dropped and counted.
    ///
    /// Defaults to `None`, which accepts everything; an empty list accepts nothing. Outgoing
    /// traffic isn't filtered.
    ///
    /// This checks the source of each packet and stream, unlike Go memberlist's `CIDRsAllowed`,
    /// which checks member addresses.
    pub allowed: Option<Vec<IpNet>>,
}

impl NetConfig {
    /// Creates the default config for a single address; see [`bind_addrs`](Self::bind_addrs).
    pub fn new(bind_addr: SocketAddr) -> Self {
        Self {
            bind_addrs: vec![bind_addr],
            advertise_addr: None,
            advertise_network: None,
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

    /// Returns whether [`allowed`](Self::allowed) permits packets and streams from `ip`.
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
