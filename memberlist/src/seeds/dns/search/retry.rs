//! Repeats one query on one server.

use std::pin::pin;

use futures_util::StreamExt;
use futures_util::future::Either::{Left, Right};
use futures_util::future::select;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::time::{Instant, sleep, timeout};

use super::Search;
use super::table::Outcome;
use crate::seeds::dns::servers::{ATTEMPTS, is_unknown};

impl Search {
    /// Retries after a failure, and gives up after three quarters of the lookup's time.
    ///
    /// An attempt gets half the lookup's time, because the server may just be slow. From a quarter
    /// on, the next attempt starts as soon as there is a spare.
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

            running.extend(attempts.next());
            let early_retry = pin!(async {
                sleep(self.timeout / 4).await;
                if spare.is_none() {
                    spare = self.spares.acquire().await.ok();
                }
            });
            match timeout(left, select(running.next(), early_retry)).await {
                Ok(Left((Some(Err(NetError::Timeout)), _)) | Right(_)) => {}
                Ok(Left((Some(Err(error)), _))) if !is_unknown(&error) => failure = error,
                Ok(Left((Some(response), _))) => return response,
                Ok(Left((None, _))) | Err(_) => return Err(failure),
            }
        }
    }
}
