//! The steps of the demo. Each one waits for its result.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use memberlist::NodeState;

use crate::cluster::{Cluster, HELLO};
use crate::display::Display;
use crate::rotate::rotate;
use crate::{Flags, Preset, Summary};

pub(crate) async fn run(
    flags: &Flags,
    display: &Display,
    summary: &mut Summary,
) -> Result<(), Box<dyn Error>> {
    let mut cluster = Cluster::start(flags).await?;
    let encrypted = if flags.encrypt { ", encrypted with a shared key" } else { "" };
    let about = cluster.network.about();
    display.begin(format!("{} nodes started on loopback{about}{encrypted}", flags.nodes));
    let outcome = live(flags, &mut cluster, display, summary).await;
    let false_deaths = cluster.watch.seen().false_deaths.clone();
    summary.false_deaths = false_deaths.len();
    for (dead, by) in false_deaths {
        display.failed(&format!("{by} declared {dead} dead, although it was healthy"));
    }
    let began = Instant::now();
    // A transport waits for its last packets, so the waits of the nodes must overlap.
    join_all(cluster.running().map(|node| node.shutdown())).await;
    if outcome.is_ok() {
        summary.shutdown_s = Some(began.elapsed().as_secs_f64());
        display.done("shut down", began.elapsed());
    }
    outcome
}

async fn live(
    flags: &Flags,
    cluster: &mut Cluster,
    display: &Display,
    summary: &mut Summary,
) -> Result<(), Box<dyn Error>> {
    let timeouts = Timeouts::new(flags);
    summary.converge_s = Some(converge(cluster, display, &timeouts).await?);
    summary.broadcast_s = Some(broadcast(cluster, display, &timeouts).await?);
    summary.meta_s = Some(meta(cluster, display, &timeouts).await?);
    if flags.encrypt {
        summary.rotation = Some(rotate(cluster, display, timeouts.update).await?);
    }
    fail(cluster, display, &timeouts, summary).await?;
    summary.rejoin_s = Some(rejoin(cluster, display, &timeouts).await?);
    summary.leave_s = Some(leave(cluster, display, &timeouts).await?);
    Ok(())
}

/// The longest times of the steps. They are long, so that the demo also succeeds on a busy machine.
struct Timeouts {
    update: Duration,
    detection: Duration,
}

impl Timeouts {
    fn new(flags: &Flags) -> Self {
        let protocol = match flags.preset {
            Preset::Local => memberlist::protocol::Config::local(),
            Preset::Lan => memberlist::protocol::Config::lan(),
            Preset::Wan => memberlist::protocol::Config::wan(),
        };
        // A push/pull brings updates that gossip has missed. Large clusters do it less often.
        let update = protocol.push_pull_interval * 6 + Duration::from_secs(30);
        // The time until a member is probed, and then the longest suspicion.
        let n = u32::from(flags.nodes);
        let log10 = f64::from(n).log10().max(1.0);
        let suspicion =
            protocol.probe_interval * protocol.suspicion_mult * protocol.suspicion_max_timeout_mult;
        let detection =
            protocol.probe_interval * (2 * n).min(20) + suspicion.mul_f64(log10) + update;
        Self { update, detection }
    }
}

async fn converge(
    cluster: &Cluster,
    display: &Display,
    timeouts: &Timeouts,
) -> Result<f64, Box<dyn Error>> {
    let began = Instant::now();
    let seed = cluster.seed_addr();
    let joins = cluster.running().skip(1).map(|node| node.join([seed.as_str()]));
    let mut joins: FuturesUnordered<_> = joins.collect();
    while let Some(joined) = joins.next().await {
        joined?;
        display.show(cluster);
    }
    let holds = || {
        display.show(cluster);
        cluster.agrees()
    };
    cluster.watch.until("all nodes list each other", timeouts.update, holds).await?;
    let took = began.elapsed();
    display.done(&format!("{} nodes joined and agree", cluster.slots.len()), took);
    Ok(took.as_secs_f64())
}

async fn broadcast(
    cluster: &Cluster,
    display: &Display,
    timeouts: &Timeouts,
) -> Result<f64, Box<dyn Error>> {
    let began = Instant::now();
    cluster.node(0)?.broadcast(HELLO).await?;
    let others = cluster.slots.len() - 1;
    let holds = || {
        display.show(cluster);
        cluster.watch.seen().messages.len() >= others
    };
    cluster.watch.until("all nodes have the message", timeouts.update, holds).await?;
    let took = began.elapsed();
    display.done(&format!("a broadcast reached {others} nodes"), took);
    Ok(took.as_secs_f64())
}

