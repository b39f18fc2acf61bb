//! Addresses on the command line.

use std::net::SocketAddr;

use memberlist::address::parse_socket_addr;

pub(crate) const DEFAULT_PORT: u16 = 7946;

pub(crate) fn parse_bind(text: &str) -> Result<SocketAddr, String> {
    let expected =
        "expected an IP address and an optional port, such as 10.0.0.1 or [fd00::1]:7946";
    parse_socket_addr(text, Some(DEFAULT_PORT)).ok_or_else(|| expected.to_owned())
}

pub(crate) fn parse_with_port(text: &str) -> Result<SocketAddr, String> {
    let expected = "expected an IP address and a port, such as 127.0.0.1:8080";
    parse_socket_addr(text, None).ok_or_else(|| expected.to_owned())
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
