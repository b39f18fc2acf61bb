//! Resolves host names with the resolver of the operating system.

use std::net::ToSocketAddrs;

use crate::seeds::detached;
use crate::seeds::target::{Target, Weighted};

/// Returns the addresses of the first target that resolves, or else the last error.
///
/// Targets are tried one at a time, because lookups can't be cancelled and all nodes in the process
/// share a few threads.
pub(crate) async fn addresses(targets: &[Target]) -> Result<Vec<Weighted>, String> {
    let mut result = Ok(Vec::new());
    for Target { host, port, weight, .. } in targets.iter().cloned() {
        let lookup = move || (host.as_str(), port).to_socket_addrs();
        match detached::run(lookup).await.and_then(|looked_up| looked_up) {
            Ok(addrs) => return Ok(addrs.map(|addr| (addr, weight)).collect()),
            Err(error) => result = Err(error.to_string()),
        }
    }
    result
}
