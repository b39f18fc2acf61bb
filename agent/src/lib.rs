//! One long-lived node for a terminal or a script.
//!
//! ```text
//! memberlist-agent --name a --bind 127.0.0.1:7946
//! memberlist-agent --name b --bind 127.0.0.1:7947 --join 127.0.0.1:7946
//! memberlist-agent keygen
//! ```
//!
//! Over QUIC, every node has the cluster's key or a certificate. The agent reloads certificate
//! files when they change. The manual's page `memberlist::guide::certificates` has the commands.
//!
//! | flag | effect |
//! |---|---|
//! | `--key`, `--keyring` | Encrypts packets and streams. `keys ...` shows and changes the keys of the whole cluster. |
//! | `--join-key-file` | Encrypts too, with a key that admits hosts and that no rotation removes. The file may be read-only. |
//! | `--rotate-every` | Replaces the key on a schedule. Needs `--join-key-file`, or a writable `--keyring`. |
//! | `--insecure` | Allows a node without keys or certificates to listen beyond loopback. |
//! | `--label` | Separates clusters that can reach each other. |
//! | `--zone` | Names the zone of the node, so that most traffic stays in it. |
//! | `--wire hashicorp` | Joins a cluster of Go `memberlist` nodes. `memberlist-agent serf` also takes part in a Serf pool, with event handlers. |
//! | `--http` | Serves metrics and probes, and to its own host a live page about the node. `--http-public` opens the page to all. |
//! | `--json` | Prints one JSON object a line instead of aligned text. |
//!
//! The agent reads commands from standard input, one a line, and runs them in order. `help` lists
//! them. A line may also be a JSON list of strings, whose items stay whole. Events and answers go
//! to standard output. Logs go to standard error, and `RUST_LOG` sets their level (default `warn`).
//! The end of the input does not stop the agent.
//!
//! `quit`, SIGINT, SIGTERM and SIGHUP stop the agent. SIGHUP arrives when the terminal closes. The
//! agent first sends a leave message to the cluster, and prints its last lines, all within 15 s. A
//! SIGINT or SIGTERM after the first second of this time stops it at once. If lines remain, their
//! number goes to standard error.
//!
//! The agent also stops if standard output is a pipe and its reader closes it. It prints the reason
//! to standard error. If standard output cannot be written for another reason, such as a full disk,
//! the agent keeps running and drops lines. The log has the number of lost lines as soon as a line
//! can be written again.
//!
//! The log never blocks the agent. If 16,384 lines wait for their reader, the agent drops and
//! counts further lines.
//!
//! | exit status | meaning |
//! |---|---|
//! | 0 | The agent has stopped normally, or its standard output was closed. |
//! | 1 | The agent could not start, could not write its last lines, was stopped at once, or has lost its name in a Serf pool. |
//! | 2 | The flags are invalid. |
//!
//! In the background of a shell (`memberlist-agent ... &`), the agent runs without input until `fg`
//! brings it back. Under `nohup` it continues when its terminal closes.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(not(unix), allow(unused, reason = "only Unix has the control socket"))]

mod cli;
mod commands;
mod control;
mod http;
mod node;
mod output;
mod serf;
mod stop;
mod text_file;
mod version;

use std::process::ExitCode;
use std::sync::Arc;

use memberlist::{AnyTransport, Builder, Config, Memberlist, StartError, WireFormat};
use memberlist_serf::Serf;
use tokio::task::{JoinHandle, JoinSet};

use crate::cli::Task;
use crate::cli::args::Args;
use crate::cli::refusal::Refusal;
use crate::cli::settings::Settings;
use crate::control::server::Socket;
use crate::control::stdin;
use crate::http::Http;
use crate::node::events::{report_events, report_messages, report_startup_key};
use crate::node::log::{LogLevel, print_error, start_logging};
use crate::node::signals::Signals;
use crate::node::tls::Reloader;
use crate::node::{About, Agent};
use crate::output::Output;
use crate::output::report::Report;
use crate::serf::tags::TagsFile;
use crate::stop::Running;

