//! Streams to nodes that have dialled this node.
//!
//! Behind NAT or a firewall, such a node accepts no connections. So the other side sends a request over the connection for packets.
//! The node then opens the stream, with the token of the request.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use memberlist_transport::{Source, lock};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::connection::Conn;
use crate::error::DialError;
use crate::hello::{Purpose, Token};
use crate::stream::Link;
use crate::transport::Shared;
use crate::wire::Control;

/// The requests of this node, by token.
#[derive(Debug, Default)]
pub(crate) struct Requests(Mutex<HashMap<Token, oneshot::Sender<Link>>>);

impl Requests {
    fn add(&self) -> Result<(Token, oneshot::Receiver<Link>), DialError> {
        let mut token = Token::default();
        let filled = SystemRandom::new().fill(&mut token);
        filled.map_err(|_| io::Error::other("the system returned no random numbers"))?;
        let (sender, opened) = oneshot::channel();
        let mut requests = lock(&self.0);
        requests.retain(|_, waiting| !waiting.is_closed());
        requests.insert(token, sender);
        Ok((token, opened))
    }

    /// Passes a connection to the request with this token. Returns `false` if nobody waits for it.
    pub(crate) fn complete(&self, token: &Token, link: Link) -> bool {
        let waiting = lock(&self.0).remove(token);
        waiting.is_some_and(|waiting| waiting.send(link).is_ok())
    }
}

impl Shared {
    /// Requests a stream from the peer of this connection.
    pub(crate) async fn request_stream(&self, conn: &Conn) -> Result<Link, DialError> {
        let (token, opened) = self.requests.add()?;
        conn.send_control(Control::RequestStream(token))?;
        tokio::select! {
            opened = opened => opened.map_err(|_| DialError::Closed),
            () = conn.until_ended() => Err(io::Error::from(io::ErrorKind::ConnectionReset).into()),
        }
    }

    /// Opens a stream that the peer of this connection has requested.
    pub(crate) fn open_requested(self: &Arc<Self>, conn: &Conn, token: Token) {
        let slot = Arc::clone(&self.requested_slots).try_acquire_owned();
        // Only the node that has dialled the connection can reach the peer.
        let Some(slot) = slot.ok().filter(|_| conn.peer.dialled) else {
            return self.counters.stream_requests_refused.add_one();
        };
        let (to, addr, name) = (conn.peer.remote, conn.peer.addr, conn.peer.name.clone());
        let shared = Arc::clone(self);
        self.runtime.spawn(async move {
            let within = shared.config.handshake_timeout;
            let connecting =
                shared.connect_with_retries(to, name.as_deref(), Purpose::Requested(token));
            match timeout(within, connecting).await {
                Ok(Ok((link, _))) => {
                    shared.deliver_stream(link, Source { addr, authenticated_name: name });
                }
                _ => shared.counters.streams_open_errors.add_one(),
            }
            drop(slot);
        });
    }
}
