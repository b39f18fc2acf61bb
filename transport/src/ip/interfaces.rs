//! The addresses of this machine, and the kind of their interfaces.

use std::io;
use std::net::IpAddr;

use if_addrs::{IfOperStatus, get_if_addrs};

/// Names that container engines, virtual machines and overlay networks give to the interfaces of their networks.
const VIRTUAL_PREFIXES: &[&str] = &[
    "docker",
    "podman",
    "cni",
    "lxcbr",
    "lxdbr",
    "incusbr",
    "virbr",
    "vnet",
    "vmnet",
    "vboxnet",
    "veth",
    "flannel",
    "cali",
    "cilium",
    "weave",
    "kube-",
    "nodelocaldns",
    "bridge1",
    "vEthernet",
];

/// An interface address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) ip: IpAddr,
    /// Whether the interface is up and has a carrier.
    pub(super) is_running: bool,
    /// Whether the interface belongs to containers or virtual machines on this machine.
    pub(super) is_virtual: bool,
}

/// Lists the addresses of all interfaces, in the order of the system.
///
/// # Errors
/// Fails if the system does not list its interfaces.
pub(super) fn interfaces() -> io::Result<Vec<Interface>> {
    let interfaces = get_if_addrs()?.into_iter().map(|interface| {
        let ip = interface.ip();
        let is_running = interface.oper_status == IfOperStatus::Up;
        let is_virtual = is_virtual_name(&interface.name) || is_virtual_bridge(&interface.name);
        Interface { name: interface.name, ip, is_running, is_virtual }
    });
    Ok(interfaces.collect())
}

fn is_virtual_name(name: &str) -> bool {
    // Docker names a network's bridge after the network's identifier. OpenWrt's `br-lan` is a physical network.
    let is_docker_network = name
        .strip_prefix("br-")
        .is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    is_docker_network || VIRTUAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns whether this is a bridge without a connection to a network outside this machine.
#[cfg(target_os = "linux")]
fn is_virtual_bridge(name: &str) -> bool {
    let dir = std::path::Path::new("/sys/class/net").join(name);
    let Ok(ports) = std::fs::read_dir(dir.join("brif")) else { return false };
    !ports.flatten().any(|port| is_physical(&dir.with_file_name(port.file_name())))
}

#[cfg(not(target_os = "linux"))]
fn is_virtual_bridge(_: &str) -> bool {
    false
}

/// Returns whether an interface is a device, or is built on other interfaces, such as a VLAN or a bond.
#[cfg(target_os = "linux")]
fn is_physical(dir: &std::path::Path) -> bool {
    let is_lower =
        |entry: std::fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"lower_");
    dir.join("device").exists()
        || std::fs::read_dir(dir).is_ok_and(|entries| entries.flatten().any(is_lower))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_interfaces_are_recognized_by_name() {
        for name in ["docker0", "br-1a2b3c4d5e6f", "virbr0", "veth12ab", "cni0", "vEthernet (WSL)"]
        {
            assert!(is_virtual_name(name), "{name}");
        }
        for name in ["eth0", "br0", "br-lan", "br-1a2b3c4d5e6g", "enp3s0", "wlan0", "bond0", "en0"]
        {
            assert!(!is_virtual_name(name), "{name}");
        }
    }

    #[test]
    fn the_loopback_interface_runs_and_is_not_virtual() {
        let all = interfaces().unwrap();
        let loopback = all.iter().find(|interface| interface.ip.is_loopback()).unwrap();
        assert!(loopback.is_running && !loopback.is_virtual, "{all:?}");
    }
}
