//! Resolves host names with the resolver of the operating system.

use std::net::ToSocketAddrs;

use futures_util::future::join_all;

use crate::seeds::detached;
use crate::seeds::target::{Target, Weighted};

/// Returns the addresses of all targets that the system resolves.
///
/// # Errors
/// Returns a string with the reason if it resolves none.
pub(crate) async fn addresses(targets: &[Target]) -> Result<Vec<Weighted>, String> {
    let results = join_all(targets.iter().cloned().map(look_up)).await;
    let found: Vec<Weighted> = results.iter().flatten().flatten().copied().collect();
    match results.into_iter().find_map(Result::err) {
        Some(error) if found.is_empty() => Err(error.to_string()),
        _ => Ok(found),
    }
}

async fn look_up(Target { host, port, weight }: Target) -> std::io::Result<Vec<Weighted>> {
    let addrs = detached::run(move || (host.as_str(), port).to_socket_addrs()).await??;
    Ok(addrs.map(|addr| (addr, weight)).collect())
}
