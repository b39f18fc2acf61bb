//! Helpers for IP transports: opening sockets and choosing the advertised address.

mod advertise;
mod advertised;
mod interfaces;
mod watch;

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};

pub use advertise::advertise_addr;
pub use advertised::AdvertisedAddr;
pub use ipnet::IpNet;

/// Whether TCP on this operating system [shows crashes](crate::Transport::shows_crashes).
///
/// This is `false` on Windows, which resets an exited process's connections. A reset proves
/// nothing, because firewalls send them too. Windows also takes 2 s to report a refused connection,
/// by which time the crash check is over.
pub const TCP_SHOWS_CRASHES: bool = !cfg!(windows);

/// A local address to bind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Local {
    /// The address, including the actual port once bound.
    pub addr: SocketAddr,
    /// Whether this is an IPv6 socket that also carries IPv4.
    pub dual_stack: bool,
}

/// Creates a non-blocking socket for this address, without binding it.
///
/// # Errors
/// Returns the underlying I/O error.
pub fn new_socket(local: Local, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(local.addr), kind, Some(protocol))?;
    if local.addr.is_ipv6() {
        socket.set_only_v6(!local.dual_stack)?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Binds a non-blocking UDP socket, requesting the given buffer sizes in bytes.
///
/// If the OS rejects a size, it is halved until accepted. Returns the socket and its reported
/// receive buffer size, which on Linux is twice the usable size.
///
/// # Errors
/// Returns the underlying I/O error.
pub fn bind_udp(
    local: Local,
    recv_buffer_bytes: usize,
    send_buffer_bytes: usize,
) -> io::Result<(UdpSocket, usize)> {
    let socket = new_socket(local, Type::DGRAM, Protocol::UDP)?;
    request_buffer(recv_buffer_bytes, |bytes| socket.set_recv_buffer_size(bytes));
    request_buffer(send_buffer_bytes, |bytes| socket.set_send_buffer_size(bytes));
    let recv_buffer_bytes = socket.recv_buffer_size()?;
    socket.bind(&local.addr.into())?;
    Ok((socket.into(), recv_buffer_bytes))
}

/// Binds a non-blocking TCP socket and listens on it.
///
/// `backlog` is how many established connections the OS queues until they are accepted.
///
/// # Errors
/// Returns the underlying I/O error.
pub fn listen_tcp(local: Local, backlog: i32) -> io::Result<TcpListener> {
    let socket = new_socket(local, Type::STREAM, Protocol::TCP)?;
    // Let a restarted node rebind its port while old connections linger. Skip this on Windows,
    // where it would steal a port from another process.
    #[cfg(unix)]
    skip_if_refused("SO_REUSEADDR", socket.set_reuse_address(true));
    socket.bind(&local.addr.into())?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Logs and ignores a failure to set a non-essential socket option.
#[doc(hidden)]
pub fn skip_if_refused(option: &str, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(target: "memberlist", option, %error, "could not set a socket option");
    }
}

/// Halves the requested size until the OS accepts it. If it never does, the default size remains.
fn request_buffer(mut bytes: usize, request: impl Fn(usize) -> io::Result<()>) {
    while bytes > 0 && request(bytes).is_err() {
        bytes /= 2;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn a_refused_buffer_size_is_halved() {
        let asked = RefCell::new(Vec::new());
        let up_to = |limit| {
            let asked = &asked;
            move |bytes| {
                asked.borrow_mut().push(bytes);
                if bytes > limit { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(()) }
            }
        };
        request_buffer(100, up_to(30));
        assert_eq!(asked.take(), [100, 50, 25]);
        request_buffer(3, up_to(0));
        assert_eq!(asked.take(), [3, 1]);
    }
}
