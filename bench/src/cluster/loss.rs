//! Packet loss and partitions on the loopback device, in a network namespace that belongs to one
//! program and ends with it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};

/// Starts the program given as arguments, in a network whose loopback device is up.
const IN_OWN_NETWORK: &str = r#"ip link set lo up && exec "$0" "$@""#;

/// Returns the program and the arguments that start this program in a network namespace of its own.
pub fn in_own_network(path: &Path, more: &[String]) -> (PathBuf, Vec<String>) {
    let path = path.to_string_lossy().into_owned();
    let mut args = ["--net", "sh", "-c", IN_OWN_NETWORK].map(str::to_owned).to_vec();
    args.push(path);
    args.extend(more.iter().cloned());
    ("unshare".into(), args)
}

/// Drops this share of all packets in the network of a process, in percent.
///
/// # Errors
/// Fails if the process has the network of the benchmark, or if `nft` fails.
pub fn lose_packets(process: u32, percent: u8) -> Result<(), String> {
    let rules = format!(
        "table inet loss {{\nchain incoming {{\ntype filter hook input priority 0\n\
         numgen random mod 100 < {percent} drop\n}}\n}}\n"
    );
    load_rules(process, &rules)
}

/// Drops the datagrams between two groups of ports in the network of a process, until [`heal`].
///
/// The source port of a TCP connection does not show its node, so all TCP packets are dropped,
/// even within a side. Blocking only new connections would let pooled ones cross the partition.
///
/// # Errors
/// Fails like [`lose_packets`].
pub fn partition(process: u32, sides: [&[u16]; 2]) -> Result<(), String> {
    let [one, other] =
        sides.map(|ports| ports.iter().map(u16::to_string).collect::<Vec<_>>().join(","));
    let rules = format!(
        "udp sport {{ {one} }} udp dport {{ {other} }} drop\n\
         udp sport {{ {other} }} udp dport {{ {one} }} drop"
    );
    partition_by(process, &rules)
}

/// Starts a [`partition`] whose datagrams these rules drop.
pub(super) fn partition_by(process: u32, rules: &str) -> Result<(), String> {
    let rules = format!(
        "table inet partition {{\nchain incoming {{\ntype filter hook input priority 0\n\
         {rules}\nmeta l4proto tcp drop\n}}\n}}\n"
    );
    load_rules(process, &rules)
}

/// Ends the [`partition`].
///
/// # Errors
/// Fails like [`lose_packets`].
pub fn heal(process: u32) -> Result<(), String> {
    load_rules(process, "delete table inet partition\n")
}

/// Returns the argument of `nsenter` for the network of a process. Fails for the network of the
/// benchmark itself.
pub(super) fn network_of(process: u32) -> Result<String, String> {
    let network = format!("/proc/{process}/ns/net");
    let id = |path: &str| std::fs::read_link(path).map_err(|error| format!("{path}: {error}"));
    if id(&network)? == id("/proc/self/ns/net")? {
        return Err("the program has no network of its own".into());
    }
    Ok(format!("--net={network}"))
}

pub(super) fn load_rules(process: u32, rules: &str) -> Result<(), String> {
    configure(process, ["nft", "-f", "-"], rules)
}

/// Runs a tool in the network of a process, with a script as its standard input.
pub(super) fn configure(process: u32, tool: [&str; 3], script: &str) -> Result<(), String> {
    let say = |error: std::io::Error| format!("nsenter: {error}");
    let mut command = Process::new("nsenter");
    command.arg(network_of(process)?).args(tool).stdin(Stdio::piped());
    let mut child = command.spawn().map_err(say)?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(script.as_bytes()).map_err(say)?;
    }
    if !child.wait().map_err(say)?.success() {
        return Err(format!("{} rejected this script:\n{script}", tool[0]));
    }
    Ok(())
}