/// The exit status if the start, the node or a write has failed, or if a stop didn't wait for the
/// leave message.
const FAILED: u8 = 1;

/// A node that has started, with its tasks.
struct Started {
    node: Memberlist<AnyTransport>,
    pool: Option<Serf<AnyTransport>>,
    /// Has the task that reports messages, or the events of the pool.
    reporters: JoinSet<()>,
    handlers: Option<JoinHandle<()>>,
}

/// Runs the program: reads the command line, and returns the exit status.
pub fn main() -> ExitCode {
    let args = match Task::read() {
        Ok(Task::Run(args)) => args,
        Ok(Task::Keygen(keygen)) => return keygen.print().unwrap_or_else(|error| fail(&error)),
        Ok(Task::PrintConfig(args)) => return args.print_config().unwrap_or_else(Refusal::print),
        Ok(Task::Certs(certs)) => return certs.make().unwrap_or_else(|error| fail(&error)),
        Ok(Task::Remote(remote)) => return remote.run().unwrap_or_else(|error| fail(&error)),
        Ok(Task::Print(text)) => return text.print().unwrap_or_else(|error| fail(&error)),
        Err(refusal) => return refusal.print(),
    };
    let (log, _flush_at_exit) = start_logging();
    load_and_run(&args, log)
}

fn load_and_run(args: &Args, log: LogLevel) -> ExitCode {
    let settings = match args.settings() {
        Ok(settings) => settings,
        Err(refusal) => return refusal.print(),
    };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error.to_string()),
    };
    let status = match runtime.block_on(run(args, settings, log)) {
        Ok(status) => status,
        Err(error) => fail(&args.with_names_of_file(&error)),
    };
    // Certificates may be read from a file system that hangs, on a thread that cannot be stopped.
    runtime.shutdown_background();
    status
}

/// Runs a node until it is stopped. Returns the exit status.
async fn run(args: &Args, settings: Settings, log: LogLevel) -> Result<ExitCode, String> {
    let Settings { mut config, transport } = settings;
    let mut signals = Signals::listen().map_err(|error| error.to_string())?;
    let (transport, files) = transport.bind()?;
    let http = match args.http {
        Some(at) => Some(Http::bind(at, &config.name, &config.label, args.metric_naming())?),
        None => None,
    };
    if let Some(http) = &http {
        let labels = std::mem::take(&mut config.metrics.labels);
        config.metrics = http.metrics();
        if !labels.is_empty() {
            config.metrics.labels = labels;
        }
    }
    let mut socket = Socket::open(args.socket.as_deref(), &config.name)?;
    let (output, writer) = Output::start(args.json).map_err(|error| error.to_string())?;
    let label = config.label.clone();
    let first_key = config.encryption.as_ref().map(|encryption| encryption.keyring.primary());
    let Started { node, pool, mut reporters, handlers } =
        start(args, config, transport, &output).await?;
    let reloader = node
        .transport()
        .reloader()
        .cloned()
        .zip(files)
        .map(|(transport, files)| Arc::new(Reloader { transport, files }));
    let tags_file = TagsFile::new(args.serf.tags_file.clone());
    let about = About { label, http: http.as_ref().map(Http::addr), tags_file };
    let agent = Arc::new(Agent::new((node.clone(), pool), about, reloader.clone(), log));
    if let Some(socket) = &mut socket {
        socket.serve(Arc::clone(&agent));
    }
    output.send(Report::Ready(agent.describe().await)).await;
    #[cfg(unix)]
    node::systemd::report_ready(node.clone());
    let serve = |http: Http| http.serve(node.clone(), agent.pool.clone(), args.http_public);
    let page = http.map(serve).transpose()?;

    let events = node.subscribe();
    report_startup_key(&node, first_key, &output).await;
    reporters.spawn(report_events(events, node.name().to_owned(), output.clone()));
    if let Some(reloader) = &reloader {
        reloader.watch(output.clone());
    }

    let mut lines = stdin::start();
    let stop = agent.serve(&args.join, &mut lines, &mut signals, &output).await;
    #[cfg(unix)]
    node::systemd::report_stopping();
    drop(socket);
    let running = Running { agent: &agent, output, writer, reporters, handlers, page };
    Ok(running.stop(stop, &mut signals).await)
}

