//! Opens streams to nodes that can only dial out.
//!
//! A node behind NAT or a firewall can't accept connections, so we send it a request over the
//! packet connection that it opened. It then dials the stream itself, and presents the request's
//! token.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use memberlist_transport::Source;
use tokio::time::timeout;

use crate::connection::Conn;
use crate::error::DialError;
use crate::hello::{Purpose, Token};
use crate::shared::Shared;
use crate::stream::Link;
use crate::wire::Control;

impl Shared {
    pub(crate) async fn request_stream(&self, conn: &Conn) -> Result<Link, DialError> {
        let (token, opened) = self.requests.add()?;
        conn.send_control(Control::RequestStream(token))?;
        tokio::select! {
            biased;
            opened = opened => opened.map_err(|_| DialError::Closed),
            () = conn.until_ended() => Err(io::Error::from(io::ErrorKind::ConnectionReset).into()),
        }
    }

    pub(crate) fn open_requested(self: &Arc<Self>, conn: &Conn, token: Token) {
        // Only serve requests from peers that we dialled. On an inbound connection, the peer's
        // address is merely claimed, and `remote` isn't its listening port.
        let slot = match Arc::clone(&self.requested_slots).try_acquire_owned() {
            Ok(slot) if conn.peer.dialled => slot,
            _ => return self.counters.stream_requests_refused.add_one(),
        };

        let addr = conn.peer.addr;
        let to = conn.peer.remote.unwrap_or(addr);
        let name = conn.peer.name.clone();
        let shared = Arc::clone(self);
        self.runtime.spawn(async move {
            let within = shared.config.handshake_timeout;
            let is_stalled = AtomicBool::default();
            let connecting = shared.connect_with_retries(
                to,
                name.as_deref(),
                Purpose::Requested(token),
                &is_stalled,
            );
            let connected = tokio::select! {
                biased;
                () = shared.until_closed() => return,
                connected = timeout(within, connecting) => connected,
            };

            match connected {
                Ok(Ok((link, _))) => {
                    shared.deliver_stream(link, Source { addr, authenticated_name: name });
                }
                _ => shared.counters.streams_open_errors.add_one(),
            }
            drop(slot);
        });
    }
}
