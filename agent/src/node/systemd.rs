//! Reports the state of the agent to the service manager that has started it, such as systemd.
//!
//! Without a service manager, nothing is sent.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use memberlist::{AnyTransport, Memberlist};
use tokio::time::sleep;
use tracing::warn;

/// The minimum time between two status updates, so that a mass join doesn't flood the manager.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Reports that the agent is ready when it has members, or its first attempt to join has ended.
///
/// This lets services that need the cluster start once this node lists the other members. The agent
/// is also ready if no seed answered, since it may be the first node. From then on, the status
/// follows the member count.
pub(crate) fn report_ready(node: Memberlist<AnyTransport>) {
    tokio::spawn(async move {
        if super::wait_for_first_join(node.clone()).await.is_err() {
            return;
        }
        let mut watch = node.watch_members();
        let mut reported = node.member_count();
        notify(&format!("READY=1\nSTATUS=live members: {reported}\n"));

        while watch.changed().await.is_some() {
            let members = node.member_count();
            if members != reported {
                reported = members;
                notify(&format!("STATUS=live members: {members}\n"));
            }
            sleep(STATUS_INTERVAL).await;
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
