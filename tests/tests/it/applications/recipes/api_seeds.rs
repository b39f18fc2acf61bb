use std::{collections::BTreeSet, io, net::SocketAddr, time::Duration};

use memberlist::{Memberlist, SeedError, Transport};
use tokio::time::timeout;

/// Updates the seeds every 15 s, until the node shuts down.
pub async fn follow_api<T: Transport, F: Future<Output = io::Result<BTreeSet<SocketAddr>>>>(
    node: Memberlist<T>,
    list_instances: impl Fn() -> F,
) -> Result<(), SeedError> {
    let mut current = Vec::new();
    loop {
        let answer = timeout(Duration::from_secs(10), list_instances()).await;
        let instances = answer.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let instances = instances.inspect_err(|error| eprintln!("cannot list the seeds: {error}"));
        let all = Vec::from_iter(instances.unwrap_or_default());
        let spread = (0..5).filter_map(|i| all.get(i * all.len().saturating_sub(1) / 4));
        let mut seeds: Vec<_> = spread.copied().collect();
        seeds.dedup();
        if !seeds.is_empty() && seeds != current {
            node.set_seeds(&seeds)?;
            current = seeds;
        }
        if timeout(Duration::from_secs(15), node.wait_for_shutdown()).await.is_ok() {
            return Ok(());
        }
    }
}
