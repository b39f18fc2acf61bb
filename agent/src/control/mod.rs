//! The ways in which commands reach a running agent: [`stdin`] and the control socket.
//!
//! [`server`] is the agent's end of the socket. [`remote`] parses a subcommand such as
//! `memberlist-agent members`, and `client` sends it.

#[cfg(unix)]
mod client;
pub(crate) mod remote;
pub(crate) mod server;
#[cfg(unix)]
mod socket;
pub(crate) mod stdin;

use std::future::Future;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::stdin::Line;
use crate::commands::join::report_seeds;
use crate::commands::state::{StateCommand, report_state_changes};
use crate::commands::{self, Command};
use crate::node::Agent;
use crate::node::signals::Signals;
use crate::output::Output;
use crate::output::report::Report;
use crate::serf;

/// The command that reports all events. Standard input does not have it, since standard output has
/// the events anyway.
const EVENTS: &str = "events";

/// The reason why the agent stops.
pub(crate) enum Stop {
    Quit,
    Signal(&'static str),
    /// The reader of standard output has closed it.
    OutputClosed,
    /// Another member of the Serf pool has the name of this node.
    NameLost,
    /// The node has stopped by itself, because one of its tasks panicked.
    NodeFailed,
}

impl Stop {
    /// Returns the error if the agent must fail, because it no longer has a running node.
    pub(crate) fn error(&self) -> Option<&'static str> {
        match self {
            Self::NameLost => Some("most members of the pool list another node under this name"),
            Self::NodeFailed => Some("the node has stopped because one of its tasks failed"),
            Self::Quit | Self::Signal(_) | Self::OutputClosed => None,
        }
    }
}

/// What follows a command: the next command, or the end of the agent.
enum Flow {
    Continue,
    /// The next command, while a watch of this prefix runs in the background. It replaces the
    /// previous watch.
    Watch(String),
    Quit,
}

impl Agent {
    /// Executes commands until the agent has to stop. Reports the first attempt to join the seeds.
    ///
    /// If the flag `--join` names seeds, the agent executes commands only after this report, so a
    /// script can pipe in commands that need the other members.
    pub(crate) async fn serve(
        &self,
        join: &[String],
        lines: &mut mpsc::Receiver<Line>,
        signals: &mut Signals,
        output: &Output,
    ) -> Stop {
        let mut seed_report = tokio::spawn(report_seeds(self.node.clone(), output.clone()));
        let execute_commands = async {
            if !join.is_empty() {
                // A panic is already in the log.
                let _ = (&mut seed_report).await;
            }
            // Dropping the set ends its task.
            let mut watching = JoinSet::new();
            while let Some(line) = lines.recv().await {
                match self.handle(line, output).await {
                    Flow::Continue => {}
                    Flow::Watch(prefix) => {
                        watching.shutdown().await;
                        if let Some(watch) = self.start_watch(prefix, output).await {
                            watching.spawn(report_state_changes(watch, output.clone()));
                        }
                    }
                    Flow::Quit => return,
                }
            }
            std::future::pending().await
        };
        let stop = tokio::select! {
            biased;
            // A lost name also stops the node.
            () = serf::pool::name_lost(self.pool.as_ref()) => Stop::NameLost,
            () = self.node.wait_for_shutdown() => Stop::NodeFailed,
            stop = until_stopped(execute_commands, signals, output) => stop,
        };
        seed_report.abort();
        stop
    }

    async fn handle(&self, line: Line, output: &Output) -> Flow {
        let parsed = match line {
            Line::Text(line) => commands::parse(&line),
            #[cfg(unix)]
            Line::Unfinished => {
                let text = "a command without a final line break was skipped";
                output.send(Report::error(None, text)).await;
                return Flow::Continue;
            }
            Line::NotUtf8 => {
                let text = "a line that is not UTF-8 was skipped";
                output.send(Report::error(None, text)).await;
                return Flow::Continue;
            }
            Line::TooLong { limit } => {
                let text = format!("a line of more than {limit} bytes was skipped");
                output.send(Report::error(None, text)).await;
                return Flow::Continue;
            }
        };
        match parsed {
            Ok(None) => Flow::Continue,
            Ok(Some(Command::Quit)) => Flow::Quit,
            Ok(Some(Command::State(StateCommand::Watch { prefix }))) => Flow::Watch(prefix),
            Ok(Some(command)) => {
                self.execute(command, output).await;
                Flow::Continue
            }
            Err(bad) => {
                output.send(Report::error(bad.command, bad.text)).await;
                Flow::Continue
            }
        }
    }
}

/// Runs the future `commands`, which ends after the command `quit`. A signal or a closed output
/// stops it earlier.
async fn until_stopped(
    commands: impl Future<Output = ()>,
    signals: &mut Signals,
    output: &Output,
) -> Stop {
    tokio::select! {
        biased;
        signal = signals.next() => Stop::Signal(signal),
        () = output.closed() => Stop::OutputClosed,
        () = commands => Stop::Quit,
    }
}
