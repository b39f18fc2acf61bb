//! Replaces the key on every node while the nodes exchange messages.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use memberlist::security::{KeySize, SecretKey};
use memberlist::{Memberlist, SendError, Transport};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::Wire;
use crate::cluster::{Cluster, Node};
use crate::display::Display;

/// The reliable messages of each node before the rotation, and again after it.
const MESSAGES_AROUND: usize = 10;
/// The interval between two messages of a node.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(10);
/// Every fifth message is a broadcast.
const BROADCAST_EVERY: usize = 5;
/// The longest time to wait for the last broadcasts.
const FOR_BROADCASTS: Duration = Duration::from_secs(3);

/// The results of the rotation.
#[derive(Debug, Serialize)]
pub(crate) struct Rotation {
    /// The time from the first request until every node has only the new key, in seconds.
    took_s: f64,
    /// The reliable messages during this step. Each of them arrived exactly once.
    reliable: usize,
    /// The broadcasts, multiplied by the number of other nodes.
    broadcast_copies: usize,
    /// The copies that arrived. Broadcasts are best effort.
    broadcast_copies_received: usize,
}

pub(crate) async fn rotate(
    cluster: &mut Cluster,
    display: &Display,
    step_timeout: Duration,
) -> Result<Rotation, Box<dyn Error>> {
    // Earlier suspicions must not count for the rotation.
    let watch = Arc::clone(&cluster.watch);
    watch
        .until("no node is suspected before the rotation", step_timeout, || cluster.agrees())
        .await?;
    let suspected_before = suspicions(cluster).await?;
    let deaths_before = watch.seen().false_deaths.len();

    let stop = Arc::new(AtomicBool::new(false));
    let nodes: Vec<Node> = cluster.running().cloned().collect();
    let mut senders = start_senders(&nodes, &stop);
    let received = || watch.seen().traffic.reliable.len();
    let around = nodes.len() * MESSAGES_AROUND;
    let flow = || {
        display.show(cluster);
        received() >= around
    };
    unless_one_fails(&mut senders, watch.until("messages flow", step_timeout, flow)).await?;

    let new = SecretKey::generate(KeySize::Bits256)?;
    let began = Instant::now();
    unless_one_fails(&mut senders, replace_key(&nodes, cluster.wire, &new)).await?;
    let took = began.elapsed();

    let so_far = received();
    let flow_on = || {
        display.show(cluster);
        received() >= so_far + around
    };
    let flowing = watch.until("messages flow under the new key", step_timeout, flow_on);
    unless_one_fails(&mut senders, flowing).await?;
    stop.store(true, Ordering::Relaxed);
    let Sent { reliable, broadcasts } = sum(senders).await?;

    let all_came = || {
        display.show(cluster);
        received() >= reliable
    };
    watch.until("every reliable message arrives", step_timeout, all_came).await?;
    let copies = broadcasts * (nodes.len() - 1);
    // Broadcasts may be lost, so this may fail.
    let all_copies = || watch.seen().traffic.broadcasts >= copies;
    let _ = watch.until("every broadcast arrives", FOR_BROADCASTS, all_copies).await;

    check_keys(&nodes, &new)?;
    let (duplicates, broadcast_copies_received) = {
        let seen = watch.seen();
        (seen.traffic.duplicates, seen.traffic.broadcasts)
    };
    if duplicates > 0 {
        return Err(format!("{duplicates} reliable messages arrived twice").into());
    }
    let suspected = suspicions(cluster).await? - suspected_before;
    if suspected > 0 || watch.seen().false_deaths.len() > deaths_before {
        return Err("a node was suspected or declared dead during the rotation".into());
    }

    display.done(&format!("rotated the key on all {} nodes", nodes.len()), took);
    display.note(&format!(
        "meanwhile {reliable} reliable messages arrived, each once, and \
         {broadcast_copies_received} of {copies} copies of broadcasts; no node was suspected"
    ));
    cluster.key = Some(new);
    Ok(Rotation {
        took_s: took.as_secs_f64(),
        reliable,
        broadcast_copies: copies,
        broadcast_copies_received,
    })
}

/// The tasks that send messages. Each one runs until it is stopped, or until its first error.
type Senders = JoinSet<Result<Sent, String>>;

