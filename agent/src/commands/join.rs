//! The `join` command, and the report about the seeds of `--join`.

use memberlist::{AnyTransport, JoinError, Memberlist, SeedResult};

use crate::node::Agent;
use crate::output::Output;
use crate::output::report::Report;

impl Agent {
    pub(super) async fn join(&self, seeds: &[String], output: &Output) {
        const COMMAND: &str = "join";
        let joined = match &self.pool {
            Some(pool) => pool.join(seeds).await,
            None => self.node.join(seeds).await,
        };
        match joined {
            Ok(results) | Err(JoinError::NoneReached(results)) => {
                report_joined(&self.node, output, COMMAND, results).await;
            }
            Err(error) => output.send(Report::error(Some(COMMAND), error)).await,
        }
    }
}

/// Error reports about the configured seeds have this as their command, also if the seeds come from
/// the settings file.
const JOIN_FLAG: &str = "--join";

/// Reports the first attempt of the node to join its seeds, if it has any.
pub(crate) async fn report_seeds(node: Memberlist<AnyTransport>, output: Output) {
    match node.seed_results().await {
        Ok(results) if results.is_empty() => {}
        Ok(results) => report_joined(&node, &output, JOIN_FLAG, results).await,
        Err(error) => output.send(Report::error(Some(JOIN_FLAG), error)).await,
    }
}

/// Reports each failed seed on a line of its own, and then the result of the whole attempt.
async fn report_joined(
    node: &Memberlist<AnyTransport>,
    output: &Output,
    command: &'static str,
    results: Vec<SeedResult>,
) {
    let (joined, failed): (Vec<_>, Vec<_>) = results.into_iter().partition(SeedResult::is_joined);
    for seed in &failed {
        let text = format!("could not join {}: {seed}", seed.seed);
        output.send(Report::error(Some(command), text)).await;
    }
    let answer = if joined.is_empty() {
        let text = match command {
            JOIN_FLAG => {
                "no seed could be joined; the agent keeps running, and retries while it is alone"
            }
            _ => "no seed could be joined; the agent keeps running and does not retry",
        };
        Report::error(Some(command), text)
    } else {
        Report::Joined {
            seeds: joined.into_iter().map(|seed| seed.seed).collect(),
            members: node.member_count(),
        }
    };
    output.send(answer).await;
}
