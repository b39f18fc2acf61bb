//! Functions that the tests share.

pub(crate) mod relay;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist_transport::conformance::pace_paused_clock;
pub(crate) use memberlist_transport::conformance::until;
use memberlist_transport::{ClusterKeys, Destination, RecvError, Source, Transport, lock};
use memberlist_transport_quic::{ClusterCa, QuicConfig, QuicTransport, TlsConfig};

/// The limit for each step. It only ends steps that hang, so it is long enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a runtime whose clock omits stalls of the thread. A stall would make waiting packets too
/// old for a dial.
pub(crate) fn paced_runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async { pace_paused_clock() });
    runtime
}

pub(crate) fn ca() -> ClusterCa {
    TlsConfig::cluster_ca().unwrap()
}

pub(crate) fn config(tls: TlsConfig) -> QuicConfig {
    // All tests share one process, and together they need more file descriptors than macOS allows
    // by default.
    rlimit::increase_nofile_limit(u64::MAX).unwrap();
    QuicConfig::new("127.0.0.1:0".parse().unwrap(), tls)
}

pub(crate) fn bind(tls: TlsConfig) -> QuicTransport {
    QuicTransport::bind(config(tls)).unwrap()
}

pub(crate) fn bind_with(tls: TlsConfig, change: impl FnOnce(&mut QuicConfig)) -> QuicTransport {
    let mut config = config(tls);
    change(&mut config);
    QuicTransport::bind(config).unwrap()
}

/// Binds a transport whose advertised address cannot be dialled, so that a relay is the only path
/// to it.
pub(crate) fn bind_hidden(tls: TlsConfig) -> QuicTransport {
    bind_with(tls, |config| config.advertise_addr = Some(([127, 0, 0, 1], 9).into()))
}

pub(crate) fn to(transport: &QuicTransport) -> Destination {
    transport.advertise_addr().into()
}

pub(crate) async fn within<R>(what: &str, future: impl Future<Output = R>) -> R {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(outcome) => outcome,
        Err(_) => panic!("still waiting: {what}"),
    }
}

pub(crate) async fn recv(transport: &QuicTransport) -> Result<(Vec<u8>, Source), RecvError> {
    let mut buf = vec![0; 65_536];
    let (len, source) = std::future::poll_fn(|cx| transport.poll_recv_packet(cx, &mut buf)).await?;
    buf.truncate(len);
    Ok((buf, source))
}

/// Sends a packet repeatedly until it has arrived.
pub(crate) async fn exchange(from: &QuicTransport, to: &QuicTransport, packet: &[u8]) -> Source {
    exchange_at(from, to, to.advertise_addr(), packet).await
}

/// Like `exchange`, to another address of the receiver.
pub(crate) async fn exchange_at(
    from: &QuicTransport,
    to: &QuicTransport,
    addr: SocketAddr,
    packet: &[u8],
) -> Source {
    let arrived = async {
        loop {
            let (got, source) = recv(to).await.unwrap();
            if got == packet {
                return source;
            }
        }
    };
    tokio::pin!(arrived);
    let sending = async {
        loop {
            // A refused packet may be accepted later.
            let _ = from.send_packet(&addr.into(), packet).await;
            if let Ok(source) = tokio::time::timeout(Duration::from_millis(100), &mut arrived).await
            {
                return source;
            }
        }
    };
    within("the packet", sending).await
}

/// A keyring whose keys are numbers, and the mismatches that a transport has reported.
#[derive(Default)]
pub(crate) struct Keys {
    pub(crate) numbers: Mutex<Vec<u8>>,
    pub(crate) mismatches: Mutex<Vec<(SocketAddr, bool)>>,
}

impl ClusterKeys for Keys {
    fn secrets(&self) -> Vec<[u8; 32]> {
        lock(&self.numbers).iter().map(|number| [*number; 32]).collect()
    }

    fn report_mismatch(&self, peer: SocketAddr, dialled: bool) {
        lock(&self.mismatches).push((peer, dialled));
    }
}

/// Binds a transport without certificates. Without an address, it takes a free port.
pub(crate) fn bind_keyed(addr: Option<SocketAddr>, numbers: &[u8]) -> (QuicTransport, Arc<Keys>) {
    let transport = QuicTransport::bind_addr(addr.unwrap_or(([127, 0, 0, 1], 0).into())).unwrap();
    let keys = Arc::new(Keys { numbers: numbers.to_vec().into(), ..Keys::default() });
    transport.set_cluster_keys(keys.clone());
    (transport, keys)
}

#[allow(deprecated, reason = "it is the provider of most peers")]
pub(crate) fn ring_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
