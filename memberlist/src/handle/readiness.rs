//! Decides when a node may take traffic.

use std::time::Duration;

use memberlist_protocol::{Finding, Membership};
use memberlist_transport::{Backoff, Transport, lock};
use tokio::time::{Instant, sleep, timeout};

use super::drain::wait_while;
use super::join::failure::{obstacle, unreachable_seeds};
use super::{Inner, Memberlist};
use crate::error::{Closed, NotReady, SeedResult, WaitError};

const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long the other seeds can still reject a node after it has found its first peer.
const OTHER_SEEDS_GRACE: Duration = Duration::from_secs(2);

/// # Readiness
impl<T: Transport> Memberlist<T> {
    /// Checks whether this node should take traffic. Call this from your readiness route.
    ///
    /// A node is ready once it has joined. It's also ready if no seed responds, since it may be the
    /// cluster's first node, and after its peers have left or crashed. For alerts, use
    /// [`health`](Self::health) instead. A new node isn't ready if a seed responds but the join
    /// fails, for example because a state is too large. Go nodes reject a node silently, so that
    /// only shows after two periodic push/pulls.
    ///
    /// A lone node whose seeds are all names that have never resolved isn't ready for its first
    /// 35 s, because DNS may have cached a failed lookup. It retries at least every 2 s meanwhile.
    ///
    /// # Errors
    /// Returns why the node isn't ready.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn readiness(&self) -> Result<(), NotReady> {
        // Read this first, so that the findings include those of an attempt that has ended.
        let has_tried_all = lock(&self.inner.seed_tasks).results.is_some();
        let findings = self.health().await?.findings;
        if self.inner.shared.has_left() {
            return Err(NotReady::Left);
        }

