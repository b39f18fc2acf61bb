//! Leaving the pool, and removing other members from it.

use std::time::Duration;

use memberlist::protocol::NodeState;
use memberlist::{Closed, LeaveError, SeedResult, Transport};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::delegate::now;
use crate::handle::{Inner, Serf};
use crate::member::Status;
use crate::pool::Pool;

const JOIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl<T: Transport> Serf<T> {
    /// Leaves the pool gracefully, so that others list this member as left.
    ///
    /// The first half of `time` is for this member's last events. Serf's protocol has no receipts
    /// for them, so an event counts as sent even if its packets are lost.
    ///
    /// # Errors
    /// Fails if the leave couldn't be announced in time. [`LeaveError::BroadcastsUnsent`] counts
    /// the events that were never sent. The member has left anyway, and keeps sending them until
    /// it's shut down, so calling this again helps while another member is live.
    pub async fn leave(&self, time: Duration) -> Result<(), LeaveError> {
        let (node, shared) = (&self.inner.node, &self.inner.shared);
        let began = Instant::now();
        let may_have_pool = timeout(time / 2, self.find_receivers()).await.unwrap_or(Ok(true))?;
        shared.with(Pool::release_events);

        let remaining = || (time / 2).saturating_sub(began.elapsed());
        // Once we are leaving, first copies go first, so gossip makes no room for held events.
        self.wait_while(Pool::has_held_events, remaining() / 2).await;
        // The leave message needs time too. Events that remain are counted below.
        let limit = remaining() / 4 * 3;
        let _ = timeout(limit, self.hand_over_large_events(limit)).await;

        let number = shared.with(|pool| pool.leave(now()));
        let is_sending = |pool: &Pool| pool.is_queued(number) || pool.is_gossiping_own_events();
        self.wait_while(is_sending, remaining()).await;
        // Write now, since the program may exit before the next periodic write.
        self.write_snapshot().await;
        let left = node.leave(time / 2).await;
        self.update_own_member();

        // Nobody misses the events if all other members have left.
        let mut others = self.members();
        others.retain(|member| member.name != node.name());
        let has_receivers = others.iter().any(|member| member.status != Status::Left)
            || (others.is_empty() && may_have_pool);
        match shared.with(|pool| pool.unsent_events()) {
            unsent @ 1.. if has_receivers => {
                Err(LeaveError::BroadcastsUnsent { unsent, timeout: time })
            }
            _ => left,
        }
    }

    /// Removes a failed member from the pool, and stops reconnecting to it.
    ///
    /// With `prune`, members also delete its record. A live member refutes the removal, and passing
    /// this member's own name does nothing. Waits up to 5 s for the message to be sent, after which
    /// it stays queued.
    pub async fn force_leave(&self, name: &str, prune: bool) {
        if let Some(number) = self.inner.shared.with(|pool| pool.force_leave(name, prune, now())) {
            self.wait_while(|pool| pool.is_queued(number), Duration::from_secs(5)).await;
        }
    }

    /// Waits for the first join if our events need it. Returns whether they are waiting for seeds
    /// other than this member.
    async fn find_receivers(&self) -> Result<bool, Closed> {
        let Inner { node, shared, .. } = &*self.inner;
        while shared.with(|pool| pool.is_holding_events() && pool.unsent_events() > 0) {
            // This fails after a shutdown, which releases no events.
            node.wait_for_remote_states().await?;
            sleep(JOIN_CHECK_INTERVAL).await;
        }
        while !self.has_peers() && shared.with(|pool| pool.unsent_events()) > 0 {
            if let Ok(results) = timeout(JOIN_CHECK_INTERVAL, node.seed_results()).await {
                return Ok(!results?.iter().all(SeedResult::is_own));
            }
        }
        Ok(false)
    }

    /// Starts push/pulls while one of our events exceeds a packet, since gossip can't carry it.
    async fn hand_over_large_events(&self, limit: Duration) {
        let Inner { node, shared, config, .. } = &*self.inner;
        // A join would undo an earlier leave.
        let is_needed =
            |pool: &Pool| !pool.is_leaving() && pool.has_own_event_above(shared.packet_bytes());
        // Gossip reaches everyone and a push/pull only one member, so first see if the event fits
        // the next packets after all.
        let protocol = &config.memberlist.protocol;
        let may_fit =
            |pool: &Pool| is_needed(pool) && !pool.has_own_event_above(protocol.max_packet_bytes);
        let gossip_time = protocol.gossip_interval.saturating_mul(2);
        self.wait_while(may_fit, gossip_time.min(limit / 4)).await;

        let mut peers = node.members();
        peers.retain(|it| it.name() != node.name());
        peers.sort_by_key(|it| it.state != NodeState::Alive);
        let mut peers = peers.into_iter();
        let mut joins = JoinSet::new();
        while shared.with(|pool| is_needed(pool)) {
            if let Some(peer) = peers.next() {
                let node = node.clone();
                joins.spawn(async move {
                    if let Err(error) = node.join(peer.addr()).await {
                        debug!(%error, "could not hand over the large events");
                    }
                    node.wait_for_remote_states().await
                });
            }
            // A silent peer must not use up the time, but more uploads would choke a slow link.
            if matches!(timeout(limit / 2, joins.join_next()).await, Ok(None)) {
                return;
            }
        }
    }

    async fn wait_while(&self, is_sending: impl Fn(&Pool) -> bool, time: Duration) {
        let shared = &self.inner.shared;
        let sending = async {
            loop {
                let sent = shared.sent.notified();
                if !self.has_peers() || !shared.with(|pool| is_sending(pool)) {
                    return;
                }
                sent.await;
            }
        };
        if timeout(time, sending).await.is_err() {
            debug!("the last messages were not sent as often as planned");
        }
    }
}
