//! One job in a cluster, which never runs on two members at once.
//!
//! The placement chooses a candidate, but each side of a partition has its own, so the candidate
//! also needs a lease from a majority of fixed voters. Any two majorities share a voter, and a
//! voter grants the lease to one process at a time.
//!
//! The lease assumes that all clocks run at about the same rate, also while a machine is suspended.
//! A process can still pause between its check of the lease and its next write. If that write would
//! do harm, the storage must reject it.
//!
//! The program splits a cluster on the network in memory, with a paused clock.
//!
//! ```text
//! cargo run --release --example singleton
//! ```

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::{LinkConfig, MemoryNetwork, MemoryTransport};
use memberlist::typed::msgpack;
use memberlist::{Builder, Config, IncomingRequests, Memberlist, NodeId, RunId, Transport};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The time for which a voter rejects other candidates after a grant.
const GRANT: Duration = Duration::from_secs(3);
/// The time for which the candidate uses its grants. The difference covers clock drift and one step
/// of the job.
const LEASE: Duration = Duration::from_secs(2);
/// The timeout of a vote, and the pause between two renewals.
const RENEWAL: Duration = Duration::from_millis(400);

/// The right to run the job.
struct Lease(watch::Receiver<Instant>);

impl Lease {
    /// Starts to vote and to compete. All members need the same `voters`: a list from `members()`
    /// shrinks in a partition.
    fn start<T: Transport>(
        node: Memberlist<T>,
        requests: IncomingRequests,
        voters: Arc<[String]>,
    ) -> Self {
        let (expiry, lease) = watch::channel(Instant::now());
        tokio::spawn(vote(requests));
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = node.wait_for_shutdown() => Ok(()),
                result = compete(&node, &voters, expiry) => result,
            }
        });
        Self(lease)
    }

    /// Returns whether this process may run the job now. Call it before each step, and keep a step
    /// well below 1 s.
    fn is_held(&self) -> bool {
        Instant::now() < *self.0.borrow()
    }
}

/// Grants the lease to one process at a time. A dropped request is a rejection.
async fn vote(mut requests: IncomingRequests) {
    // Two processes can have one name, so the run id is a part of the holder.
    let mut holder: Option<(NodeId, RunId)> = None;
    // A grant from before a restart of this voter may still be in use.
    let mut granted_until = Instant::now() + GRANT;
    while let Some(request) = requests.next().await {
        let Ok(run_id) = msgpack::decode(&request.payload) else { continue };
        let candidate = Some((request.origin.clone(), run_id));
        if candidate == holder || granted_until <= Instant::now() {
            holder = candidate;
            granted_until = Instant::now() + GRANT;
            request.respond("granted");
        }
    }
}

/// Renews the lease while this node is the first owner of the job.
async fn compete<T: Transport>(
    node: &Memberlist<T>,
    voters: &[String],
    expiry: watch::Sender<Instant>,
) -> Result<()> {
    node.set_state("candidate", "").await?;
    loop {
        let first = node.placement("candidate").owners("job", 1).pop();
        if let Some(own) = first.filter(|owner| owner.name() == node.name()) {
            let run_id = msgpack::encode(&own.run_id())?;
            // The lease counts from before the requests, so it ends before each of its grants.
            let asked = Instant::now();
            let votes = voters.iter().map(|voter| node.request(voter, run_id.clone(), RENEWAL));
            if join_all(votes).await.iter().flatten().count() > voters.len() / 2 {
                expiry.send(asked + LEASE)?;
            }
        }
        sleep(RENEWAL).await;
    }
}

/// Returns the member that holds the lease after this time. Fails if two members hold it at once,
/// or none at the end.
async fn runner_after(leases: &[Lease], time: Duration) -> Result<usize> {
    let runners = || (0..leases.len()).filter(|index| leases[*index].is_held());
    let end = Instant::now() + time;
    while Instant::now() < end {
        sleep(Duration::from_millis(10)).await;
        if runners().count() > 1 {
            return Err("two members run the job".into());
        }
    }
    Ok(runners().next().ok_or("no member runs the job")?)
}

/// Cuts off the runner with a minority, heals the network, and restarts the runner. Returns the
/// runner after each step.
pub(crate) async fn trial(size: usize, minority: usize, seed: u64) -> Result<[usize; 4]> {
    let network = MemoryNetwork::new(seed);
    network.set_default_link(LinkConfig { delay: Duration::from_millis(1), ..Default::default() });
    let addr = |index: usize| SocketAddr::from(([10, 0, 0, (index % size) as u8 + 1], 7946));
    let voters: Arc<[String]> = (0..size).map(|index| format!("n{index}")).collect();
    let start = async |index: usize| -> Result<(Memberlist<MemoryTransport>, Lease)> {
        let mut config = Config::lan(voters[index].as_str());
        config.seeds = (0..3).map(|seed| addr(seed).to_string()).collect();
        let (builder, requests) = Builder::new(config).requests();
        let node = builder.start(network.bind(addr(index))?).await?;
        Ok((node.clone(), Lease::start(node, requests, voters.clone())))
    };
    let started = join_all((0..size).map(&start)).await;
    let (mut nodes, mut leases): (Vec<_>, Vec<_>) = started.into_iter().collect::<Result<_>>()?;
    let step = Duration::from_secs(60);
    let first = runner_after(&leases, step).await?;

    let addrs: Vec<_> = (first..first + size).map(addr).collect();
    network.partition(&addrs[..minority], &addrs[minority..]);
    let split = runner_after(&leases, step).await?;
    if addrs[..minority].contains(&addr(split)) {
        return Err("the minority runs the job".into());
    }

    network.heal();
    let healed = runner_after(&leases, step).await?;

    nodes[healed].shutdown().await;
    (nodes[healed], leases[healed]) = start(healed).await?;
    let restarted = runner_after(&leases, step).await?;
    join_all(nodes.iter().map(Memberlist::shutdown)).await;
    Ok([first, split, healed, restarted])
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<()> {
    let steps = ["after the start", "during a partition", "after its end", "after a restart"];
    for (step, runner) in steps.into_iter().zip(trial(5, 2, 1).await?) {
        println!("{step}, only n{runner} runs the job");
    }
    Ok(())
}