/// Starts the node, and the task that reports messages. With `memberlist-agent serf`, it is a
/// member of a Serf pool.
async fn start(
    args: &Args,
    config: Config,
    transport: AnyTransport,
    output: &Output,
) -> Result<Started, String> {
    let output = output.clone();
    let mut reporters = JoinSet::new();
    if args.is_serf {
        let config = args.serf.config(config, args.wire.tags());
        let started = serf::pool::start(transport, config, args.serf.handlers().to_vec()).await;
        let (pool, events, handlers) = started.map_err(|error| match error {
            memberlist_serf::StartError::Memberlist(error) => {
                describe(&error, WireFormat::Hashicorp)
            }
            error => error.to_string(),
        })?;
        let node = pool.memberlist().clone();
        reporters.spawn(serf::pool::report(events, output));
        return Ok(Started { node, pool: Some(pool), reporters, handlers: Some(handlers) });
    }
    let format = config.protocol.wire_format;
    let state = args.wire.state(output.clone(), format);
    let (builder, messages) = Builder::new(config).delegate(state).messages();
    let node = builder.start(transport).await.map_err(|error| describe(&error, format))?;
    reporters.spawn(report_messages(messages, node.clone(), output));
    Ok(Started { node, pool: None, reporters, handlers: None })
}

/// Describes a start error, with advice that uses flags instead of the library's settings.
fn describe(error: &StartError, format: WireFormat) -> String {
    let advice = match (error, format) {
        (StartError::Unprotected, WireFormat::Native) => {
            "run `memberlist-agent keygen > cluster.key` once, copy the file to every host, and add \
             `--join-key-file cluster.key`, with `--join HOST` on all but the first"
        }
        // Go nodes and Serf agents don't support join keys.
        (StartError::Unprotected, _) => {
            "give the cluster's key with `--key KEY` or `--keyring FILE`; `memberlist-agent keygen` \
             prints a new one"
        }
        _ => return error.to_string(),
    };
    format!(
        "this node has no encryption and binds or advertises an address beyond loopback, so anyone \
         could control the cluster; {advice}. If you trust the whole network, add --insecure instead"
    )
}

/// Prints an error to standard error, and returns the exit status for a failure.
fn fail(text: &str) -> ExitCode {
    print_error(&format!("error: {text}"));
    ExitCode::from(FAILED)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use memberlist::{Transport, TransportConfig, TransportKind};
    use tokio::sync::mpsc;
    use tokio::time::timeout;
    use tracing_subscriber::{EnvFilter, reload};

    use super::*;

    #[tokio::test]
    async fn the_agent_fails_when_its_node_stops_by_itself() {
        let settings = TransportConfig::new(TransportKind::Tcp, ([127, 0, 0, 1], 0).into());
        let transport = AnyTransport::bind(&settings).unwrap();
        let node = Memberlist::start(transport, Config::lan("a")).await.unwrap();
        let about = About { label: String::new(), http: None, tags_file: TagsFile::new(None) };
        let (_filter, log) = reload::Layer::new(EnvFilter::default());
        let agent = Arc::new(Agent::new((node.clone(), None), about, None, log));
        let (output, _entries) = Output::to_client(false, 100);
        let (_input, mut lines) = mpsc::channel(1);
        let mut signals = Signals::listen().unwrap();

        // A transport closes itself when its listener panics.
        node.transport().close().await;
        let serving = agent.serve(&[], &mut lines, &mut signals, &output);
        let stop = timeout(Duration::from_secs(60), serving).await.expect("the agent stops");
        assert!(stop.error().is_some());
    }
}