async fn meta(
    cluster: &Cluster,
    display: &Display,
    timeouts: &Timeouts,
) -> Result<f64, Box<dyn Error>> {
    let began = Instant::now();
    let name = cluster.slots[1].name.clone();
    // The call returns after all retransmissions. The other nodes know the new meta long before
    // that.
    let node = cluster.node(1)?.clone();
    let update = tokio::spawn(async move { node.update_meta("role=leader").await });
    let holds = || {
        display.show(cluster);
        cluster
            .running()
            .all(|node| node.member(&name).is_some_and(|member| member.node.meta == "role=leader"))
    };
    cluster.watch.until("all nodes have the new metadata", timeouts.update, holds).await?;
    let took = began.elapsed();
    update.await??;
    display.done(&format!("all nodes list {name} with role=leader"), took);
    Ok(took.as_secs_f64())
}

async fn fail(
    cluster: &mut Cluster,
    display: &Display,
    timeouts: &Timeouts,
    summary: &mut Summary,
) -> Result<(), Box<dyn Error>> {
    let victim = cluster.slots.len() - 1;
    let name = cluster.slots[victim].name.clone();
    let began = Instant::now();
    cluster.kill(victim).await;
    display.note(&format!("{name} was stopped without a leave message"));

    let watch = Arc::clone(&cluster.watch);
    let since = |at: Option<Instant>| at.map(|at| at.duration_since(began));
    let suspected = || {
        display.show(cluster);
        watch.seen().suspected_at.is_some()
    };
    watch.until("a node suspects it or declares it dead", timeouts.detection, suspected).await?;
    let took = since(watch.seen().suspected_at).unwrap_or_default();
    summary.suspect_s = Some(took.as_secs_f64());
    display.done(&format!("a node has detected the failure of {name}"), took);

    let all = || {
        display.show(cluster);
        cluster.all_see(&name, NodeState::Dead)
    };
    watch.until("all nodes list it as dead", timeouts.detection, all).await?;
    let took = began.elapsed();
    summary.detect_first_s = since(watch.seen().dead_at).map(|first| first.as_secs_f64());
    summary.detect_all_s = Some(took.as_secs_f64());
    display.done(&format!("all nodes list {name} as dead"), took);
    watch
        .until("all nodes have reported its death", timeouts.update, || cluster.all_reported())
        .await?;

    // The member that declared it dead has the most details.
    let reasons = cluster.running().filter_map(|node| node.member(&name)?.death);
    if let Some(death) =
        reasons.max_by_key(|death| death.probe.is_some() || death.evidence.is_some())
    {
        display.note(&format!("{name}: {death}"));
    }
    Ok(())
}

async fn rejoin(
    cluster: &mut Cluster,
    display: &Display,
    timeouts: &Timeouts,
) -> Result<f64, Box<dyn Error>> {
    let victim = cluster.slots.len() - 1;
    let name = cluster.slots[victim].name.clone();
    let began = Instant::now();
    cluster.restart(victim).await?;
    let holds = || {
        display.show(cluster);
        cluster.agrees()
    };
    cluster.watch.until("all nodes list it as alive", timeouts.update, holds).await?;
    let took = began.elapsed();
    display.done(&format!("{name} was restarted, and all nodes list it as alive"), took);
    Ok(took.as_secs_f64())
}

async fn leave(
    cluster: &mut Cluster,
    display: &Display,
    timeouts: &Timeouts,
) -> Result<f64, Box<dyn Error>> {
    let leaver = cluster.slots.len() - 2;
    let name = cluster.slots[leaver].name.clone();
    let began = Instant::now();
    cluster.node(leaver)?.leave(timeouts.update).await?;
    let holds = || {
        display.show(cluster);
        cluster.all_see(&name, NodeState::Left)
    };
    cluster.watch.until("all nodes list it as left", timeouts.update, holds).await?;
    let took = began.elapsed();
    display.done(&format!("{name} left, and all nodes list it as left"), took);
    Ok(took.as_secs_f64())
}
