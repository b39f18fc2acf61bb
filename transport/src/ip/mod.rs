//! Functions for transports over IP sockets: opening sockets, and choosing the advertised address.

mod advertise;
mod advertised;
mod interfaces;
mod watch;

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};

pub use advertise::advertise_addr;
pub use advertised::AdvertisedAddr;

/// Whether TCP on this operating system [shows crashes](crate::Transport::shows_crashes).
///
/// Windows resets the connections of an exited process, and a reset is no evidence, since firewalls
/// send resets too. It also reports a refused connection only after 2 s, when the check for a crash
/// has ended.
pub const TCP_SHOWS_CRASHES: bool = !cfg!(windows);

/// A local address to bind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Local {
    /// The address. After binding, it has the port that was bound.
    pub addr: SocketAddr,
    /// Whether this is an IPv6 socket that also carries IPv4.
    pub dual_stack: bool,
}

/// Creates a non-blocking socket for this address, and does not bind it.
///
/// # Errors
/// Returns the error of the operating system.
pub fn new_socket(local: Local, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(local.addr), kind, Some(protocol))?;
    if local.addr.is_ipv6() {
        socket.set_only_v6(!local.dual_stack)?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Binds a non-blocking UDP socket, with buffers of these sizes in bytes or the largest that the
/// system allows.
///
/// A size that the system refuses is halved until it is accepted. Returns the socket and the size
/// of its receive buffer as the system reports it. Linux reports twice the usable size.
///
/// # Errors
/// Returns the error of the operating system.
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
/// `backlog` is the number of connections that the system completes before they are accepted.
///
/// # Errors
/// Returns the error of the operating system.
pub fn listen_tcp(local: Local, backlog: i32) -> io::Result<TcpListener> {
    let socket = new_socket(local, Type::STREAM, Protocol::TCP)?;
    // A restarted node gets its port even while old connections linger. On Windows, the option
    // would take a port that another process uses.
    #[cfg(unix)]
    skip_if_refused("SO_REUSEADDR", socket.set_reuse_address(true));
    socket.bind(&local.addr.into())?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Logs the error of a socket option that the transport can do without.
#[doc(hidden)]
pub fn skip_if_refused(option: &str, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(target: "memberlist", option, %error, "could not set a socket option");
    }
}

/// Requests `bytes`, then half of that, until the system accepts. If it accepts no size, its
/// default stays.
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
