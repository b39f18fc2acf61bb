//! Spreads the [history](super::history) of the keys. Two members exchange their summaries over a stream.
//!
//! A node starts an exchange after each of its push/pulls, which it makes when it joins or returns. Otherwise it asks a random
//! member, with a backoff, but only for one of these reasons:
//!
//! - It has several keys, so one of them may have been removed.
//! - It has just received such an update, which other members may lack too.
//! - It has had no exchange yet, or expects members that only its last run has listed.
//!
//! So a cluster with one key sends nothing.

use std::sync::Mutex;
use std::time::Duration;

use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::topics::KEY_HISTORY;
use memberlist_protocol::{NodeId, Peer, Shown};
use memberlist_security::{Fingerprint, MAX_KEYS};
use memberlist_transport::{ReadWrite, Transport, lock};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::expected::absent_members;
use super::local::LocalKeys;
use super::serve::{exchange, is_unknown_topic};
use super::summary::Summary;
use super::{KeyFailure, change};
use crate::log::macros::debug;
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::DONE;

const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(600);
/// The delay after a sign that this node or a member was absent.
const DELAY_AFTER_RETURN: Duration = Duration::from_secs(10);
/// The number of members to which a node forwards an update about its own keys.
const FANOUT: u8 = 3;
/// A member that is due within this time counts as due, since the members' times differ a little.
const DUE_MARGIN: Duration = Duration::from_secs(60);

/// When the next exchange starts, and with which peer.
pub(crate) struct Plan {
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    at: Instant,
    delay: Duration,
    peer: Option<Peer>,
    forwards: u8,
    has_exchanged: bool,
    rng: StdRng,
}

impl Plan {
    pub(super) fn new(rng: StdRng) -> Self {
        let (at, delay) = (Instant::now() + MAX_DELAY, MAX_DELAY);
        let state = State { at, delay, peer: None, forwards: 0, has_exchanged: false, rng };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }

    pub(crate) fn note_push_pull(&self, peer: &Peer) {
        lock(&self.state).peer = Some(peer.clone());
        self.hasten(Duration::ZERO);
    }

    /// Call this when a member joins, or this node refutes its own failure.
    pub(crate) fn note_return(&self) {
        self.hasten(DELAY_AFTER_RETURN);
    }

    /// Returns a random one of these peers.
    pub(super) fn choose<'a, P>(&self, peers: &'a [P]) -> Option<&'a P> {
        peers.choose(&mut lock(&self.state).rng)
    }

    fn hasten(&self, delay: Duration) {
        let mut state = lock(&self.state);
        state.delay = state.delay.min(delay);
        let at = Instant::now() + delay;
        if at < state.at {
            state.at = at;
            self.changed.notify_one();
        }
    }

    /// Waits for the time of the next exchange, and returns the peer of the last push/pull, if there was one.
    async fn next(&self) -> Option<Peer> {
        loop {
            let at = lock(&self.state).at;
            if timeout_at(at, self.changed.notified()).await.is_err() {
                break;
            }
        }
        let mut state = lock(&self.state);
        state.delay = (state.delay * 2).clamp(MIN_DELAY, MAX_DELAY);
        state.at = Instant::now() + state.delay;
        state.peer.take()
    }
}

/// Starts exchanges until the future is dropped.
pub(super) async fn run(transport: &impl Transport, context: &StreamContext, keys: &LocalKeys) {
    let mut has_unknown = false;
    loop {
        let Some(peer) = keys.plan.next().await.or_else(|| choose_peer(keys, has_unknown)) else {
            continue;
        };
        let exchange = async {
            if !keys.roster.may_be_native(&peer).await {
                return Ok(None);
            }
            let unknown = absent_members(keys, &[]).await.unknown;
            has_unknown = !unknown.is_empty();
            ask(transport, context, keys, &peer, None, Summary { unknown, ..summary(keys) }).await
        };
        if let Err(failure) = Box::pin(exchange).await {
            debug!(peer = %Shown(&peer), failure = %Shown(failure), "could not exchange the history of the keys");
        }
    }
}

