//! Reports the state of the agent to the service manager that has started it, such as systemd.
//!
//! Without a service manager, nothing is sent.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use memberlist::{AnyTransport, Memberlist};
use tracing::warn;

/// Reports that the agent is ready when it has members, or its first attempt to join has ended.
///
/// So services that need the cluster start when this node lists the other members. The agent is
/// also ready if no seed answered, since it may be the first node.
pub(crate) fn report_ready(node: Memberlist<AnyTransport>) {
    tokio::spawn(async move {
        if super::wait_for_first_join(node.clone()).await.is_ok() {
            notify(&format!("READY=1\nSTATUS=live members: {}\n", node.member_count()));
        }
    });
}

/// Reports that the agent leaves the cluster and stops.
pub(crate) fn report_stopping() {
    notify("STOPPING=1\n");
}

/// Sends a message as `sd_notify` does.
fn notify(message: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
        return;
    };
    let send = |to| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &to);
    if let Err(error) = address(&socket).and_then(send) {
        warn!(%error, "could not report the state to the service manager");
    }
}

/// A name that starts with `@` is in the abstract namespace of Linux.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
