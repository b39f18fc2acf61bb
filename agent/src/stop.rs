//! Stops the agent: leaves the cluster, shuts the node down, and prints the last lines.
//!
//! The whole stop, including up to a second for the log, fits the 15 s that the Kubernetes manifest
//! allows. Whatever cuts it short, the lines that weren't printed are counted.

use std::process::ExitCode;
use std::time::Duration;

use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use crate::control::Stop;
use crate::http::Server;
use crate::node::Agent;
use crate::node::log::print_error;
use crate::node::signals::Signals;
use crate::output::report::Report;
use crate::output::{Output, Writer};
use crate::{FAILED, fail};

/// Bounds the waits for the cluster, the node's queue and the event handlers together.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(12);
/// Leaves another second to close the transport and write a Serf member's snapshot.
const MAX_STOP_TIME: Duration = Duration::from_secs(13);
/// Bounds the wait for the event handlers that still have to run.
const MAX_HANDLER_TIME: Duration = Duration::from_secs(10);
/// A reader of the output that takes no line for this long has probably stopped reading.
const MAX_READ_PAUSE: Duration = Duration::from_secs(3);
/// After the stop was cut short, bounds the node's shutdown, and then the writing of queued lines.
const MAX_STEP_TIME: Duration = Duration::from_millis(100);
/// After the stop was cut short, how long the reporters get to count their backlog.
const MAX_COUNT_TIME: Duration = Duration::from_millis(500);

/// Everything that ends with the node.
pub(crate) struct Running<'a> {
    pub(crate) agent: &'a Agent,
    pub(crate) output: Output,
    pub(crate) writer: Writer,
    /// These end after the node's last event or message.
    pub(crate) reporters: JoinSet<()>,
    pub(crate) handlers: Option<JoinHandle<()>>,
    pub(crate) page: Option<Server>,
}

impl Running<'_> {
    /// Returns the exit status.
    pub(crate) async fn stop(mut self, reason: Stop, signals: &mut Signals) -> ExitCode {
        let dropped = self.agent.node.drops().messages;
        let finished = tokio::select! {
            biased;
            () = signals.again() => None,
            finished = self.finish(reason) => finished,
            () = sleep(MAX_STOP_TIME) => {
                warn!("the stop has not finished within {MAX_STOP_TIME:?}; the agent exits anyway");
                None
            }
        };
        let (status, unwritten) = match finished {
            Some(status) => (status, 0),
            None => (self.abandon().await, self.output.unwritten()),
        };

        // The node itself skips broadcasts that would delay its shutdown.
        let lost = unwritten + (self.agent.node.drops().messages - dropped);
        if lost == 0 {
            return status;
        }
        let bound = if self.reporters.is_empty() { "" } else { "at least " };
        fail(&format!(
            "the agent has stopped before its output was read; lost lines: {bound}{lost}"
        ))
    }

    /// Returns `None` if the reader of the output has stalled.
    async fn finish(&mut self, reason: Stop) -> Option<ExitCode> {
        let failure = reason.error().map(fail);
        if failure.is_none() {
            self.announce(&reason);
            self.stop_node().await;
        }

        let Self { agent, output, writer, reporters, .. } = self;
        let last_lines = async {
            if failure.is_none() {
                join_all(reporters).await;
                output.send(Report::Stopped { name: agent.name().to_owned() }).await;
            }
            output.finish(writer).await
        };
        tokio::select! {
            biased;
            written = last_lines => Some(match written {
                Ok(()) => failure.unwrap_or(ExitCode::SUCCESS),
                Err(error) => fail(&format!("could not write the output: {error}")),
            }),
            () = output.stalled(MAX_READ_PAUSE) => None,
        }
    }

    fn announce(&self, reason: &Stop) {
        match *reason {
            Stop::Quit | Stop::NameLost | Stop::NodeFailed => {}
            Stop::Signal(signal) => {
                let name = self.agent.name().to_owned();
                self.output.send_in_background(Report::Leaving { name, signal });
            }
            Stop::OutputClosed => print_error(
                "standard output is closed (broken pipe); the agent leaves the cluster and stops",
            ),
        }
    }

    async fn stop_node(&mut self) {
        let deadline = Instant::now() + MAX_DRAIN_TIME;
        if let Err(error) = self.agent.leave().await {
            self.output.send_in_background(Report::error(None, error));
        }
        // Cancelling the node's shutdown ends its wait for the reader, but leaves its port open.
        let _ = timeout_at(deadline, self.agent.node.shutdown()).await;
        self.agent.shutdown().await;

        if let Some(page) = self.page.take() {
            page.end().await;
        }
        if let Some(handlers) = self.handlers.take() {
            let deadline = deadline.min(Instant::now() + MAX_HANDLER_TIME);
            if timeout_at(deadline, handlers).await.is_err() {
                warn!("the handlers have not finished in time; their remaining calls are dropped");
            }
        }
    }

    /// Stops waiting for the reader, and lets the reporters count their backlog.
    async fn abandon(&mut self) -> ExitCode {
        self.output.abandon();
        // The reporters only end once the node has stopped, which cancelling this call also does.
        let _ = timeout(MAX_STEP_TIME, self.agent.shutdown()).await;
        // The caller sees whether reporters remain.
        let _ = timeout(MAX_COUNT_TIME, join_all(&mut self.reporters)).await;
        match timeout(MAX_STEP_TIME, self.output.finish(&mut self.writer)).await {
            Ok(Err(error)) => fail(&format!("could not write the output: {error}")),
            _ => ExitCode::from(FAILED),
        }
    }
}

async fn join_all(tasks: &mut JoinSet<()>) {
    // A panic is already in the log.
    while tasks.join_next().await.is_some() {}
}
