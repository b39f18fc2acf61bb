//! Chooses the address to advertise.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::interfaces::{Interface, interfaces};
use super::{IpNet, Local};

/// Returns the address to advertise for a transport whose first socket is `bound`.
///
/// - If `wanted` is given, that address. Port 0 is replaced by the bound port.
/// - Otherwise `bound`, unless it is a wildcard such as `0.0.0.0`.
/// - For a wildcard, one of this machine's interface addresses.
///
/// Interface addresses are ranked by these rules, in order:
/// 1. The IP version must match the wildcard's. A dual-stack `[::]` accepts both, and prefers IPv4
///    if the next rule ends in a tie.
/// 2. Private addresses (RFC 1918 and fc00::/7) come first, then public ones, then container or VM
///    bridges and interfaces without a carrier, and finally loopback. Link-local addresses are
///    never used.
/// 3. On Linux, a stable IPv6 address is preferred to a temporary one. A deprecated address follows
///    all other private and public ones. Duplicate addresses are never used.
/// 4. The address that the default route uses is preferred.
/// 5. An address still undergoing Linux's duplicate detection ranks below one that is ready.
/// 6. Remaining ties go to the first address that the OS lists.
///
/// [`AdvertisedAddr`](super::AdvertisedAddr) chooses again when the machine's addresses change.
///
/// # Errors
/// Fails if the network interfaces can't be listed.
pub fn advertise_addr(wanted: Option<SocketAddr>, bound: Local) -> io::Result<SocketAddr> {
    let chosen = || Ok((choose_now(bound, None, Past::default())?.ip, bound.addr.port()).into());
    fixed_addr(wanted, bound).map_or_else(chosen, Ok)
}

/// Returns the address to advertise, or `None` if one must be picked from the interfaces.
pub(super) fn fixed_addr(wanted: Option<SocketAddr>, bound: Local) -> Option<SocketAddr> {
    if let Some(mut addr) = wanted {
        if addr.port() == 0 {
            addr.set_port(bound.addr.port());
        }
        return Some(addr);
    }
    (!bound.addr.ip().is_unspecified()).then_some(bound.addr)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Choice {
    pub(super) ip: IpAddr,
    pub(super) interface: Option<String>,
    pub(super) reach: Reach,
    pub(super) is_default_route: bool,
    is_temporary: bool,
    is_deprecated: bool,
    is_tentative: bool,
}

/// Explains why the address was chosen, for the log.
impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.reach {
            Reach::Private => "private address",
            Reach::Public => "public address, and no interface has a private one",
            Reach::Local => {
                "container bridge or interface without carrier, and no other has an address"
            }
            Reach::Loopback => "no interface has another address",
        })?;
        if self.is_default_route {
            f.write_str(", used by the default route")?;
        }
        Ok(())
    }
}

/// What a running transport knows from its earlier choices.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Past {
    pub(super) current: Option<IpAddr>,
    pub(super) former: Option<IpAddr>,
    /// Whether other members can reach the current address, or `None` if there are none.
    pub(super) is_reached: Option<bool>,
}

/// Picks one of the machine's addresses, as described in
/// [`AdvertisedAddr::renew`](super::AdvertisedAddr::renew).
pub(super) fn choose_now(bound: Local, network: Option<IpNet>, past: Past) -> io::Result<Choice> {
    let routes = [default_route_v4(), default_route_v6()].map(|route| route.ok());
    let all = interfaces()?;
    let Some(network) = network else { return Ok(choose(bound, &all, &routes, past)) };

    let choice = choose(bound, &within(network, &all), &routes, past);
    if choice.interface.is_some() {
        return Ok(choice);
    }
    let listed = Vec::from_iter(all.iter().map(|it| it.ip.to_string())).join(", ");
    Err(not_in_network(network, bound, &format!("this host has {listed}")))
}

