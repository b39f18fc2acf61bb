//! An encrypted cluster in three regions: QUIC, a join key, a schedule of rotations, and metrics.
//!
//! The join key is the only secret that a host needs. The cluster encrypts with traffic keys that
//! it creates itself, and replaces on the schedule, so no rotation changes a file on any host.
//!
//! All nodes of this program run on loopback. In production, each host calls `start` once.
//!
//! ```text
//! cargo run --release --example wan_rotation
//! ```

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use memberlist::metrics::{BUCKETS, Metrics};
use memberlist::quic::{QuicConfig, QuicTransport};
use memberlist::security::{KeySize, SecretKey};
use memberlist::{Config, Encryption, Event, Memberlist};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::time::timeout;

type Node = Memberlist<QuicTransport>;
type Failure = Box<dyn Error + Send + Sync>;

/// In production, choose days, such as 30.
const ROTATE_EVERY: Duration = Duration::from_secs(10);
const WAIT_LIMIT: Duration = Duration::from_secs(120);

#[tokio::main]
async fn main() -> Result<(), Failure> {
    // A node uses the recorder that exists at its start, so install the recorder first.
    let metrics = install_recorder()?;
    // In production, create this key once, and use `Encryption::from_join_key_file`.
    let join_key = SecretKey::generate(KeySize::Bits256)?;

    let eu = start("eu-1", "eu", &join_key, &[]).await?;
    let events = eu.subscribe();
    let us = start("us-1", "us", &join_key, &[eu.addr()]).await?;
    eu.wait_for_members(2, WAIT_LIMIT).await?;
    timeout(WAIT_LIMIT, print_rotations(events, 2)).await?;

    // This host has missed all rotations. Its join key still admits it.
    let ap = start("ap-1", "ap", &join_key, &[eu.addr(), us.addr()]).await?;
    ap.wait_for_members(3, WAIT_LIMIT).await?;
    println!("ap-1 has joined with only the join key");

    // A service returns this page from its route `/metrics`.
    for line in metrics.render().lines() {
        if line.starts_with("memberlist_key_primary") && line.contains("eu-1") {
            println!("{line}");
        }
    }

    for node in [ap, us, eu] {
        node.leave(Duration::from_secs(30)).await?;
        node.shutdown().await;
    }
    Ok(())
}

async fn start(
    name: &str,
    region: &str,
    join_key: &SecretKey,
    seeds: &[SocketAddr],
) -> Result<Node, Failure> {
    let mut encryption = Encryption::from_join_key(join_key.clone());
    encryption.rotate_every = Some(ROTATE_EVERY);

    let mut config = Config::wan(name);
    config.label = "blue".to_owned();
    config.seeds = seeds.iter().map(SocketAddr::to_string).collect();
    config.protocol.zone = region.to_owned();
    config.encryption = Some(encryption);
    // The alerts in `docs/alerts.yml` need these two labels.
    config.metrics = Metrics::labelled([("node", name), ("cluster", "blue")]);

    // In production, bind `0.0.0.0:7946`.
    let mut quic = QuicConfig::without_certificates("127.0.0.1:0".parse()?)?;
    quic.shows_crashes = true;
    Ok(Memberlist::start(QuicTransport::bind(quic)?, config).await?)
}

fn install_recorder() -> Result<PrometheusHandle, Failure> {
    let mut builder = PrometheusBuilder::new();
    for &(name, bounds) in BUCKETS {
        builder = builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), bounds)?;
    }
    Ok(builder.install_recorder()?)
}

async fn print_rotations(mut events: memberlist::Subscription, count: usize) {
    let mut printed = 0;
    while let Some(event) = events.next().await {
        if let Event::PrimaryKeyChanged(key) = event {
            println!("the cluster now encrypts with key {key}");
            printed += 1;
        }
        if printed == count {
            return;
        }
    }
}
