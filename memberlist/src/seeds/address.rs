//! Parses seeds. A *seed* is the address of a member through which a node joins a cluster.
//!
//! The form is `[name/]host[:port]`, as in Go memberlist:
//!
//! - The string before the first `/` is the expected name of the node.
//! - The host is an IP address or a host name. An IPv6 address with a port needs brackets.
//! - The port is a decimal number. Without one, the default port applies.
//! - The prefixes `dns+` and `dnssrv+` before the host choose between addresses and SRV records, as
//!   in Thanos and Loki.
//!
//! This module only parses strings. It does not resolve host names.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// A parsed join address.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct JoinAddress {
    name: Option<String>,
    host: String,
    port: u16,
    /// Whether to look up SRV records.
    is_service: bool,
}

/// Host prefixes, and whether each selects an SRV lookup.
const PREFIXES: [(&str, bool); 3] = [("dns+", false), ("dnssrv+", true), ("dnssrvnoa+", true)];

/// A string that is not a join address. The caller has to correct it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The string begins with `/`.
    #[error(
        "\"{address}\" has no node name before the \"/\"; write \"name/host:port\", or leave the \
         \"/\" out"
    )]
    EmptyName {
        /// The whole text.
        address: String,
    },
    /// The host is missing.
    #[error("\"{address}\" has no host; write \"host:port\" or \"host\", with no \"/\" at the end")]
    EmptyHost {
        /// The whole text.
        address: String,
    },
    /// Colons or brackets do not match.
    #[error("\"{address}\": {fault}; write an IPv6 address with a port as \"[::1]:7946\"")]
    Malformed {
        /// The whole text.
        address: String,
        /// The mistake.
        fault: &'static str,
    },
    /// The port is not a number from 0 to 65535.
    #[error("\"{address}\": \"{port}\" is not a port; write a decimal number from 0 to 65535")]
    Port {
        /// The whole text.
        address: String,
        /// The string in the place of the port.
        port: String,
    },
}

impl JoinAddress {
    /// Parses `[name/]host[:port]`. White space around the string is ignored.
    ///
    /// A host names SRV records if it begins with `dnssrv+` or an underscore. The prefix `dns+`
    /// names addresses.
    ///
    /// # Errors
    /// Fails if the string has another form. A host that does not exist is no error.
    pub fn parse(address: &str, default_port: u16) -> Result<Self, AddressError> {
        let (name, place) = match address.trim().split_once('/') {
            Some(("", _)) => {
                let address = address.to_owned();
                return Err(AddressError::EmptyName { address });
            }
            Some((name, place)) => (Some(name.to_owned()), place),
            None => (None, address.trim()),
        };
        let (place, is_service) = strip_prefix(place);
        let complete = ensure_port(place, default_port);
        let (host, port) = split_host_port(&complete)
            .map_err(|fault| AddressError::Malformed { address: address.to_owned(), fault })?;
        let port = parse_port(port).ok_or_else(|| AddressError::Port {
            address: address.to_owned(),
            port: port.to_owned(),
        })?;
        if host.is_empty() {
            let address = address.to_owned();
            return Err(AddressError::EmptyHost { address });
        }
        let host = host.to_owned();
        Ok(Self { name, host, port, is_service })
    }

    /// Returns the expected name of the node, if the address has one.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the host without brackets: an IP address or a host name.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port. Without a port in the string, this is the default port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the IP address, or `None` if the host is a name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    pub(crate) fn is_service(&self) -> bool {
        self.is_service
    }
}

/// Also returns whether the host needs an SRV lookup.
fn strip_prefix(place: &str) -> (&str, bool) {
    for (prefix, is_service) in PREFIXES {
        if place.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)) {
            return (&place[prefix.len()..], is_service);
        }
    }
    (place, place.starts_with('_'))
}

/// Splits comma-separated seeds such as `a:1,b:2` into separate entries.
#[doc(hidden)]
pub fn split_lists(seeds: &[String]) -> Vec<String> {
    let mut entries = Vec::new();
    for seed in seeds {
        if is_list(seed) {
            let listed = seed.split(',').map(str::trim).filter(|entry| !entry.is_empty());
            entries.extend(listed.map(str::to_owned));
        } else {
            entries.push(seed.clone());
        }
    }
    entries
}

