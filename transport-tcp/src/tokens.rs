//! The tokens of this node's requests for a stream. A token links the peer's new connection to its request.

use std::collections::HashMap;
use std::io;
use std::sync::Mutex;

use memberlist_transport::lock;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::oneshot;

use crate::error::DialError;
use crate::hello::Token;
use crate::stream::Link;

/// The requests of this node, by token.
#[derive(Debug, Default)]
pub(crate) struct Requests(Mutex<HashMap<Token, oneshot::Sender<Link>>>);

impl Requests {
    pub(crate) fn add(&self) -> Result<(Token, oneshot::Receiver<Link>), DialError> {
        let mut token = Token::default();
        let filled = SysRng.try_fill_bytes(&mut token);
        filled.map_err(|_| io::Error::other("the system returned no random numbers"))?;

        let (sender, opened) = oneshot::channel();
        let mut requests = lock(&self.0);
        // Requests that have timed out or were cancelled leave their tokens behind.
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
