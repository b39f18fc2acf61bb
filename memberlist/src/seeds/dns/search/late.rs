//! Tracks the AAAA queries that are still running after their name's A query has failed.

use std::time::Duration;

use futures_util::future::select_all;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::RData;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, timeout};

use super::Plan;
use super::query::{Query, most_important};

/// NXDOMAIN should rule out records of any type, but some servers send it for a name with only AAAA
/// records.
const NXDOMAIN_GRACE: Duration = Duration::from_millis(50);

pub(super) struct LateQuery<'a> {
    pub(super) query: Query<'a>,
    pub(super) is_after_nxdomain: bool,
    /// Receives a plan for a backup search if a server stays silent.
    pub(super) backup: Option<UnboundedReceiver<Plan>>,
}

#[derive(Default)]
pub(super) struct Late<'a> {
    /// In search list order.
    pub(super) queries: Vec<LateQuery<'a>>,
    pub(super) error: Option<NetError>,
}

impl Late<'_> {
    /// Waits for any query to succeed, and then keeps only those for earlier names. Returns `None`
    /// once all have failed. This is cancel safe.
    pub(super) async fn next_records(&mut self) -> Option<Vec<RData>> {
        while !self.queries.is_empty() {
            let queries = self.queries.iter_mut().map(|late| &mut late.query);
            let (result, position, _) = select_all(queries).await;
            self.queries.remove(position);
            match result {
                Ok(records) => {
                    self.queries.truncate(position);
                    return Some(records);
                }
                Err(miss) => self.error = Some(most_important(self.error.take(), miss.error)),
            }
        }
        None
    }

    /// Returns the earliest name's records among those that arrive within the grace period.
    pub(super) async fn earliest_records(mut self, grace: Duration) -> Option<Vec<RData>> {
        let started = Instant::now();
        let mut earliest = None;
        loop {
            let are_all_denied = self.queries.iter().all(|late| late.is_after_nxdomain);
            let wait = if are_all_denied { grace.min(NXDOMAIN_GRACE) } else { grace };
            match timeout(wait.saturating_sub(started.elapsed()), self.next_records()).await {
                Ok(Some(records)) => earliest = Some(records),
                Ok(None) | Err(_) => return earliest,
            }
        }
    }

    /// Returns a future for the earliest name's backup plan, which yields `None` if all queries end
    /// in time.
    pub(super) fn backup_plan(&mut self) -> impl Future<Output = Option<Plan>> + use<> {
        let requests: Vec<_> = self.queries.iter_mut().filter_map(|it| it.backup.take()).collect();
        async move {
            for mut request in requests {
                if let Some(plan) = request.recv().await {
                    return Some(plan);
                }
            }
            None
        }
    }
}