fn is_list(seed: &str) -> bool {
    // Don't split a string with no entries, so that it's reported as invalid instead of vanishing.
    if seed.split(',').all(|entry| entry.trim().is_empty()) {
        return false;
    }
    // A node name may contain a comma, as in `eu,1/10.0.0.1`. But a colon before the slash is an
    // earlier entry's port.
    match seed.split_once('/') {
        Some((name, place)) if !name.contains(':') => place.contains(','),
        _ => seed.contains(','),
    }
}

/// Writes the form that [`JoinAddress::parse`] reads.
impl fmt::Display for JoinAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(name) = &self.name {
            write!(f, "{name}/")?;
        }
        if self.is_service != self.host.starts_with('_') {
            f.write_str(if self.is_service { "dnssrv+" } else { "dns+" })?;
        }
        f.write_str(&join_host_port(&self.host, self.port))
    }
}

/// Returns whether the string has a port after the host.
///
/// Any text after a single colon counts as a port, even if it is empty or not a number. An IPv6
/// address without brackets has no port.
#[doc(hidden)]
pub fn has_port(place: &str) -> bool {
    if place.rfind('[') == Some(0) {
        return place.rfind(':') > place.rfind(']');
    }
    place.bytes().filter(|&byte| byte == b':').count() == 1
}

/// Returns whether `addr` is what the host's own name resolves to on Debian and Ubuntu, for a node
/// that advertises `own`. Silence there isn't a missing host, but another node may still respond.
pub(crate) fn is_own_alias(addr: SocketAddr, own: SocketAddr) -> bool {
    addr == ([127, 0, 1, 1], own.port()).into() && !own.ip().is_loopback()
}

/// Appends `default_port` unless the string already has a port.
#[doc(hidden)]
pub fn ensure_port(place: &str, default_port: u16) -> String {
    if has_port(place) {
        return place.to_owned();
    }
    join_host_port(place.trim_matches(['[', ']']), default_port)
}

fn join_host_port(host: &str, port: u16) -> String {
    // Only an IPv6 address can contain colons or a zone.
    if host.contains([':', '%']) { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Splits `host:port` or `[host]:port`, and removes the brackets.
fn split_host_port(place: &str) -> Result<(&str, &str), &'static str> {
    const NO_PORT: &str = "a port is missing";
    const COLONS: &str = "there are too many colons";
    const BRACKETS: &str = "the brackets do not match";
    let (host, port, host_may_have_colons) = match place.strip_prefix('[') {
        Some(inner) => {
            let (host, rest) = inner.split_once(']').ok_or(BRACKETS)?;
            let port = rest.strip_prefix(':').ok_or(NO_PORT)?;
            (host, port, true)
        }
        None => {
            let (host, port) = place.rsplit_once(':').ok_or(NO_PORT)?;
            (host, port, false)
        }
    };
    if port.contains(':') || (host.contains(':') && !host_may_have_colons) {
        return Err(COLONS);
    }
    if host.contains(['[', ']']) || port.contains(['[', ']']) {
        return Err(BRACKETS);
    }
    Ok((host, port))
}

/// Accepts digits only, unlike `str::parse`, which allows a plus sign.
fn parse_port(port: &str) -> Option<u16> {
    let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| port.parse().ok()).flatten()
}

