//! Tells socket errors that concern one peer from those that concern this node.

use std::io;

/// Network errors of accept(2) for which [`io::ErrorKind`] has no variant.
#[cfg(unix)]
const UNNAMED: &[i32] = &[
    libc::EPROTO,
    libc::ENOPROTOOPT,
    libc::EHOSTDOWN,
    libc::EOPNOTSUPP,
    #[cfg(any(target_os = "linux", target_os = "android"))]
    libc::ENONET,
];
#[cfg(not(unix))]
const UNNAMED: &[i32] = &[];

/// Returns whether an error of `accept` or `recv_from` concerns one peer, and not the socket.
///
/// Systems report by these calls that a connection ended before it was accepted, or that an earlier packet did not
/// arrive. The caller repeats the call at once. After any other error, such as exhausted file descriptors, it waits first.
pub fn concerns_one_peer(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    let named = matches!(
        error.kind(),
        Kind::ConnectionAborted
            | Kind::ConnectionReset
            | Kind::ConnectionRefused
            | Kind::HostUnreachable
            | Kind::NetworkUnreachable
            | Kind::NetworkDown
            | Kind::Interrupted
    );
    named || error.raw_os_error().is_some_and(|code| UNNAMED.contains(&code))
}

/// Returns whether an error of `send_to` means that the queue of the network interface is full.
///
/// macOS and the BSDs report this, while Linux drops the packet silently. The packet is lost, but the peer has no part in
/// the error.
pub fn is_send_queue_full(error: &io::Error) -> bool {
    #[cfg(unix)]
    let code = libc::ENOBUFS;
    // WSAENOBUFS
    #[cfg(not(unix))]
    let code = 10055;
    error.raw_os_error() == Some(code)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn network_errors_of_accept_concern_one_peer() {
        let listed = [
            libc::ENETDOWN,
            libc::EPROTO,
            libc::ENOPROTOOPT,
            libc::EHOSTDOWN,
            libc::ENONET,
            libc::EHOSTUNREACH,
            libc::EOPNOTSUPP,
            libc::ENETUNREACH,
            libc::ECONNABORTED,
        ];
        let mistaken: Vec<_> = listed
            .into_iter()
            .map(io::Error::from_raw_os_error)
            .filter(|error| !concerns_one_peer(error))
            .collect();
        assert!(mistaken.is_empty(), "{mistaken:?}");
        for code in [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM] {
            assert!(!concerns_one_peer(&io::Error::from_raw_os_error(code)), "{code}");
        }
    }
}
