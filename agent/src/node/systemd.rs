//! Reports the state of the agent to the service manager that has started it, such as systemd.
//!
//! Without a service manager, nothing is sent.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use memberlist::{AnyTransport, Memberlist, NotReady};
use tokio::time::sleep;
use tracing::{debug, warn};

/// How often the member count is checked. A watch would copy the member list on every change.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const JOIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Reports that the agent is ready when it has members, or its first attempt to join has ended.
///
/// This lets services that need the cluster start once this node lists the other members. The agent
/// is also ready if no seed answered, since it may be the first node. From then on, the status
/// follows the member count.
pub(crate) fn report_ready(node: Memberlist<AnyTransport>) {
    if socket_name().is_none() {
        return;
    }
    tokio::spawn(async move {
        loop {
            match node.readiness().await {
                Err(NotReady::Joining) => sleep(JOIN_CHECK_INTERVAL).await,
                Err(NotReady::Closed(_)) => return,
                _ => break,
            }
        }
        let mut reported = node.member_count();
        let ready = format!("READY=1\nSTATUS=live members: {reported}\n");
        if let Err(error) = send(&ready, WhenFull::Wait) {
            warn!(%error, "could not report the state to the service manager");
        }

        loop {
            sleep(STATUS_INTERVAL).await;
            let members = node.member_count();
            if members == reported {
                continue;
            }
            // A busy manager gets the update in a later round.
            if send_update(&format!("STATUS=live members: {members}\n")) {
                reported = members;
            }
        }
    });
}

/// Reports that the agent leaves the cluster and stops.
pub(crate) fn report_stopping() {
    send_update("STOPPING=1\n");
}

/// Sends a message that the service can do without, and returns whether it was sent.
///
/// This never blocks or warns, because a proxy for the socket may stop reading once the service is
/// ready.
fn send_update(message: &str) -> bool {
    let sent = send(message, WhenFull::Fail);
    if let Err(error) = &sent {
        debug!(%error, "could not update the state at the service manager");
    }
    sent.is_ok()
}

/// What to do if the socket's queue is full.
#[derive(PartialEq, Eq)]
enum WhenFull {
    Wait,
    Fail,
}

/// Sends a message as `sd_notify` does.
fn send(message: &str, when_full: WhenFull) -> io::Result<()> {
    let Some(name) = socket_name() else { return Ok(()) };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(when_full == WhenFull::Fail)?;
    socket.send_to_addr(message.as_bytes(), &address(&name)?)?;
    Ok(())
}

fn socket_name() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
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