/// Parses an IP address and its port, which may be missing if there is a default.
///
/// Brackets may enclose any IP address, so that a template such as `[$IP]:80` works for IPv4 and
/// IPv6.
#[doc(hidden)]
pub fn parse_socket_addr(text: &str, default_port: Option<u16>) -> Option<SocketAddr> {
    let (ip, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        _ if text.parse::<SocketAddr>().is_ok() => return text.parse().ok(),
        Some((ip, "")) => (ip, default_port?),
        Some((ip, port)) => (ip, port.strip_prefix(':')?.parse().ok()?),
        None => (text, default_port?),
    };
    Some(SocketAddr::new(ip.parse::<IpAddr>().ok()?, port))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    fn parse(address: &str) -> Result<(Option<String>, String, u16), AddressError> {
        JoinAddress::parse(address, 7946).map(|a| (a.name, a.host, a.port))
    }

    #[test]
    fn name_and_port_are_optional() {
        let parts = |name: Option<&str>, host: &str, port| {
            Ok((name.map(str::to_owned), host.to_owned(), port))
        };
        assert_eq!(parse("10.0.0.1"), parts(None, "10.0.0.1", 7946));
        assert_eq!(parse("10.0.0.1:80"), parts(None, "10.0.0.1", 80));
        assert_eq!(parse("seed.local"), parts(None, "seed.local", 7946));
        assert_eq!(parse("a/seed:1"), parts(Some("a"), "seed", 1));
        assert_eq!(parse("a/[::1]:1"), parts(Some("a"), "::1", 1));
        assert_eq!(parse("a/::1"), parts(Some("a"), "::1", 7946));
        assert_eq!(parse("[::1]"), parts(None, "::1", 7946));
        assert_eq!(parse("fe80::1%eth0"), parts(None, "fe80::1%eth0", 7946));
        assert_eq!(parse("a/b/c"), parts(Some("a"), "b/c", 7946));
        assert_eq!(parse("h:0"), parts(None, "h", 0));
        assert_eq!(parse("h:00080"), parts(None, "h", 80));
        assert_eq!(parse(" a/10.0.0.1:80\r\n"), parts(Some("a"), "10.0.0.1", 80));
    }

    #[test]
    fn lists_are_split_at_commas() {
        for (seed, expected) in [
            ("a:1,b:2", &["a:1", "b:2"][..]),
            (" a , [::1]:2,", &["a", "[::1]:2"]),
            ("x/a:1,y/b:2", &["x/a:1", "y/b:2"]),
            ("a:1,y/b:2", &["a:1", "y/b:2"]),
            ("eu,1/a:1", &["eu,1/a:1"]),
            ("", &[""]),
            (",", &[","]),
        ] {
            assert_eq!(split_lists(&[seed.to_owned()]), expected, "{seed}");
        }
    }

    #[test]
    fn invalid_ports_are_rejected() {
        for port in ["", "x", "-1", "+80", "65536", "0x50", "8 0", "99999999999999999999"] {
            let address = format!("10.0.0.1:{port}");
            let error = AddressError::Port { address: address.clone(), port: port.to_owned() };
            assert_eq!(parse(&address), Err(error));
        }
        assert_eq!(parse("10.0.0.1:65535").unwrap().2, 65_535);
    }

    #[test]
    fn empty_names_and_hosts_are_rejected() {
        for address in ["/10.0.0.1", "/"] {
            assert!(matches!(parse(address), Err(AddressError::EmptyName { .. })));
        }
        for address in ["", ":80", "[]:80", "a/", "a/:80", "[]"] {
            assert!(matches!(parse(address), Err(AddressError::EmptyHost { .. })), "{address}");
        }
    }

    #[test]
    fn brackets_and_colons_must_match() {
        for address in
            ["[::1:80", "[::1]80:1", "a[b:80", "a]b:80", "[::1]x:80", "[a]:b]:80", "a:8]0"]
        {
            let result = parse(address);
            assert!(matches!(result, Err(AddressError::Malformed { .. })), "{address}: {result:?}");
        }
    }

    #[test]
    fn only_ip_literals_have_an_ip() {
        let ip = |address| JoinAddress::parse(address, 1).unwrap().ip();
        assert_eq!(ip("10.0.0.1"), Some([10, 0, 0, 1].into()));
        assert_eq!(ip("a/[::1]:9"), Some(IpAddr::V6(Ipv6Addr::LOCALHOST)));
        assert_eq!(ip("localhost"), None);
        assert_eq!(ip("10.0.0.01"), None);
    }

    #[test]
    fn displayed_addresses_can_be_parsed() {
        for address in [
            "10.0.0.1:80",
            "a/host:1",
            "a/[::1]:7946",
            "[fe80::1%eth0]:1",
            "dnssrv+h:1",
            "dns+_h:1",
        ] {
            let parsed = JoinAddress::parse(address, 1).unwrap();
            assert_eq!(parsed.to_string(), address);
            assert_eq!(JoinAddress::parse(&parsed.to_string(), 9), Ok(parsed));
        }
    }

    #[test]
    fn errors_say_what_to_write() {
        let text = |address: &str| parse(address).unwrap_err().to_string();
        assert!(text("/x").contains("name/host:port"));
        assert!(text(":1").contains("host:port"));
        assert!(text("[::1").contains("[::1]:7946"));
        assert!(text("x:y").contains("0 to 65535"));
    }
}
