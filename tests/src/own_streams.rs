//! The transport over an application's streams, with a TCP listener as the application.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::ops::Deref;

use memberlist::Transport;
use memberlist::streams::{Acceptor, Connection, StreamConfig, StreamTransport};
use memberlist::transport::ip::{self, Local};
use tokio::io::BufStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::setup::TRANSPORT_TIMEOUT;

/// A [`StreamTransport`] and the task of its listener.
pub struct OwnStreams {
    transport: StreamTransport,
    listening: Mutex<JoinSet<()>>,
}

impl OwnStreams {
    pub(crate) fn bind(
        addr: SocketAddr,
        advertise_addr: Option<SocketAddr>,
    ) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let listener = ip::listen_tcp(Local { addr, dual_stack: false }, 1024)?;
        let mut config = StreamConfig::new(advertise_addr.unwrap_or(listener.local_addr()?));
        // The streams are direct TCP connections.
        config.shows_crashes = ip::TCP_SHOWS_CRASHES;
        config.read_timeout = TRANSPORT_TIMEOUT;
        config.write_timeout = TRANSPORT_TIMEOUT;
        let transport = StreamTransport::new(config, |to| dial(to.addr))?;
        let mut listening = JoinSet::new();
        listening.spawn(listen(TcpListener::from_std(listener)?, transport.acceptor()));
        Ok(Self { transport, listening: Mutex::new(listening) })
    }

    /// Closes the transport, and frees the port.
    pub async fn close(&self) {
        self.transport.close().await;
        self.listening.lock().await.shutdown().await;
    }
}

impl Deref for OwnStreams {
    type Target = StreamTransport;

    fn deref(&self) -> &StreamTransport {
        &self.transport
    }
}

/// Adds a buffer, so that a scenario fails if the node omits a flush.
fn buffered(tcp: TcpStream) -> io::Result<Connection> {
    tcp.set_nodelay(true)?;
    Ok(BufStream::new(tcp).into())
}

async fn dial(to: SocketAddr) -> io::Result<Connection> {
    buffered(TcpStream::connect(to).await?)
}

async fn listen(listener: TcpListener, acceptor: Acceptor) {
    loop {
        if let Ok(connection) = listener.accept().await.and_then(|(tcp, _)| buffered(tcp)) {
            // A rejected stream is closed, and the peer dials again.
            let _ = acceptor.hand_over(connection);
        }
    }
}
