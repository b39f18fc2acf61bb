//! A cluster over QUIC with mutual TLS, which replaces its CA while it runs.
//!
//! Each node has a certificate for its name, so no member can send messages as another one. The CA
//! changes in three steps. Each step must be complete on all nodes before the next one starts.
//!
//! This program creates its certificates itself. In production, load them with `TlsFiles`, and let
//! the transport's `reloader` watch the files.
//!
//! ```text
//! cargo run --release --example quic_mtls
//! ```

use std::error::Error;
use std::time::Duration;

use memberlist::quic::{ClusterCa, QuicConfig, QuicTransport, TlsConfig};
use memberlist::{Builder, Config, Memberlist};
use tokio::time::sleep;

type Node = Memberlist<QuicTransport>;
type Failure = Box<dyn Error + Send + Sync>;

/// The time in which new connections replace those with the former certificates, also for the
/// streams of calls. A program with slow requests adds the time of its longest one.
const RENEWAL_TIME: Duration = Duration::from_secs(70);

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let old = TlsConfig::cluster_ca()?;
    let new = TlsConfig::cluster_ca()?;

    let mut nodes = Vec::new();
    for name in ["ada", "bob", "eve"] {
        nodes.push(start(name, tls(name, &old, &[&old])?).await?);
    }
    for node in &nodes[1..] {
        node.join(nodes[0].addr()).await?;
    }
    println!("{} nodes have certificates of the old CA", nodes[0].member_count());

    reload(&nodes, &old, &[&old, &new])?;
    println!("step 1: all nodes trust both CAs");

    reload(&nodes, &new, &[&old, &new])?;
    println!("waiting {RENEWAL_TIME:?} until no connection uses the old certificates");
    sleep(RENEWAL_TIME).await;
    println!("step 2: all nodes use certificates of the new CA");

    reload(&nodes, &new, &[&new])?;
    println!("step 3: all nodes trust only the new CA");

    nodes[0].send_reliable("eve", "hello").await?;

    let late = start("late", tls("late", &old, &[&old, &new])?).await?;
    match late.join(nodes[0].addr()).await {
        Ok(_) => return Err("a node with a certificate of the old CA has joined".into()),
        Err(error) => println!("a node with a certificate of the old CA is rejected: {error}"),
    }

    for node in &nodes {
        let left = node.leave(Duration::from_secs(30)).await;
        node.shutdown().await;
        left?;
    }
    Ok(())
}

async fn start(name: &str, tls: TlsConfig) -> Result<Node, Failure> {
    let transport = QuicTransport::bind(QuicConfig::new("127.0.0.1:0".parse()?, tls))?;
    let (builder, mut messages) = Builder::new(Config::lan(name)).messages();
    let name = name.to_owned();
    tokio::spawn(async move {
        while let Some(message) = messages.next().await {
            println!("{name} has received {:?}", message.payload);
        }
    });
    Ok(builder.start(transport).await?)
}

/// Gives each node a new certificate of `issuer`, and the CAs to trust.
fn reload(nodes: &[Node], issuer: &ClusterCa, trusted: &[&ClusterCa]) -> Result<(), Failure> {
    for node in nodes {
        node.transport().reload(tls(node.name(), issuer, trusted)?)?;
    }
    Ok(())
}

/// Creates a certificate of `issuer` for one name, with the CAs to trust.
fn tls(name: &str, issuer: &ClusterCa, trusted: &[&ClusterCa]) -> Result<TlsConfig, Failure> {
    let issued = issuer.issue(name)?;
    let trusted: String = trusted.iter().map(|ca| ca.cert_pem()).collect();
    let tls = TlsConfig::from_pem(
        issued.cert_pem.as_bytes(),
        issued.key_pem.as_bytes(),
        trusted.as_bytes(),
    )?;
    Ok(tls.bind_names(true)?)
}
