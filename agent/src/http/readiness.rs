//! The answers to the liveness and readiness probes of an orchestrator.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use memberlist::protocol::ExchangeError;
use memberlist::{AnyTransport, Closed, Finding, Health, Memberlist, NodeState};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::node::wait_for_first_join;

/// The longest time for the node's task to answer. After that, the client gets status 503.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that the node's task runs. The state of the network does not count, since a restart would
/// not change it.
pub(crate) async fn liveness(node: &Memberlist<AnyTransport>) -> Result<Health, String> {
    match timeout(ANSWER_TIMEOUT, node.health()).await {
        Ok(health) => health.map_err(|error| error.to_string()),
        Err(_) => Err("the node did not respond within 5 s".to_owned()),
    }
}

/// Decides whether the node is a member of its cluster, or the first node of a new one.
pub(crate) struct Readiness {
    /// Whether the node has had more members than rejecting seeds since it was last alone.
    has_joined: AtomicBool,
    first_join: JoinHandle<Result<(), Closed>>,
}

impl Readiness {
    pub(crate) fn new(node: Memberlist<AnyTransport>) -> Self {
        Self {
            has_joined: AtomicBool::new(false),
            first_join: tokio::spawn(wait_for_first_join(node)),
        }
    }

    /// A node whose seeds do not answer is ready, since it may be the first one. A node that its
    /// seeds reject is not, even together with other rejected nodes, unless these outnumber the
    /// rejecting seeds.
    pub(crate) async fn check(&self, node: &Memberlist<AnyTransport>) -> Result<(), String> {
        // The findings come second, so that they include those of the ended attempt.
        let seeds =
            tokio::task::unconstrained(node.seed_results()).now_or_never().and_then(Result::ok);
        let findings = liveness(node).await?.findings;
        if node.local_member().is_none_or(|own| own.state == NodeState::Left) {
            return Err("this node has left the cluster".to_owned());
        }
        let cannot_join =
            |it: &&Finding| matches!(it, Finding::NameLost { .. } | Finding::InvalidSeeds(_));
        if let Some(finding) = findings.iter().find(cannot_join) {
            return Err(finding.to_string());
        }
        // Any peer can cause a finding about keys or certificates, so it counts only if this node
        // has lost its members.
        let is_cut_off =
            |it: &Finding| matches!(it, Finding::Isolated { .. } | Finding::LostAllMembers { .. });
        let is_lockout =
            |it: &&Finding| matches!(it, Finding::WrongKey(_) | Finding::Certificate(_));
        if let Some(finding) =
            findings.iter().find(is_lockout).filter(|_| findings.iter().any(is_cut_off))
        {
            return Err(finding.to_string());
        }

        // The results of the seeds are renewed only while the node is alone.
        let members = node.member_count();
        if members > 1 && self.has_joined.load(Ordering::Relaxed) {
            return Ok(());
        }
        let is_final = seeds.is_some();
        let attempts = match seeds {
            Some(seeds) => seeds.into_iter().flat_map(|seed| seed.attempts).collect(),
            None if members > 1 && self.first_join.is_finished() => node.seed_attempts(),
            None => {
                return Err("the first attempt to join the seeds is still in progress".to_owned());
            }
        };

        // A rejection is over once its seed is a member. A lone node keeps retrying, so its results
        // are current, and a rejection from its own address may come from another process.
        let listed = if members > 1 { node.members() } else { Vec::new() };
        let errors = (attempts.iter())
            .filter(|attempt| listed.iter().all(|member| member.addr() != attempt.addr))
            .filter_map(|attempt| attempt.result.as_ref().err());
        let rejections: Vec<_> = errors.filter(|error| has_answered(error)).collect();
        self.has_joined.store(is_final && members > rejections.len().max(1), Ordering::Relaxed);
        match rejections.first().filter(|_| rejections.len() >= members) {
            Some(error) => {
                Err(format!("a seed is running, but this node could not join it: {error}"))
            }
            None => Ok(()),
        }
    }
}

/// Returns whether a process at the seed's address has caused the error. This node is then not the
/// first one.
fn has_answered(error: &ExchangeError) -> bool {
    // In Go's format, a busy seed answers with `Refused`.
    error.is_rejection()
        || matches!(error, ExchangeError::Busy { .. } | ExchangeError::Refused { .. })
}
