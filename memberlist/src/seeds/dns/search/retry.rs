//! Repeats one query on one server.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::time::{Instant, timeout};

use super::Search;
use super::table::Outcome;
use crate::seeds::dns::servers::{ATTEMPTS, is_unknown};

impl Search {
    /// Retries after a failure, and gives up after three quarters of the lookup's time.
    ///
    /// An attempt times out after half the lookup's time, because the server may just be slow. If a
    /// spare is left, the next attempt already starts after a quarter.
    pub(super) async fn ask(&self, server: usize, name: Name, kind: RecordType) -> Outcome {
        let started = Instant::now();
        let mut attempts = (0..ATTEMPTS).map(|n| self.servers[server].query(name.clone(), kind, n));
        let mut running = FuturesUnordered::new();
        let mut spare = None;
        let mut failure = NetError::Timeout;
        loop {
            let left = (self.timeout / 4 * 3).saturating_sub(started.elapsed());
            if left.is_zero() {
                return Err(failure);
            }

            if !running.is_empty() && spare.is_none() {
                spare = self.spares.try_acquire().ok();
            }
            if running.is_empty() || spare.is_some() {
                running.extend(attempts.next());
            }

            match timeout(left.min(self.timeout / 4), running.next()).await {
                Ok(Some(Err(NetError::Timeout))) | Err(_) => {}
                Ok(Some(Err(error))) if !is_unknown(&error) => failure = error,
                Ok(Some(response)) => return response,
                Ok(None) => return Err(failure),
            }
        }
    }
}