        let is_cut_off = (findings.iter())
            .any(|it| matches!(it, Finding::Isolated { .. } | Finding::LostAllMembers { .. }));
        let shuts_out = |finding: &Finding| match finding {
            Finding::NameLost { .. } | Finding::InvalidSeeds(_) | Finding::NotListed => true,
            Finding::WrongKey(_) | Finding::Certificate(_) => is_cut_off,
            _ => false,
        };
        match findings.into_iter().find(shuts_out) {
            Some(finding) => Err(NotReady::ShutOut(finding)),
            None => self.inner.check_joined(has_tried_all),
        }
    }

    /// Waits until this node may take traffic and divide work among the members.
    ///
    /// The node must be [ready](Self::readiness). If it has peers, its member list must also have
    /// [settled](Self::wait_until_settled) with their member state, and its delegate must have
    /// [merged](Self::wait_for_remote_states) the application state received so far.
    ///
    /// If no seed responds to its first attempt, a lone node retries for another 5 s, and gives the
    /// last attempt up to `protocol.probe_timeout`. It then counts as the first of its cluster,
    /// unless a seed has responded meanwhile: that join must finish, however long its state takes.
    /// If the node's only seeds are its own advertised or loopback address, it's ready immediately,
    /// so a host name that resolves to it must also resolve to the running members.
    ///
    /// Allow more than 35 s if the seeds are names that may not resolve yet. An attempt on an
    /// unresponsive seed can take `protocol.stream_timeout`. After a crash, the wait lasts until
    /// the cluster has released this node's name.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use memberlist::{Config, Memberlist};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let seed = Memberlist::bind("127.0.0.1:0", Config::lan("a")).await?;
    /// let mut config = Config::lan("b");
    /// config.seeds = vec![seed.addr().to_string()];
    /// let node = Memberlist::bind("127.0.0.1:0", config).await?;
    /// node.wait_until_ready(Duration::from_secs(60)).await?;
    /// assert_eq!(node.member_count(), 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails after shutdown, or after `max_time` with what is still missing:
    /// [`WaitError::NotReady`], or an error of `wait_until_settled`.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    ///
    /// # Cancel safety
    /// This method is cancel safe, but each call restarts the timeout.
    pub async fn wait_until_ready(&self, max_time: Duration) -> Result<(), WaitError> {
        let started = Instant::now();
        let not_ready = |reason| match reason {
            NotReady::Closed(closed) => WaitError::Closed(closed),
            reason => WaitError::NotReady { reason, waited: max_time },
        };
        let check = || async {
            // Check this first, so that the other checks see a join that ends in between.
            let first_node = self.inner.check_first_node().await;
            self.readiness().await.map_err(not_ready)?;
            if self.member_count() > 1 {
                self.check_settled(max_time).await
            } else {
                first_node.map_err(not_ready)
            }
        };
        repeat(check, max_time, not_ready(NotReady::Joining)).await?;

        let remaining = max_time.saturating_sub(started.elapsed());
        let merged = timeout(remaining, self.wait_for_remote_states()).await;
        Ok(merged.map_err(|_| not_ready(NotReady::Merging))??)
    }

    /// Waits until other members have confirmed this node's list of live members.
    ///
    /// Services usually call [`wait_until_ready`](Self::wait_until_ready). The view is settled once
    /// three members (or all others in a smaller cluster) have exactly the same list, and this node
    /// has loaded their [member state](Self::member_state). That usually takes a few round trips.
    /// Later joins change the list again, so keep [watching](Self::member_changes) it.
    ///
    /// Two cases take a few seconds. If a node [rejects](crate::Delegate::admit_alive) a member,
    /// the lists never match, so they count as equal once a comparison changes neither. While
    /// members keep updating their metadata, only the names have to match.
    ///
    /// A confirmation stays valid for 3 s with the WAN preset, or 12 s during metadata updates, so
    /// a second call within that time can miss a member that has just joined elsewhere.
    ///
    /// Joins in progress must finish first, so an unresponsive seed can delay the result by
    /// `protocol.stream_timeout`. In a cluster of up to four members, a hung member delays it until
    /// that member is declared dead, and a joiner until it has loaded the member state.
    ///
    /// The call waits for the versions of member state that existed at the join, so it also ends
    /// while members keep writing. Small maps arrive first.
    ///
    /// A node without other members never settles. If no member can compare lists, as in Go's
    /// format or without `delta_sync`, the list must stay unchanged for about six gossip intervals
    /// instead. In a mixed cluster, a member can compare lists once it has exchanged a ping with
    /// this node.
    ///
    /// # Errors
    /// Fails after `max_time` or shutdown. The error is [`WaitError::StateMissing`] if member state
    /// doesn't fit or has made no progress for 30 s, and [`WaitError::Unsettled`] while it loads.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    ///
    /// # Cancel safety
    /// This method is cancel safe, but each call restarts the timeout.
    pub async fn wait_until_settled(&self, max_time: Duration) -> Result<(), WaitError> {
        let unsettled = WaitError::Unsettled { found: self.member_count(), waited: max_time };
        repeat(|| self.check_settled(max_time), max_time, unsettled).await
    }

    /// Waits until the delegate has merged every remote state received so far.
    ///
    /// Call this after [`join`](Self::join) and before using your shared data. The seed's state
    /// arrives during the join, but [`merge_remote_state`](crate::Delegate::merge_remote_state)
    /// runs on another task and may not have finished when `join` returns. Returns immediately if
    /// no state has arrived.
    ///
    /// Don't block on this method in a delegate notification, because it waits for that
    /// notification to return.
    ///
    /// # Errors
    /// Fails after shutdown.
    ///
    /// # Cancel safety
    /// This method is cancel safe: merging continues in the background.
    pub async fn wait_for_remote_states(&self) -> Result<(), Closed> {
        self.inner.check_open()?;
        self.inner.shared.app_states.until_merged().await;
        self.inner.check_open()
    }

    async fn check_settled(&self, waited: Duration) -> Result<(), WaitError> {
        let check = |machine: &mut Membership, now| {
            (machine.check_settled(now), machine.are_missing_states_stalled(now))
        };
        match self.commands().call(check).await? {
            (true, None) => Ok(()),
            (_, Some(true)) if self.member_count() > 1 => Err(WaitError::StateMissing { waited }),
            _ => Err(WaitError::Unsettled { found: self.member_count(), waited }),
        }
    }
}

/// Repeats a check until it passes. After `max_time`, returns its last error, or `error` if no
/// check has finished.
async fn repeat<F: Future<Output = Result<(), WaitError>>>(
    check: impl Fn() -> F,
    max_time: Duration,
    mut error: WaitError,
) -> Result<(), WaitError> {
    let checks = async {
        let mut backoff = Backoff::default();
        loop {
            match check().await {
                done @ (Ok(()) | Err(WaitError::Closed(_))) => return done,
                Err(latest) => error = latest,
            }
            sleep(backoff.next_delay().min(MAX_CHECK_INTERVAL)).await;
        }
    };
    timeout(max_time, checks).await.unwrap_or(Err(error))
}

