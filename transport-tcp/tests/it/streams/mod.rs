//! The transport over an application's streams.

mod conformance;
mod distance;
mod hand_over;
mod names;
mod unusual;

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::Transport;
use memberlist_transport_tcp::streams::{Connection, StreamConfig, StreamTransport};
use tokio::io::{DuplexStream, duplex};

const SECOND: Duration = Duration::from_secs(1);

fn addr(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 7946).into()
}

fn config(host: u8) -> StreamConfig {
    StreamConfig::new(addr(host))
}

/// Returns a transport whose dials are refused.
fn without_dials(config: StreamConfig) -> StreamTransport {
    let refuse = |_| ready(io::Result::<Connection>::Err(io::ErrorKind::ConnectionRefused.into()));
    StreamTransport::new(config, refuse).unwrap()
}

/// Returns a transport whose dials all reach `server`. `near` and `far` wrap the two ends of each
/// stream.
fn dialling<N: Into<Connection> + Send + 'static, F: Into<Connection>>(
    config: StreamConfig,
    server: &StreamTransport,
    near: impl Fn(DuplexStream) -> N + Send + Sync + 'static,
    far: impl Fn(DuplexStream) -> F + Send + Sync + 'static,
) -> StreamTransport {
    let acceptor = server.acceptor();
    let dial = move |_| {
        let ends = duplex(1 << 20);
        let handed_over = acceptor.hand_over(far(ends.1)).map_err(io::Error::other);
        ready(handed_over.map(|()| near(ends.0)))
    };
    StreamTransport::new(config, dial).unwrap()
}

async fn send(from: &StreamTransport, to: &StreamTransport, packet: &[u8]) {
    from.send_packet(&to.advertise_addr().into(), packet).await.unwrap();
}
