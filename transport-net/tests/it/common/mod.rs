//! Functions that the tests share.

use std::future::poll_fn;
use std::io::Write;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

pub(crate) use memberlist_transport::conformance::until;
use memberlist_transport::{RecvError, Source, Transport};
use memberlist_transport_net::{NetConfig, NetTransport};
use tokio::time::timeout;

/// The limit for each step. It only ends steps that hang.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn v4(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

pub(crate) fn v6(port: u16) -> SocketAddr {
    (Ipv6Addr::LOCALHOST, port).into()
}

/// Returns whether this machine has the address `::1`. Otherwise it writes a line at which
/// `.ci/run` fails.
pub(crate) fn has_ipv6() -> bool {
    let has = UdpSocket::bind(v6(0)).is_ok();
    if !has {
        // The test harness would capture `eprintln!`.
        std::io::stderr().write_all(b"SKIPPED ipv6: tests of transport-net\n").unwrap();
    }
    has
}

pub(crate) fn bind(change: impl FnOnce(&mut NetConfig)) -> NetTransport {
    let mut config = NetConfig::new(v4(0));
    change(&mut config);
    NetTransport::bind(config).unwrap()
}

pub(crate) async fn recv(on: &NetTransport) -> Result<(Vec<u8>, Source), RecvError> {
    let mut buf = vec![0; 65_536];
    let receiving = poll_fn(|cx| on.poll_recv_packet(cx, &mut buf));
    let (len, source) = timeout(TIMEOUT, receiving).await.expect("no packet came")?;
    Ok((buf[..len].to_vec(), source))
}

/// Sends `packet` to `addr` until `to` has received it, and returns its source.
pub(crate) async fn exchange(
    from: &NetTransport,
    addr: SocketAddr,
    to: &NetTransport,
    packet: &[u8],
) -> SocketAddr {
    let until_arrived = async {
        loop {
            from.send_packet(&addr.into(), packet).await.unwrap();
            if let Ok(received) = timeout(Duration::from_millis(200), recv(to)).await {
                let (got, source) = received.unwrap();
                if got == packet {
                    return source.addr;
                }
            }
        }
    };
    timeout(TIMEOUT, until_arrived).await.expect("the packet did not arrive")
}
