//! Errors for flags in the spelling of Serf.

use std::ffi::OsString;

/// Flags of Serf, and what to use instead.
type Flags = &'static [(&'static [&'static str], &'static str)];

/// The flags of `serf agent`.
const AGENT_FLAGS: Flags = &[
    (&["advertise"], "use --advertise"),
    (&["bind"], "use --bind"),
    (&["broadcast-timeout"], "leave it out; a leave takes up to 10 s"),
    (&["config-dir"], "use --config-dir"),
    (&["config-file"], "use --config-file"),
    (&["disable-compression"], "use --no-compress"),
    (
        &["discover", "mdns-iface", "mdns-disable-ipv4", "mdns-disable-ipv6"],
        "use --join; there is no mDNS",
    ),
    (&["encrypt"], "use --key, or --keyring"),
    (&["event-handler"], "use --event-handler"),
    (&["iface"], "use --bind with the address of the interface"),
    (&["join", "retry-join"], "use --join, which also retries"),
    (&["keyring-file"], "use --keyring"),
    (&["log-level", "syslog"], "the log goes to standard error, and RUST_LOG sets its level"),
    (&["node"], "use --name"),
    (&["profile"], "use --preset"),
    (&["protocol"], "leave it out; the agent works with versions 4 and 5"),
    (&["rejoin"], "leave it out; the agent joins the members of --snapshot at each start"),
    (&["replay"], "use --replay"),
    (&["retry-interval", "retry-max"], "leave it out; --join retries while the agent is alone"),
    (&["role"], "use --tag role=VALUE"),
    (&["rpc-addr", "rpc-auth"], "use --socket; there is no RPC interface"),
    (&["snapshot"], "use --snapshot"),
    (&["tag"], "use --tag"),
    (&["tags-file"], "use --tags-file"),
];

/// The flags of Serf's commands for a running agent.
const CLIENT_FLAGS: Flags = &[
    (&["rpc-addr", "rpc-auth"], "use --socket; there is no RPC interface"),
    (&["format"], "use --json"),
    (&["set", "delete"], "use `tags KEY=VALUE` to set a tag, and `tags KEY=` to delete it"),
    (&["prune"], "use --prune"),
    (
        &[
            "coalesce",
            "detailed",
            "name",
            "no-ack",
            "node",
            "relay-factor",
            "replay",
            "status",
            "tag",
            "timeout",
        ],
        "the commands for a running agent have no equivalent",
    ),
    (&["list", "install", "use", "remove"], "use `keys list|install|activate|remove`"),
];

/// Returns an error for the first flag of Serf that this program does not have in that spelling.
///
/// Serf accepts one dash and two. The value is not repeated, since it may be a key.
pub(crate) fn error(
    args: &[OsString],
    is_client: bool,
    is_own_flag: impl Fn(&str) -> bool,
) -> Option<String> {
    let flags = if is_client { CLIENT_FLAGS } else { AGENT_FLAGS };
    args.iter().filter_map(|arg| arg.to_str()).take_while(|arg| *arg != "--").find_map(|arg| {
        let flag = arg.split('=').next()?;
        let name = match flag.strip_prefix("--") {
            Some(name) => Some(name).filter(|name| !is_own_flag(name))?,
            None => flag.strip_prefix('-')?,
        };
        let (_, instead) = flags.iter().find(|(names, _)| names.contains(&name))?;
        Some(format!("{flag} is a Serf flag; {instead}"))
    })
}