/// Returns the address that `network` was written with, as in `10.9.0.11/24`, if this machine has
/// it, and otherwise all its addresses in that network.
fn within(network: IpNet, all: &[Interface]) -> Vec<Interface> {
    // A plain network names no address, even though flannel gives its interface the first one.
    let has_host_part = network.addr() != network.network();
    let is_typed = has_host_part && all.iter().any(|interface| interface.ip == network.addr());
    let is_wanted = |ip| if is_typed { ip == network.addr() } else { network.contains(&ip) };
    let mut inside: Vec<_> = all.iter().filter(|it| is_wanted(it.ip)).cloned().collect();

    // If only container bridges match, the user has chosen one, so it counts as reachable.
    if inside.iter().all(|interface| interface.is_virtual) {
        for interface in &mut inside {
            interface.is_virtual = false;
        }
    }
    inside
}

pub(super) fn not_in_network(network: IpNet, bound: Local, advice: &str) -> io::Error {
    let message = format!("a node bound to {} has no address in {network}; {advice}", bound.addr);
    io::Error::new(io::ErrorKind::AddrNotAvailable, message)
}

/// Picks the best of `interfaces` for a wildcard bind. `routes` holds each default route's source
/// address, if known.
fn choose(bound: Local, interfaces: &[Interface], routes: &[Option<IpAddr>], past: Past) -> Choice {
    let candidate = |interface: &Interface| {
        let is_default_route = has_default_route(interface, interfaces, routes);
        let reach = reach(interface, is_default_route)?;
        Some(Choice {
            ip: interface.ip,
            interface: Some(interface.name.clone()),
            reach,
            is_default_route,
            is_temporary: interface.is_temporary,
            is_deprecated: interface.is_deprecated,
            is_tentative: interface.is_tentative,
        })
    };

    interfaces
        .iter()
        .filter(|interface| bound.dual_stack || interface.ip.is_ipv4() == bound.addr.is_ipv4())
        .filter(|interface| !is_renumbered(interface, interfaces, past))
        .filter_map(candidate)
        // `min_by_key` returns the first minimum, so the OS's order breaks ties.
        .min_by_key(|choice| Rank::of(choice, past))
        .unwrap_or_else(|| Choice {
            ip: loopback(bound),
            interface: None,
            reach: Reach::Loopback,
            is_default_route: false,
            is_temporary: false,
            is_deprecated: false,
            is_tentative: false,
        })
}

/// Detects IPv6 renumbering: our current address is deprecated, and its interface has a usable
/// replacement.
///
/// The former address doesn't count as one, since the node has already given it up.
fn is_renumbered(address: &Interface, all: &[Interface], past: Past) -> bool {
    let is_successor = |other: &Interface| {
        let is_sibling = other.name == address.name && other.ip.is_ipv6();
        let is_ready = !other.is_deprecated && !other.is_tentative;
        let is_usable =
            is_ready && reach(other, false).is_some_and(|reach| reach != Reach::Loopback);
        is_sibling && is_usable && past.former != Some(other.ip)
    };
    let is_current = past.current == Some(address.ip);
    is_current && address.is_deprecated && all.iter().any(is_successor)
}

fn has_default_route(interface: &Interface, all: &[Interface], routes: &[Option<IpAddr>]) -> bool {
    let mut sources = all.iter().filter(|source| routes.contains(&Some(source.ip)));
    sources.any(|source| {
        if source.is_temporary {
            // Routes prefer temporary addresses, so let one represent the stable addresses on its
            // interface.
            source.name == interface.name && interface.ip.is_ipv6()
        } else {
            source.ip == interface.ip
        }
    })
}

/// A sort key for addresses, where the lowest wins. Fields are compared in order, with `false`
/// ranking better than `true`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    evidence: Evidence,
    /// The address is deprecated, or unreachable from other hosts.
    is_last_resort: bool,
    reach: Reach,
    is_temporary: bool,
    /// Makes a node without members prefer its former address, the only case in which this is
    /// `false`.
    is_not_return: bool,
    is_change: bool,
    is_ipv6: bool,
    lacks_default_route: bool,
    is_tentative: bool,
}

/// What contact with other members tells us about an address, best first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The current address if members can reach it, and otherwise the former one.
    Preferred,
    /// The current address looks usable but members can't reach it, perhaps because of a partition.
    Unreached,
    None,
}

