//! Foreign, expiring and broken certificates.
//!
//! The sockets are real, and the scrapes are laid out on a longer time axis.

use std::fs;
use std::path::Path;
use std::time::Duration;

use memberlist::quic::{ClusterCa, TlsConfig, TlsFiles};
use memberlist::{Builder, Config, Transport};
use memberlist_tests::keys::encrypted;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, Setup, TestNode, until};

use crate::scraper::{Clock, Scraper};

const DAY: Duration = Duration::from_secs(86_400);

/// Starts the scraped node `n0`.
async fn start(cluster: &Cluster, tls: TlsConfig) -> (Scraper, TestNode) {
    let mut scraper = Scraper::new(Clock::Stretched);
    let mut config = Config::lan("n0");
    let exporter = scraper.exporter(&mut config);
    let node = cluster.start_with_tls(Builder::new(config), tls).await.unwrap();
    scraper.add(&node, exporter);
    scraper.run(1).await;
    (scraper, node)
}

fn handshakes_failed(node: &TestNode) -> u64 {
    match node.transport().inner() {
        Inner::Tcp(transport) => transport.stats().handshakes_failed,
        Inner::Quic(transport) => transport.stats().handshakes_failed,
        Inner::Net(_) | Inner::Streams(_) | Inner::Memory(_) => {
            panic!("the transport has no handshakes")
        }
    }
}

/// A node with a certificate of another CA starts and tries to join before each scrape.
async fn rejecting(setup: Setup) -> Scraper {
    let cluster = Cluster::new(setup);
    let [own, foreign] =
        ["n0", "foreign"].map(|name| TlsConfig::cluster_ca().unwrap().tls(name).unwrap());
    let (mut scraper, node) = start(&cluster, own).await;
    let join = async || {
        let before = handshakes_failed(&node);
        let builder = Builder::new(Config::lan("foreign"));
        let joining = cluster.start_with_tls(builder, foreign.clone()).await.unwrap();
        joining.join(node.addr()).await.unwrap_err();
        until("the handshake is counted", || handshakes_failed(&node) > before).await;
    };
    scraper.run_with(11, join).await;
    scraper
}

pub(super) async fn quic_rejects_a_certificate_of_another_ca() -> Scraper {
    rejecting(Setup::Quic).await
}

pub(super) async fn quic_without_certificates_rejects_another_key() -> Scraper {
    let cluster = Cluster::new(Setup::QuicWithKeys);
    let mut scraper = Scraper::new(Clock::Stretched);
    let mut config = encrypted("n0", &[1]);
    let exporter = scraper.exporter(&mut config);
    let node = cluster.start(Builder::new(config)).await;
    scraper.add(&node, exporter);
    scraper.run(1).await;

    let join = async || {
        let before = handshakes_failed(&node);
        let joining = cluster.start(Builder::new(encrypted("foreign", &[2]))).await;
        joining.join(node.addr()).await.unwrap_err();
        until("the handshake is counted", || handshakes_failed(&node) > before).await;
    };
    scraper.run_with(11, join).await;
    scraper
}

pub(super) async fn tcp_rejects_a_certificate_of_another_ca() -> Scraper {
    rejecting(Setup::TcpWithTls).await
}

/// Writes a new certificate, its key and the CA's certificate into the directory.
fn write_files(directory: &Path, ca: &ClusterCa, valid_for: Duration) -> TlsFiles {
    let issued = ca.issue_for("n0", valid_for).unwrap();
    let write = |name: &str, pem: &str| {
        fs::write(directory.join(name), pem).unwrap();
        directory.join(name)
    };
    let cert = write("cert.pem", &issued.cert_pem);
    TlsFiles::new(cert, write("key.pem", &issued.key_pem), write("ca.pem", ca.cert_pem()))
}

pub(super) async fn a_certificate_of_six_days_expires() -> Scraper {
    let directory = tempfile::tempdir().unwrap();
    let files = write_files(directory.path(), &TlsConfig::cluster_ca().unwrap(), 6 * DAY);
    start(&Cluster::new(Setup::Quic), files.load().unwrap()).await.0
}

/// The certificate in use is valid for eight more days, which raises no alert.
pub(super) async fn a_broken_certificate_file_is_a_failed_reload() -> Scraper {
    let directory = tempfile::tempdir().unwrap();
    let files = write_files(directory.path(), &TlsConfig::cluster_ca().unwrap(), 8 * DAY);
    let (mut scraper, node) = start(&Cluster::new(Setup::TcpWithTls), files.load().unwrap()).await;
    node.transport().inner().reloader().watch(files);
    fs::write(directory.path().join("cert.pem"), "broken").unwrap();
    let has_failed = || node.transport().certificate_status().unwrap().reload_error.is_some();
    until("the reload has failed", has_failed).await;
    scraper.run(6).await;
    scraper
}
