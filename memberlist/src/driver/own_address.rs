//! Follows changes of this node's address.
//!
//! The advertised address may change while the node runs, by DHCP or because the network started after the
//! node. The transport is asked for the address when the machine's addresses change, before a join, and every
//! 30 s.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use memberlist_transport::Transport;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::command::Command;

/// The longest time between two checks of the address.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Sends this node's address to the node's task after each change, and at regular intervals. Ends with the node.
pub(crate) async fn follow_address<T: Transport>(
    transport: Arc<T>,
    commands: mpsc::WeakSender<Box<Command>>,
) {
    loop {
        // A timeout is no error. The check below then finds changes that were not reported.
        let _ = timeout(CHECK_INTERVAL, transport.interfaces_changed()).await;
        let Some(commands) = commands.upgrade() else { return };
        if check_address(&*transport, &commands).await.is_err() {
            return;
        }
    }
}

/// Determines this node's current address and sends it to the node's task. Fails after shutdown.
pub(crate) async fn check_address<T: Transport>(
    transport: &T,
    commands: &mpsc::Sender<Box<Command>>,
) -> Result<(), mpsc::error::SendError<Box<Command>>> {
    let (reply, is_reached) = oneshot::channel();
    commands.send(Command::IsReached { reply }.into()).await?;
    // Without a reply, the node is shut down, and the next command fails.
    transport.set_reached(is_reached.await.unwrap_or_default());
    let found: io::Result<SocketAddr> = transport.renew_advertise_addr();
    commands.send(Command::OwnAddress { found }.into()).await
}