/// Waits for a step. Fails at once if a sender fails, since the step would wait for its messages in
/// vain.
async fn unless_one_fails(
    senders: &mut Senders,
    step: impl Future<Output = Result<(), Box<dyn Error>>>,
) -> Result<(), Box<dyn Error>> {
    tokio::select! {
        biased;
        Some(ended) = senders.join_next() => Err(ended?.err().unwrap_or_default().into()),
        done = step => done,
    }
}

/// Starts a task for each node that sends to all others.
fn start_senders<T: Transport>(nodes: &[Memberlist<T>], stop: &Arc<AtomicBool>) -> Senders {
    let mut senders = JoinSet::new();
    for (i, node) in nodes.iter().enumerate() {
        let others = (1..nodes.len()).map(|k| nodes[(i + k) % nodes.len()].name().to_owned());
        senders.spawn(send_messages(node.clone(), others.collect(), Arc::clone(stop)));
    }
    senders
}

/// Waits for all senders, and adds up what they sent.
async fn sum(mut senders: Senders) -> Result<Sent, Box<dyn Error>> {
    let mut all = Sent { reliable: 0, broadcasts: 0 };
    while let Some(sent) = senders.join_next().await {
        let sent = sent??;
        all.reliable += sent.reliable;
        all.broadcasts += sent.broadcasts;
    }
    Ok(all)
}

/// Fails if a node holds a key other than the new one.
fn check_keys<T: Transport>(
    nodes: &[Memberlist<T>],
    new: &SecretKey,
) -> Result<(), Box<dyn Error>> {
    for node in nodes {
        let held: Vec<_> = node.keys().iter().flat_map(|keys| keys.local()).collect();
        if held.len() != 1 || held[0].fingerprint != new.fingerprint() {
            return Err(format!("{} holds a key other than the new one", node.name()).into());
        }
    }
    Ok(())
}

/// The messages that one node sent.
struct Sent {
    reliable: usize,
    broadcasts: usize,
}

/// Replaces the key with one call, or step by step on each node, since Go's format has no messages
/// to change keys.
async fn replace_key<T: Transport>(
    nodes: &[Memberlist<T>],
    wire: Wire,
    new: &SecretKey,
) -> Result<(), Box<dyn Error>> {
    let keys: Option<Vec<_>> = nodes.iter().map(Memberlist::keys).collect();
    let keys = keys.ok_or("the nodes have no keys")?;
    if wire == Wire::Native {
        keys[0].rotate_to(new.clone()).await?;
        return Ok(());
    }
    for keys in &keys {
        keys.install_here(new.clone()).await?;
    }
    for keys in &keys {
        keys.activate_here(new.fingerprint()).await?;
    }
    // Wait for messages that were encrypted with the old key.
    sleep(FOR_BROADCASTS).await;
    for keys in &keys {
        for old in keys.local().into_iter().filter(|old| old.fingerprint != new.fingerprint()) {
            keys.remove_here(old.fingerprint).await?;
        }
    }
    Ok(())
}

/// Sends messages to the other nodes in turn, and some broadcasts, until `stop` is set.
async fn send_messages<T: Transport>(
    node: Memberlist<T>,
    others: Vec<String>,
    stop: Arc<AtomicBool>,
) -> Result<Sent, String> {
    let failed = |error: SendError| format!("{} could not send a message: {error}", node.name());
    let mut sent = Sent { reliable: 0, broadcasts: 0 };
    for (number, to) in others.iter().cycle().enumerate() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let payload = format!("traffic {} {number}", node.name());
        if number % BROADCAST_EVERY == 0 {
            node.broadcast(payload).await.map_err(failed)?;
            sent.broadcasts += 1;
        } else {
            node.send_reliable(to, payload).await.map_err(failed)?;
            sent.reliable += 1;
        }
        sleep(MESSAGE_INTERVAL).await;
    }
    Ok(sent)
}

/// Returns the number of suspicions of all nodes so far.
async fn suspicions(cluster: &Cluster) -> Result<u64, Box<dyn Error>> {
    let mut sum = 0;
    for node in cluster.running() {
        sum += node.stats().await?.suspicions;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_of_a_sender_ends_the_step() {
        let mut senders = Senders::new();
        senders.spawn(async { Err("too many open files".to_owned()) });
        let error = unless_one_fails(&mut senders, std::future::pending()).await.unwrap_err();
        assert_eq!(error.to_string(), "too many open files");
    }
}