/// Returns a random member, if this node has a reason for an exchange.
fn choose_peer(keys: &LocalKeys, has_unknown: bool) -> Option<Peer> {
    let mut state = lock(&keys.plan.state);
    let may_lack_updates = keys.keyring.list().len() > 1 || !state.has_exchanged || has_unknown;
    if !may_lack_updates && state.forwards == 0 {
        return None;
    }
    state.forwards = state.forwards.saturating_sub(1);
    let mut others = keys.roster.hub.live_members();
    others.retain(|member| *member.id() != keys.roster.own);
    others.choose(&mut state.rng).map(|member| Peer::of(&member.node))
}

/// Returns this node's summary for a peer. A peer with a common key has missed fewer removals than a keyring has keys.
pub(crate) fn summary(keys: &LocalKeys) -> Summary {
    let (usage, is_due) = (keys.usage(), keys.due_in() <= DUE_MARGIN);
    let changes = lock(&keys.changes);
    Summary {
        records: changes.history.newest(MAX_KEYS),
        usage: Some(usage),
        given_up: changes.given_up.clone(),
        is_due,
        is_stale: changes.is_stale,
        overdue: changes.overdue.clone(),
        ..Summary::default()
    }
}

/// Sends a summary, and merges the peer's. Returns `None` if the peer is of an earlier release.
///
/// `under` replaces the primary key, as for [`serve::ask`](super::serve::ask).
pub(crate) async fn ask<T: Transport>(
    transport: &T,
    context: &StreamContext,
    keys: &LocalKeys,
    peer: &Peer,
    under: Option<Fingerprint>,
    own: Summary,
) -> Result<Option<Summary>, KeyFailure> {
    let key = under.unwrap_or_else(|| keys.keyring.primary());
    let mut channel =
        context.open_with(transport, peer, Dialect::Native, context.timeout, Some(key)).await?;
    let theirs = match exchange(&mut channel, peer, KEY_HISTORY, own.to_string().into()).await {
        Ok((DONE, body)) => Summary::parse(&String::from_utf8_lossy(&body)),
        Ok(_) => return Err(KeyFailure::BadAnswer),
        Err(failure) if is_unknown_topic(&failure, KEY_HISTORY) => return Ok(None),
        Err(failure) => return Err(failure),
    };
    drop(channel);
    merge(keys, &theirs, key).await;
    Ok(Some(theirs))
}

/// Merges a peer's summary, and answers with this node's.
pub(crate) async fn serve(
    channel: &mut Channel<impl ReadWrite>,
    keys: Option<&LocalKeys>,
    body: &[u8],
) -> Result<(), ChannelError> {
    let Some((keys, key)) = keys.zip(channel.opened_with()) else {
        return channel.send_error("key requests are accepted over encrypted streams only").await;
    };
    let theirs = Summary::parse(&String::from_utf8_lossy(body));
    merge(keys, &theirs, key).await;
    // In a request, these members come from the operator's command. In an answer, they may also have left.
    if !theirs.gone.is_empty() {
        change::note_given_up(keys, &theirs.gone).await;
    }

    let mut gone: Vec<NodeId> = theirs.unknown;
    if !gone.is_empty() {
        let absent = absent_members(keys, &[]).await;
        gone.retain(|name| absent.gone.contains(name));
    }
    channel.respond(DONE, Summary { gone, ..summary(keys) }.to_string()).await
}

/// Merges a summary that has arrived under this key. An answer may arrive after the key's removal, but then changes
/// nothing.
async fn merge(keys: &LocalKeys, theirs: &Summary, key: Fingerprint) {
    if !keys.keyring.contains(&key) {
        return;
    }
    lock(&keys.plan.state).has_exchanged = true;
    if change::merge_history(keys, theirs, key) {
        lock(&keys.plan.state).forwards = FANOUT;
        keys.plan.hasten(MIN_DELAY);
    }
    // `save` logs its error, and the status reports it.
    let _ = change::save(keys).await;
    if !theirs.gone.is_empty() {
        absent_members(keys, &theirs.gone).await;
    }
}
