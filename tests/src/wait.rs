//! Waits for conditions, with one generous limit for all.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use memberlist::{Memberlist, PingError, Transport};
use tokio::time::{Instant, sleep, timeout};

/// How long a test waits for a condition before it fails. A correct condition takes less than a
/// tenth of this time, even on a busy machine.
pub const MAX_WAIT: Duration = Duration::from_secs(60);

const POLL_EVERY: Duration = Duration::from_millis(10);

/// Waits until the condition holds.
///
/// # Panics
/// If it does not hold within [`MAX_WAIT`].
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + MAX_WAIT;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out after {MAX_WAIT:?}: {what}");
        sleep(POLL_EVERY).await;
    }
}

/// Waits until an asynchronous condition holds.
///
/// # Panics
/// If it does not hold within [`MAX_WAIT`].
pub async fn until_async<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let deadline = Instant::now() + MAX_WAIT;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out after {MAX_WAIT:?}: {what}");
        sleep(POLL_EVERY).await;
    }
}

/// Waits for a future, and returns its output.
///
/// # Panics
/// If it is not ready within [`MAX_WAIT`].
pub async fn within<F: Future>(what: &str, future: F) -> F::Output {
    match timeout(MAX_WAIT, future).await {
        Ok(output) => output,
        Err(_) => panic!("timed out after {MAX_WAIT:?}: {what}"),
    }
}

/// Pings a member until it is live and answers, and returns the round trip. On a busy machine, an
/// answer can be too late.
///
/// # Panics
/// If the node is shut down, or no ping is answered within [`MAX_WAIT`].
pub async fn until_pinged<T: Transport>(node: &Memberlist<T>, member: &str) -> Duration {
    let pinging = async {
        loop {
            match node.ping(member).await {
                Err(PingError::NoAnswer { .. } | PingError::NotAMember(_)) => {
                    sleep(POLL_EVERY).await
                }
                result => return result.unwrap(),
            }
        }
    };
    within(&format!("{member} answers a ping"), pinging).await
}

/// Members by name, address, incarnation and meta.
type View = BTreeSet<(String, SocketAddr, u32, Vec<u8>)>;

/// Waits until the member table of each node has exactly these nodes as live members.
///
/// All must be alive, with their current address, incarnation and meta.
///
/// # Panics
/// If they do not agree within [`MAX_WAIT`]. The text has the member table of each node.
pub async fn agree<T: Transport>(nodes: &[&Memberlist<T>]) {
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        let expected: View =
            nodes.iter().filter_map(|node| node.local_member()).map(entry).collect();
        let agrees = |node: &&Memberlist<T>| {
            let suspected = node.member_count() != node.alive_members().len();
            !suspected && node.alive_members().into_iter().map(entry).collect::<View>() == expected
        };
        if expected.len() == nodes.len() && nodes.iter().all(agrees) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "the nodes do not agree on {expected:?}:{}",
            describe(nodes)
        );
        sleep(POLL_EVERY).await;
    }
}

fn entry(member: memberlist::Member) -> (String, SocketAddr, u32, Vec<u8>) {
    let meta = member.node.meta.to_vec();
    (member.id().to_string(), member.addr(), member.incarnation, meta)
}

/// Returns the member tables of these nodes, with one line for each member.
pub fn describe<T: Transport>(nodes: &[&Memberlist<T>]) -> String {
    let mut text = String::new();
    for node in nodes {
        // Writing into a string cannot fail.
        let _ = write!(text, "\n{} ({}) has these members:", node.name(), node.addr());
        for member in node.known_members().iter() {
            let _ = write!(
                text,
                "\n  {} {} {} {} {}",
                member.id(),
                member.addr(),
                member.state,
                member.incarnation,
                member.death.as_deref().map(ToString::to_string).unwrap_or_default()
            );
        }
    }
    text
}
