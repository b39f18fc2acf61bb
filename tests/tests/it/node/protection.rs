//! A node that other hosts can reach starts only with encryption, or if its config opts out.

use std::io;
use std::net::SocketAddr;

use memberlist::memory::MemoryNetwork;
use memberlist::net::{NetConfig, NetTransport};
use memberlist::quic::{QuicTransport, TlsConfig};
use memberlist::streams::{Connection, StreamConfig, StreamTransport};
use memberlist::tcp::{TcpConfig, TcpTransport};
use memberlist::{AnyTransport, Builder, Config, Memberlist, StartError, Transport};
use memberlist_tests::keys::encrypted;
use memberlist_tests::transport::Inner;

const LOOPBACK: &str = "127.0.0.1:0";
const ANY: &str = "0.0.0.0:0";

/// Returns `false` if the node is refused for lack of encryption.
async fn starts(transport: impl Transport, config: Config) -> bool {
    match Memberlist::start(transport, config).await {
        Ok(_) => true,
        Err(StartError::Unprotected) => false,
        Err(error) => panic!("{error}"),
    }
}

fn plain() -> Config {
    Config::lan("a")
}

fn insecure() -> Config {
    let mut config = plain();
    config.insecure = true;
    config
}

fn advertised(ip: [u8; 4]) -> Option<SocketAddr> {
    Some((ip, 7946).into())
}

fn net(bound: &[&str], ip: [u8; 4]) -> AnyTransport {
    let mut config = NetConfig::new(LOOPBACK.parse().unwrap());
    config.bind_addrs = bound.iter().map(|addr| addr.parse().unwrap()).collect();
    config.advertise_addr = advertised(ip);
    NetTransport::bind(config).unwrap().into()
}

fn tcp(bound: &str, ip: [u8; 4], tls: Option<TlsConfig>) -> AnyTransport {
    let mut config = TcpConfig::new(bound.parse().unwrap());
    config.advertise_addr = advertised(ip);
    config.tls = tls;
    TcpTransport::bind(config).unwrap().into()
}

#[tokio::test]
async fn both_the_bound_and_the_advertised_address_must_be_loopback() {
    for (bound, ip, is_local) in [
        (LOOPBACK, [127, 0, 0, 1], true),
        (LOOPBACK, [10, 0, 0, 1], false),
        (ANY, [127, 0, 0, 1], false),
        (ANY, [10, 0, 0, 1], false),
    ] {
        assert_eq!(starts(net(&[bound], ip), plain()).await, is_local, "{bound} as {ip:?}");
        assert_eq!(starts(tcp(bound, ip, None), plain()).await, is_local, "{bound} as {ip:?}");
    }
}

#[tokio::test]
async fn every_bound_address_must_be_loopback() {
    if !memberlist_tests::skip::has_ipv6() {
        return;
    }
    assert!(starts(net(&[LOOPBACK, "[::1]:0"], [127, 0, 0, 1]), plain()).await);
    assert!(!starts(net(&[LOOPBACK, "[::]:0"], [127, 0, 0, 1]), plain()).await);
}

#[tokio::test]
async fn a_wrapper_reports_the_bound_address_of_its_transport() {
    let mut config = NetConfig::new(ANY.parse().unwrap());
    config.advertise_addr = advertised([127, 0, 0, 1]);
    let wrapped =
        Inner::Net(NetTransport::bind(config).unwrap()).with_hooks(std::sync::Arc::new(()));
    assert!(!wrapped.is_loopback_only());
}

#[tokio::test]
async fn keys_protect_nothing_while_plaintext_is_accepted() {
    let mut config = encrypted("a", &[1]);
    config.encryption.as_mut().unwrap().verify_incoming = false;
    let ip = [127, 0, 0, 1];
    let refused = Memberlist::start(net(&[ANY], ip), config.clone()).await.map(drop);
    assert!(matches!(refused, Err(StartError::AdmitsPlaintext)), "{refused:?}");

    assert!(starts(net(&[LOOPBACK], ip), config.clone()).await);
    let tls = TlsConfig::cluster_ca().unwrap().tls("a").unwrap();
    assert!(starts(tcp(ANY, ip, Some(tls)), config.clone()).await);
    config.insecure = true;
    assert!(starts(net(&[ANY], ip), config).await);
}

#[tokio::test]
async fn keys_certificates_or_the_opt_out_allow_any_address() {
    let ip = [127, 0, 0, 1];
    for config in [encrypted("a", &[1]), insecure()] {
        assert!(starts(net(&[ANY], ip), config).await);
    }

    let tls = TlsConfig::cluster_ca().unwrap().tls("a").unwrap();
    assert!(starts(tcp(ANY, ip, Some(tls)), plain()).await);
}

#[tokio::test]
async fn the_opt_out_does_not_open_quic() {
    let quic = AnyTransport::from(QuicTransport::bind_addr(LOOPBACK.parse().unwrap()).unwrap());
    let error = Builder::new(insecure()).start(quic).await.unwrap_err();
    assert!(matches!(error, StartError::KeysOrCertificates), "{error}");
}

#[tokio::test]
async fn the_streams_of_an_application_are_never_taken_for_loopback() {
    let addr = "127.0.0.1:7946".parse().unwrap();
    let streams = |change: &dyn Fn(&mut StreamConfig)| {
        let mut config = StreamConfig::new(addr);
        change(&mut config);
        StreamTransport::new(config, |_| std::future::pending::<io::Result<Connection>>()).unwrap()
    };
    let process = MemoryNetwork::new(1).bind(addr).unwrap().memory_process();

    assert!(!starts(streams(&|_| {}), plain()).await);
    assert!(starts(streams(&|_| {}), insecure()).await);
    assert!(starts(streams(&|_| {}), encrypted("a", &[1])).await);
    assert!(starts(streams(&|config| config.is_encrypted = true), plain()).await);
    assert!(starts(streams(&|config| config.memory_process = process.clone()), plain()).await);
}
