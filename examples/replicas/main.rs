//! A cache with three replicas of each entry, which hands its entries over to new members.
//!
//! The manual's page `replicas` explains the hand-over, and `cache.rs` has the code to copy.
//!
//! ```text
//! cargo run --release --example replicas
//! ```

mod cache;

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use memberlist::net::NetTransport;
use memberlist::{Builder, Config};
use tokio::time::timeout;

type Cache = cache::Cache<NetTransport>;
type Failure = Box<dyn Error + Send + Sync>;

const WAIT_LIMIT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let first = start("cache-1", None).await?;
    until_readers(&first, 1).await?;
    if !first.put("greeting", (1, "hello".to_owned())).await {
        return Err("the entry was not stored".into());
    }
    println!("cache-1 has stored an entry");

    let second = start("cache-2", Some(first.node.addr())).await?;
    until_readers(&second, 2).await?;
    first.node.leave(WAIT_LIMIT).await?;
    first.node.shutdown().await;

    let (version, value) = second.get("greeting").await.ok_or("the entry is lost")?;
    println!("cache-1 has left, and cache-2 reads version {version}: {value}");
    Ok(())
}

async fn start(name: &str, seed: Option<SocketAddr>) -> Result<Arc<Cache>, Failure> {
    let (builder, requests) = Builder::new(Config::lan(name)).requests();
    let node = builder.start(NetTransport::bind_addr("127.0.0.1:0".parse()?)?).await?;
    if let Some(seed) = seed {
        node.join(seed).await?;
    }
    node.wait_until_ready(WAIT_LIMIT).await?;
    Ok(Cache::start(node, requests))
}

/// Waits until this number of members answers reads.
async fn until_readers(cache: &Cache, count: usize) -> Result<(), Failure> {
    let mut watch = cache.node.watch_placement("read");
    while let Some(readers) = timeout(WAIT_LIMIT, watch.next()).await? {
        if readers.members().len() == count {
            return Ok(());
        }
    }
    Err("the node has shut down".into())
}
