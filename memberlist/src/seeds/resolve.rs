//! Resolves a seed to addresses of possible members.
//!
//! The system resolves host names. The cargo feature `dns` adds SRV records and explicit name
//! servers: see [`Dns`](crate::Dns).

use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};

use crate::seeds::address::JoinAddress;
use crate::seeds::mistakes::mistake_in;
use crate::seeds::target::{Target, Weighted};

/// The limit per target group, because a name may have thousands of addresses.
const MAX_ADDRESSES: usize = 256;

pub(crate) struct Resolver {
    #[cfg(feature = "dns")]
    dns: crate::seeds::dns::Lookup,
    #[cfg(not(feature = "dns"))]
    system: crate::seeds::system::System,
}

impl Resolver {
    pub(crate) fn new(#[cfg(feature = "dns")] settings: crate::Dns) -> Self {
        Self {
            #[cfg(feature = "dns")]
            dns: crate::seeds::dns::Lookup::new(settings),
            #[cfg(not(feature = "dns"))]
            system: crate::seeds::system::System::default(),
        }
    }

    /// Returns a seed's targets, grouped by priority. Fails if the host is invalid, or its SRV
    /// lookup fails.
    pub(crate) async fn targets(&self, seed: &JoinAddress) -> Result<Vec<Vec<Target>>, String> {
        if let Some(mistake) = mistake_in(seed) {
            return Err(mistake);
        }
        if seed.is_service() {
            #[cfg(feature = "dns")]
            return self.dns.services(seed.host()).await;
            #[cfg(not(feature = "dns"))]
            return Err("SRV records need the cargo feature `dns`".to_owned());
        }
        let target = Target {
            host: seed.host().to_owned(),
            port: seed.port(),
            weight: 1,
            is_from_srv: false,
        };
        Ok(vec![vec![target]])
    }

    /// Resolves a group of targets, and shuffles the addresses by weight. Fails if there are none.
    pub(crate) fn addresses<'a>(
        &'a self,
        group: &'a [Target],
    ) -> BoxFuture<'a, Result<Vec<SocketAddr>, String>> {
        Box::pin(async move {
            let literals: Option<Vec<Weighted>> = group.iter().map(Target::literal).collect();
            let mut found = match literals {
                Some(literals) => literals,
                None => self.look_up(group).await?,
            };
            for (addr, _) in &mut found {
                *addr = memberlist_protocol::canonical(*addr);
            }
            // Sort in descending order, so that `dedup` keeps each address's highest weight.
            found.sort_by(|a, b| b.cmp(a));
            found.dedup_by_key(|(addr, _)| *addr);
            if found.is_empty() {
                Err("the name has no addresses".to_owned())
            } else {
                Ok(shuffled(found, &mut rng()?))
            }
        })
    }

    #[cfg(not(feature = "dns"))]
    async fn look_up(&self, group: &[Target]) -> Result<Vec<Weighted>, String> {
        // Only SRV records give a group several targets.
        self.system.addresses(&group[0]).await
    }

    #[cfg(feature = "dns")]
    async fn look_up(&self, group: &[Target]) -> Result<Vec<Weighted>, String> {
        self.dns.addresses(group).await
    }
}

fn rng() -> Result<StdRng, String> {
    StdRng::try_from_rng(&mut SysRng)
        .map_err(|error| format!("the system returned no random numbers: {error}"))
}

/// Shuffles by weight, so that nodes that start together contact different members first. This is
/// weighted sampling with exponential variates (Efraimidis and Spirakis).
fn shuffled(found: Vec<Weighted>, rng: &mut StdRng) -> Vec<SocketAddr> {
    let mut drawn: Vec<(f64, SocketAddr)> = Vec::new();
    for (addr, weight) in found {
        // RFC 2782 requires a small chance for weight 0.
        let weight = f64::from(weight).max(0.01);
        let uniform: f64 = rng.random();
        drawn.push((-(1.0 - uniform).ln() / weight, addr));
    }
    drawn.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    drawn.truncate(MAX_ADDRESSES);
    drawn.into_iter().map(|(_, addr)| addr).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavier_targets_tend_to_come_first() {
        let mut rng = StdRng::seed_from_u64(1);
        let addr = |host: u8| SocketAddr::from(([10, 0, 0, host], 7946));
        let found = vec![(addr(1), 10), (addr(2), 30), (addr(3), 0)];
        let mut first = [0; 4];
        for _ in 0..4000 {
            let order = shuffled(found.clone(), &mut rng);
            assert_eq!(order.len(), 3);
            let SocketAddr::V4(addr) = order[0] else { panic!("{order:?}") };
            first[usize::from(addr.ip().octets()[3])] += 1;
        }
        assert!((900..1100).contains(&first[1]), "{first:?}");
        assert!((2900..3100).contains(&first[2]), "{first:?}");
    }
}
