//! A transport over streams that the application dials and accepts itself.
//!
//! Use it to gossip on the port of an HTTP server, through a tunnel, over Unix sockets, or in a
//! network simulator. The application passes a dial function to [`StreamTransport::new`], and each
//! accepted stream to an [`Acceptor`].
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use memberlist_transport_tcp::streams::{Connection, StreamConfig, StreamTransport};
//! use tokio::net::{TcpListener, TcpStream};
//!
//! let listener = TcpListener::bind("10.0.0.1:8080").await?;
//! let config = StreamConfig::new(listener.local_addr()?);
//! let transport = StreamTransport::new(config, |to| TcpStream::connect(to.addr))?;
//! let acceptor = transport.acceptor();
//!
//! let (stream, from) = listener.accept().await?;
//! acceptor.hand_over(Connection::from(stream).with_remote_addr(from))?;
//! # Ok(()) }
//! ```

mod acceptor;
mod config;
mod connection;
mod dialler;
mod polled;
mod transport;

pub use self::acceptor::{Acceptor, HandOverError};
pub use self::config::StreamConfig;
pub use self::connection::Connection;
pub(crate) use self::connection::SuppliedStream;
pub(crate) use self::dialler::Dialler;
pub(crate) use self::polled::PolledStream;
pub use self::transport::StreamTransport;