impl Inner {
    /// Checks that this node is a member of its seeds' cluster, or that no seed has responded.
    fn check_joined(&self, has_tried_all: bool) -> Result<(), NotReady> {
        let hub = &self.shared.hub;
        let members = hub.live_count();
        let seeds = &mut *lock(&self.seed_tasks);
        // The seeds' results are only renewed while the node is alone.
        if members > 1 && seeds.has_joined {
            return Ok(());
        }

        let first_peer_at = hub.first_peer_at();
        let is_past_grace = first_peer_at.is_some_and(|at| at.elapsed() >= OTHER_SEEDS_GRACE);
        let attempts: Vec<_> = match seeds.results.as_ref().filter(|_| has_tried_all) {
            Some(results) => {
                if first_peer_at.is_none() && seeds.awaits_dns(self.shared.probe_timeout) {
                    self.check_reached(results)?;
                }
                results.iter().flat_map(|seed| &seed.attempts).collect()
            }
            None if is_past_grace => seeds.attempts.iter().collect(),
            None => return Err(NotReady::Joining),
        };

        // A rejection is over once its seed is a member. A lone node keeps retrying, so its results
        // are current, and a rejection from its own address may come from another process.
        let listed = if members > 1 { hub.live_members() } else { Vec::new() };
        let rejections: Vec<_> = (attempts.into_iter())
            .filter(|attempt| listed.iter().all(|member| member.addr() != attempt.addr))
            .filter_map(|attempt| obstacle(attempt, first_peer_at.is_some()))
            .collect();
        seeds.has_joined = has_tried_all && members > rejections.len().max(1);
        match rejections.first() {
            Some(&error) if rejections.len() >= members => Err(NotReady::Rejected(error.clone())),
            _ => Ok(()),
        }
    }

    /// Checks that a lone node has given its seeds enough time, and that none has responded. Waits
    /// if the last attempts are running.
    async fn check_first_node(&self) -> Result<(), NotReady> {
        let hub = &self.shared.hub;
        let last_try_at = lock(&self.seed_tasks).last_try_at().filter(|at| *at <= Instant::now());
        if let Some(at) = last_try_at {
            let is_trying = || hub.live_count() == 1 && !lock(&self.seed_tasks).has_finished(at);
            wait_while(at + self.shared.probe_timeout, is_trying).await;
        }
        if self.shared.join_responses.has_response() {
            return Err(NotReady::Joining);
        }

        // A seed's result only includes these attempts once all its addresses were tried.
        let seeds = lock(&self.seed_tasks);
        let was_member = hub.first_peer_at().is_some();
        if let Some(error) = seeds.attempts.iter().find_map(|it| obstacle(it, was_member)) {
            return Err(NotReady::Rejected(error.clone()));
        }
        if last_try_at.is_some() {
            return Ok(());
        }
        self.check_reached(seeds.results.as_ref().ok_or(NotReady::Joining)?)
    }

    /// Checks that no seed could lead to another node on a later attempt.
    fn check_reached(&self, results: &[SeedResult]) -> Result<(), NotReady> {
        let own = self.transport.advertise_addr();
        let silent = self.shared.hub.with_left_seeds(|left| unreachable_seeds(results, own, left));

        // A load balancer can lead to this node first, and to a member on the next attempt.
        let mut attempts = results.iter().flat_map(|seed| &seed.attempts);
        let balancer =
            attempts.find(|it| it.is_own && it.addr != own && !it.addr.ip().is_loopback());
        let balancer = balancer.map(|it| format!("{} has only led to this node so far", it.addr));
        let finding = silent.or(balancer.map(|text| Finding::SeedsUnreachable(text.into())));
        finding.map_or(Ok(()), |finding| Err(NotReady::Retrying(finding)))
    }
}

#[cfg(test)]
mod tests {
    use memberlist_protocol::StateBatch;
    use memberlist_transport::memory::MemoryNetwork;

    use crate::{Config, Memberlist};

    /// `wait_until_settled` relies on this, because its caller may read the view on another thread
    /// while the driver is still in the turn that loaded the last member state.
    #[tokio::test(start_paused = true)]
    async fn the_view_is_published_before_a_call_sees_a_change() {
        let transport = MemoryNetwork::new(1).bind(([10, 0, 0, 1], 7946).into()).unwrap();
        let node = Memberlist::start(transport, Config::lan("a")).await.unwrap();

        let batch = StateBatch::new().set("shard", "1");
        node.commands().queue(move |machine, now| machine.update_state(&batch, now).unwrap()).await;
        let reader = node.clone();
        let published = node.commands().call(move |_, _| reader.member_state("a")).await.unwrap();
        assert_eq!(published.get("shard"), Some(&b"1"[..]));
    }
}