impl Rank {
    fn of(choice: &Choice, past: Past) -> Self {
        let is_current = past.current == Some(choice.ip);
        let is_former = past.former == Some(choice.ip);
        let is_usable = choice.reach <= Reach::Public;
        let evidence = match past.is_reached {
            Some(true) if is_current && choice.reach != Reach::Loopback => Evidence::Preferred,
            Some(false) if is_former && is_usable => Evidence::Preferred,
            Some(false) if is_current && is_usable => Evidence::Unreached,
            _ => Evidence::None,
        };

        Self {
            evidence,
            is_last_resort: choice.is_deprecated || !is_usable,
            reach: choice.reach,
            is_temporary: choice.is_temporary,
            is_not_return: !is_former || past.is_reached.is_some(),
            is_change: !is_current,
            is_ipv6: choice.ip.is_ipv6(),
            lacks_default_route: !choice.is_default_route,
            is_tentative: choice.is_tentative,
        }
    }
}

/// Who can reach an address, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Private,
    Public,
    /// Only containers and VMs on this machine, or nobody if the interface has no carrier.
    Local,
    Loopback,
}

/// Returns `None` if the address must never be advertised.
fn reach(interface: &Interface, is_default_route: bool) -> Option<Reach> {
    let ip = interface.ip;
    let (private, link_local) = match ip {
        IpAddr::V4(v4) => (v4.is_private(), v4.is_link_local()),
        IpAddr::V6(v6) => (v6.is_unique_local(), v6.is_unicast_link_local()),
    };
    // A virtual interface does lead to other hosts if it has the default route, as inside a
    // container.
    let is_internal = interface.is_virtual && !is_default_route;

    if link_local || ip.is_unspecified() || ip.is_multicast() {
        None
    } else if ip.is_loopback() {
        Some(Reach::Loopback)
    } else if !interface.is_running || is_internal {
        Some(Reach::Local)
    } else if private {
        Some(Reach::Private)
    } else {
        Some(Reach::Public)
    }
}

fn loopback(bound: Local) -> IpAddr {
    if bound.addr.is_ipv4() || bound.dual_stack {
        Ipv4Addr::LOCALHOST.into()
    } else {
        Ipv6Addr::LOCALHOST.into()
    }
}

/// Finds the default route's source address by connecting a UDP socket, which sends nothing. The
/// destination is reserved for documentation, so no other route should match it.
fn default_route_v4() -> io::Result<IpAddr> {
    source_towards((Ipv4Addr::UNSPECIFIED, 0).into(), (Ipv4Addr::new(192, 0, 2, 1), 9).into())
}

fn default_route_v6() -> io::Result<IpAddr> {
    let documentation = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
    source_towards((Ipv6Addr::UNSPECIFIED, 0).into(), (documentation, 9).into())
}

