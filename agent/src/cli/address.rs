//! Addresses on the command line.
//!
//! The port may be missing. Brackets may enclose any IP address, so that a template such as `[$IP]:80` works for IPv4 and
//! IPv6.

use std::net::{IpAddr, SocketAddr};

pub(crate) const DEFAULT_PORT: u16 = 7946;

fn parse(text: &str, default_port: Option<u16>) -> Option<SocketAddr> {
    let (ip, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        _ if text.parse::<SocketAddr>().is_ok() => return text.parse().ok(),
        Some((ip, "")) => (ip, default_port?),
        Some((ip, port)) => (ip, port.strip_prefix(':')?.parse().ok()?),
        None => (text, default_port?),
    };
    Some(SocketAddr::new(ip.parse::<IpAddr>().ok()?, port))
}

fn with_default(text: &str, port: u16) -> Result<SocketAddr, String> {
    let expected =
        "expected an IP address and an optional port, such as 10.0.0.1 or [fd00::1]:7946";
    parse(text, Some(port)).ok_or_else(|| expected.to_owned())
}

pub(crate) fn parse_bind(text: &str) -> Result<SocketAddr, String> {
    with_default(text, DEFAULT_PORT)
}

/// A missing port is 0, which stands for the bound port.
pub(crate) fn parse_advertise(text: &str) -> Result<SocketAddr, String> {
    with_default(text, 0)
}

pub(crate) fn parse_with_port(text: &str) -> Result<SocketAddr, String> {
    let expected = "expected an IP address and a port, such as 127.0.0.1:8080";
    parse(text, None).ok_or_else(|| expected.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_brackets_are_optional() {
        for (text, expected) in [
            ("10.0.0.1", "10.0.0.1:7946"),
            ("10.0.0.1:0", "10.0.0.1:0"),
            ("[10.0.0.1]:80", "10.0.0.1:80"),
            ("fd00::5", "[fd00::5]:7946"),
            ("[::]", "[::]:7946"),
            ("[fe80::1%2]:80", "[fe80::1%2]:80"),
        ] {
            assert_eq!(parse_bind(text).unwrap().to_string(), expected);
        }
        for text in ["", "host", "10.0.0.1:", "[::1]80", "[::1]:70000"] {
            assert!(parse_bind(text).is_err(), "{text}");
        }
        assert!(parse_with_port("10.0.0.1").is_err());
    }
}
