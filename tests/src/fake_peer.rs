//! Peers that accept streams and do not speak the protocol.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use memberlist::Transport;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;

use crate::wait::until;

/// A peer that accepts streams and keeps them open. Dropping it closes them.
pub struct FakePeer {
    addr: SocketAddr,
    accepted: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Drop for FakePeer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakePeer {
    /// Starts a peer that sends nothing.
    pub fn silent<T: Transport>(transport: T) -> Self {
        Self::answering(transport, b"")
    }

    /// Starts a peer that sends the same answer on each stream.
    pub fn answering<T: Transport>(transport: T, answer: &'static [u8]) -> Self {
        let addr = transport.advertise_addr();
        let accepted = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&accepted);
        let task = tokio::spawn(async move {
            let mut held = Vec::new();
            while let Ok((mut stream, _)) = transport.accept_stream().await {
                // The other side may have closed the stream already.
                let _ = stream.write_all(answer).await;
                let _ = stream.flush().await;
                held.push(stream);
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { addr, accepted, task }
    }

    /// Returns the address of the peer.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Waits until the peer has accepted this many streams.
    pub async fn until_accepted(&self, count: usize) {
        until("the fake peer has accepted streams", || {
            self.accepted.load(Ordering::Relaxed) >= count
        })
        .await;
    }
}
