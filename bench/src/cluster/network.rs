//! Networks in which each node has a host of its own. They exist only in the network namespace of
//! one program.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use memberlist_bench_fleet::protocol::Host;

use super::loss::{configure, load_rules, network_of, partition_by};
use super::worker::{Program, Worker};

// The page and the README quote these three values. After a change, repeat the slice `distance`.

/// The round-trip time of the WAN.
pub const ROUND_TRIP_MS: u32 = 150;
/// The share of the WAN's packets that are lost, in each direction.
pub const LOSS_PERCENT: u32 = 1;
/// The bandwidth towards each host of the WAN.
pub const MEGABITS_PER_S: u32 = 100;

/// The tun device of the WAN.
pub(super) const WAN_DEVICE: &str = "bench-wan";
const PORT: u16 = 7946;

/// The network between the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// The loopback device, without delay or loss.
    Lan,
    /// A tun device whose relay delays and drops packets.
    Wan,
}

impl Network {
    /// Returns the addresses of a node.
    ///
    /// The kernel sends packets for its own addresses over the loopback device, so a node of the
    /// WAN advertises an address in another subnet, which is routed to the relay. The relay
    /// exchanges the two subnets in each packet.
    ///
    /// # Panics
    /// If the number is above 253.
    pub fn host(self, node: usize) -> Host {
        assert!(node < 254, "a subnet has room for 254 nodes");
        let address = |[a, b, c]: [u8; 3]| SocketAddr::from(([a, b, c, node as u8 + 1], PORT));
        match self {
            Self::Lan => Host { bind: address([127, 0, 1]), advertise: address([127, 0, 1]) },
            Self::Wan => Host { bind: address([10, 0, 1]), advertise: address([10, 0, 2]) },
        }
    }
}

/// Creates the WAN in the network namespace of a program. The WAN exists until the returned relay
/// is dropped.
///
/// # Errors
/// Fails if the program has no network of its own, or the kernel has no tun devices.
pub fn start_wan(process: u32, relay: &Path) -> Result<Worker, String> {
    let mut args = vec![network_of(process)?, relay.display().to_string(), WAN_DEVICE.into()];
    args.extend([ROUND_TRIP_MS, LOSS_PERCENT, MEGABITS_PER_S].map(|value| value.to_string()));
    let relay = Worker::start(&Program { path: "nsenter".into(), args })
        .map_err(|error| format!("cannot start the relay of the WAN: {error}"))?;

    // The long queue keeps bursts while the relay waits for a core.
    let script = format!(
        "address add 10.0.1.1/24 dev lo\n\
         link set {WAN_DEVICE} up txqueuelen 20000\n\
         route add 10.0.2.0/24 dev {WAN_DEVICE} src 10.0.1.1\n"
    );
    configure(process, ["ip", "-batch", "-"], &script)?;
    Ok(relay)
}

/// Starts a [partition](super::loss::partition) between these nodes of the WAN and the others.
///
/// # Errors
/// Fails if the program has no network of its own, or `nft` fails.
pub fn cut_off(process: u32, nodes: Range<usize>) -> Result<(), String> {
    let [first, last] = [nodes.start, nodes.end - 1].map(|node| Network::Wan.host(node));
    let sources = format!("{}-{}", first.advertise.ip(), last.advertise.ip());
    let destinations = format!("{}-{}", first.bind.ip(), last.bind.ip());
    let rules = format!(
        "ip saddr {sources} ip daddr != {destinations} drop\n\
         ip saddr != {sources} ip daddr {destinations} drop"
    );
    partition_by(process, &rules)
}

/// Starts counting the WAN's traffic between regions, each a series of `size` nodes.
///
/// The source of a TCP connection doesn't identify its node, so all TCP packets count.
///
/// # Errors
/// Fails if the program has no network of its own, or `nft` fails.
pub fn count_between_regions(process: u32, nodes: usize, size: usize) -> Result<(), String> {
    let accept_within = |start: usize| {
        let [first, last] = [start, nodes.min(start + size) - 1].map(|it| Network::Wan.host(it));
        let sources = format!("{}-{}", first.advertise.ip(), last.advertise.ip());
        let destinations = format!("{}-{}", first.bind.ip(), last.bind.ip());
        format!("meta l4proto udp ip saddr {sources} ip daddr {destinations} accept\n")
    };
    let within: String = (0..nodes).step_by(size).map(accept_within).collect();
    let rules = format!(
        "table ip regions {{
            counter crossing {{ }}
            chain incoming {{
                type filter hook input priority 0
                {within}
                counter name crossing
            }}
        }}\n"
    );
    load_rules(process, &rules)
}

/// Returns the bytes [between regions](count_between_regions) so far, with IP headers.
///
/// # Errors
/// Fails if counting hasn't started.
pub fn bytes_between_regions(process: u32) -> Result<f64, String> {
    let mut list = Command::new("nsenter");
    list.arg(network_of(process)?).args(["nft", "list", "counter", "ip", "regions", "crossing"]);
    let output = list.output().map_err(|error| format!("nsenter: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let bytes = text.split_whitespace().skip_while(|word| *word != "bytes").nth(1);
    bytes.and_then(|it| it.parse().ok()).ok_or_else(|| format!("nft lists no counter: {text}"))
}

/// Drops all further packets from and to a host. The caller must stop the host's node at once.
///
/// The connections that a node has dialed do not have its address as their source. But a lost host
/// closes no connection, so the rules also silence each connection that its dialer closes within
/// the next second.
///
/// # Errors
/// Fails if the program has no network of its own, or `nft` fails.
pub fn disconnect(nodes: &Worker, host: Host) -> Result<(), String> {
    let source = host.advertise.ip();
    let destination = host.bind.ip();
    let rules = format!(
        "table ip lost_host {{
            set stopping {{ type inet_proto; flags timeout; elements = {{ tcp timeout 1s }}; }}
            set dialed {{ type ipv4_addr . inet_service; flags dynamic; }}
            chain incoming {{
                type filter hook input priority 0
                ip saddr {source} drop
                ip daddr {destination} drop
                meta l4proto @stopping tcp dport {PORT} tcp flags & (fin | rst) != 0 \
                    add @dialed {{ ip daddr . tcp sport }}
                ip daddr . tcp sport @dialed drop
            }}
        }}\n"
    );
    load_rules(nodes.process(), &rules)
}