fn source_towards(from: SocketAddr, to: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind(from)?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(addr: &str) -> Local {
        Local { addr: addr.parse().unwrap(), dual_stack: false }
    }

    fn dual() -> Local {
        Local { dual_stack: true, ..bound("[::]:7946") }
    }

    /// Parses an address of an ordinary interface. A prefix such as `docker0|` or `down|` sets
    /// another kind.
    fn interface(written: &str) -> Interface {
        let (kind, ip) = written.split_once('|').unwrap_or(("eth0", written));
        Interface {
            name: match kind {
                "temporary" | "deprecated" | "tentative" => "eth0".to_owned(),
                name => name.to_owned(),
            },
            ip: ip.parse().unwrap(),
            is_running: kind != "down",
            is_virtual: kind == "docker0",
            is_temporary: kind == "temporary",
            is_deprecated: kind == "deprecated",
            is_tentative: kind == "tentative",
        }
    }

    fn chosen(bound: Local, interfaces: &[&str], routes: &[&str]) -> String {
        chosen_after(bound, interfaces, routes, Past::default())
    }

    fn chosen_after(bound: Local, interfaces: &[&str], routes: &[&str], past: Past) -> String {
        let interfaces: Vec<_> = interfaces.iter().map(|written| interface(written)).collect();
        let routes: Vec<_> = routes.iter().map(|ip| ip.parse().ok()).collect();
        choose(bound, &interfaces, &routes, past).ip.to_string()
    }

    #[test]
    fn a_configured_address_is_used_with_the_bound_port_for_port_zero() {
        let wanted = |addr: &str| {
            advertise_addr(Some(addr.parse().unwrap()), bound("0.0.0.0:7946")).unwrap().to_string()
        };
        assert_eq!(wanted("203.0.113.9:1234"), "203.0.113.9:1234");
        assert_eq!(wanted("203.0.113.9:0"), "203.0.113.9:7946");
    }

    #[test]
    fn a_bound_address_is_advertised_as_it_is() {
        let addr = advertise_addr(None, bound("127.0.0.1:7946")).unwrap();
        assert_eq!(addr.to_string(), "127.0.0.1:7946");
    }

    #[test]
    fn a_wildcard_is_replaced_by_a_usable_address() {
        let addr = advertise_addr(None, bound("0.0.0.0:7946")).unwrap();
        assert!(addr.is_ipv4() && !addr.ip().is_unspecified() && addr.port() == 7946, "{addr}");
    }

    #[test]
    fn private_addresses_precede_public_ones_and_loopback() {
        let v4 = bound("0.0.0.0:7946");
        let all = ["127.0.0.1", "169.254.0.5", "198.51.100.7", "10.0.0.5", "192.168.0.5"];
        assert_eq!(chosen(v4, &all, &[]), "10.0.0.5");
        assert_eq!(chosen(v4, &all[..3], &[]), "198.51.100.7");
        assert_eq!(chosen(v4, &all[..2], &[]), "127.0.0.1");
        assert_eq!(chosen(v4, &[], &[]), "127.0.0.1");
    }

    #[test]
    fn a_stable_address_precedes_the_temporary_one_that_the_route_uses() {
        let all = ["eth1|2001:db8:9::1", "temporary|2001:db8::aa", "2001:db8::1"];
        assert_eq!(chosen(dual(), &all, &["2001:db8::aa"]), "2001:db8::1");
        assert_eq!(chosen(dual(), &all[1..2], &["2001:db8::aa"]), "2001:db8::aa");
    }

    #[test]
    fn a_deprecated_address_is_used_only_if_no_other_one_works() {
        let all = ["::1", "deprecated|fd00::1", "2001:db8::1"];
        assert_eq!(chosen(dual(), &all, &[]), "2001:db8::1");
        assert_eq!(chosen(dual(), &all[..2], &[]), "fd00::1");

        let after = |past| chosen_after(dual(), &all, &[], past);
        assert_eq!(after(past("fd00::1", "", Some(true))), "2001:db8::1");
        assert_eq!(after(past("2001:db8::1", "fd00::1", Some(false))), "fd00::1");
        assert_eq!(after(past("fd00::1", "2001:db8::1", Some(true))), "fd00::1");
    }

    #[test]
    fn bridges_of_containers_and_interfaces_without_a_carrier_come_after_public_ones() {
        let v4 = bound("0.0.0.0:7946");
        let docker = ["127.0.0.1", "docker0|172.17.0.1", "down|10.0.0.5", "198.51.100.7"];
        assert_eq!(chosen(v4, &docker, &["198.51.100.7"]), "198.51.100.7");
        assert_eq!(chosen(v4, &docker, &[]), "198.51.100.7");
        assert_eq!(chosen(v4, &docker[..3], &[]), "172.17.0.1");
        // A bridge that the default route uses counts as an ordinary interface.
        assert_eq!(chosen(v4, &docker, &["172.17.0.1"]), "172.17.0.1");
    }

    #[test]
    fn a_network_only_filters_and_a_typed_address_wins() {
        let bridges = ["docker0|10.88.0.1", "docker0|10.0.0.0"].into_iter();
        let all = bridges.chain(["198.51.100.7", "10.9.0.21", "10.9.0.11"]);
        let all: Vec<_> = all.map(interface).collect();
        for (network, expected) in [
            ("10.0.0.0/8", "10.9.0.21"),
            ("10.88.0.0/16", "10.88.0.1"),
            ("10.9.0.11/24", "10.9.0.11"),
            ("10.88.0.1/8", "10.88.0.1"),
            ("10.9.0.99/24", "10.9.0.21"),
        ] {
            let inside = within(network.parse().unwrap(), &all);
            let choice = choose(bound("0.0.0.0:7946"), &inside, &[], Past::default());
            assert_eq!((&*choice.ip.to_string(), choice.reach), (expected, Reach::Private));
        }
    }

    #[test]
    fn the_default_route_decides_among_equals_only() {
        let v4 = bound("0.0.0.0:7946");
        let two = ["172.16.0.1", "192.168.0.5", "198.51.100.7"];
        assert_eq!(chosen(v4, &two, &["192.168.0.5"]), "192.168.0.5");
        assert_eq!(chosen(v4, &two, &["198.51.100.7"]), "172.16.0.1");
        assert_eq!(chosen(v4, &two, &["10.9.9.9", "nonsense"]), "172.16.0.1");
    }

    #[test]
    fn the_ip_version_is_that_of_the_wildcard() {
        let both = ["::1", "fe80::5", "2001:db8::5", "fd00::5", "127.0.0.1", "192.168.0.5"];
        assert_eq!(chosen(bound("0.0.0.0:1"), &both, &[]), "192.168.0.5");
        assert_eq!(chosen(bound("[::]:1"), &both, &[]), "fd00::5");
        assert_eq!(chosen(bound("[::]:1"), &both[..3], &[]), "2001:db8::5");
        assert_eq!(chosen(bound("[::]:1"), &["127.0.0.1"], &[]), "::1");
        assert_eq!(chosen(dual(), &both, &[]), "192.168.0.5");
        assert_eq!(chosen(dual(), &both[..5], &[]), "fd00::5");
        assert_eq!(chosen(dual(), &["::1", "127.0.0.1"], &[]), "127.0.0.1");
    }

    #[test]
    fn the_current_address_stays_while_it_is_as_good_as_others() {
        let v4 = bound("0.0.0.0:7946");
        let all = ["127.0.0.1", "10.0.0.5", "192.168.0.5"];
        let current = past("192.168.0.5", "", None);
        assert_eq!(chosen_after(v4, &all, &["10.0.0.5"], current), "192.168.0.5");
        assert_eq!(chosen_after(v4, &all[..2], &[], current), "10.0.0.5");
        assert_eq!(chosen_after(v4, &all, &[], past("127.0.0.1", "", None)), "10.0.0.5");
    }

    #[test]
    fn a_running_node_keeps_a_deprecated_address_until_its_successor_is_ready() {
        let all = ["deprecated|fd00::1", "tentative|fd00::2"];
        assert_eq!(chosen_after(dual(), &all, &[], past("fd00::1", "", Some(true))), "fd00::1");
        assert_eq!(chosen(dual(), &all, &[]), "fd00::2");
    }

    fn past(current: &str, former: &str, is_reached: Option<bool>) -> Past {
        Past { current: current.parse().ok(), former: former.parse().ok(), is_reached }
    }

    #[test]
    fn an_address_that_members_reach_stays_through_a_flap_and_beside_a_tunnel() {
        let after = |all, past| chosen_after(bound("0.0.0.0:7946"), all, &[], past);
        let flap = ["down|10.0.0.5", "192.168.0.5"];
        assert_eq!(after(&flap, past("10.0.0.5", "", Some(true))), "10.0.0.5");
        assert_eq!(after(&flap, past("10.0.0.5", "", Some(false))), "192.168.0.5");
        let tunnel = ["198.51.100.7", "10.8.0.6"];
        for is_reached in [true, false] {
            assert_eq!(after(&tunnel, past("198.51.100.7", "", Some(is_reached))), "198.51.100.7");
        }
        assert_eq!(after(&tunnel, past("198.51.100.7", "", None)), "10.8.0.6");
    }

    #[test]
    fn a_node_returns_from_an_address_that_no_member_reaches() {
        let after = |all, is_reached| {
            chosen_after(
                bound("0.0.0.0:7946"),
                all,
                &[],
                past("192.168.0.5", "10.0.0.5", is_reached),
            )
        };
        let both = ["192.168.0.5", "10.0.0.5"];
        assert_eq!(after(&both, Some(false)), "10.0.0.5");
        assert_eq!(after(&both, None), "10.0.0.5");
        assert_eq!(after(&both, Some(true)), "192.168.0.5");
        assert_eq!(after(&["192.168.0.5", "down|10.0.0.5"], Some(false)), "192.168.0.5");
    }
}
