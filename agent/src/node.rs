//! The running agent. It executes commands and reports events and messages.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memberlist::{
    AnyTransport, Closed, Event, JoinError, LeaveError, Member, Memberlist, Messages, NodeState,
    SeedResult, Subscription, TransportKind, UserMessage, WireFormat,
};
use memberlist_serf::{Serf, tags};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing_subscriber::EnvFilter;

use crate::LogLevel;
use crate::command::{self, Command};
use crate::config_file;
use crate::input::{Line, MAX_LINE_BYTES};
use crate::output::Output;
use crate::report::{Counts, MemberReport, NodeReport, Report, lossy};
use crate::serf::{self, tags_file::TagsFile};
use crate::signals::Signals;
use crate::tls::Reloader;
use crate::version::VERSION;
use crate::wire;

/// The longest time to send a leave message or new meta to the cluster. A leave message takes a few gossip intervals.
/// In the presets, an interval is at most 500 ms.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why the agent stops.
pub(crate) enum Stop {
    Quit,
    Signal(&'static str),
    /// The reader of standard output has closed it.
    OutputClosed,
    /// Another member of the Serf pool has the name of this node.
    NameLost,
}

/// What follows a command: the next command, or the end of the agent.
pub(crate) enum Flow {
    Continue,
    Quit,
}

/// What the agent knows about its node from its flags.
pub(crate) struct About {
    pub(crate) label: String,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) tags_file: TagsFile,
}

/// Executes commands. Several clients can use it at the same time.
pub(crate) struct Agent {
    node: Memberlist<AnyTransport>,
    /// The node as a member of a Serf pool.
    pool: Option<Serf<AnyTransport>>,
    about: About,
    started: Instant,
    /// Reads the certificate files again. `None` if the transport uses no certificates.
    reloader: Option<Arc<Reloader>>,
    log: LogLevel,
    /// The task that sends the leave message. It continues if a signal cancels the `leave` command that started it.
    leave_task: Mutex<Option<JoinHandle<Result<(), LeaveError>>>>,
}

impl Agent {
    pub(crate) fn new(
        (node, pool): (Memberlist<AnyTransport>, Option<Serf<AnyTransport>>),
        about: About,
        reloader: Option<Arc<Reloader>>,
        log: LogLevel,
    ) -> Self {
        let (started, leave_task) = (Instant::now(), Mutex::default());
        Self { node, pool, about, started, reloader, log, leave_task }
    }

    pub(crate) fn name(&self) -> &str {
        self.node.name()
    }

    /// Executes commands until the agent has to stop. Reports the first attempt to join the seeds.
    ///
    /// If the flag `--join` names seeds, the agent executes commands only after this report. So a script can pipe in
    /// commands that need the other members.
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
            while let Some(line) = lines.recv().await {
                if let Flow::Quit = self.handle(line, output).await {
                    return;
                }
            }
            std::future::pending().await
        };
        let stop = tokio::select! {
            stop = until_stopped(execute_commands, signals, output) => stop,
            () = serf::pool::name_lost(self.pool.as_ref()) => Stop::NameLost,
        };
        seed_report.abort();
        stop
    }

    /// Leaves the cluster, or waits for the end of a leave that is in progress.
    pub(crate) async fn leave(&self) -> Result<(), LeaveError> {
        let mut leave_task = self.leave_task.lock().await;
        let running = leave_task.get_or_insert_with(|| {
            let (node, pool) = (self.node.clone(), self.pool.clone());
            tokio::spawn(async move {
                match pool {
                    Some(pool) => pool.leave(ANNOUNCE_TIMEOUT).await,
                    None => node.leave(ANNOUNCE_TIMEOUT).await,
                }
            })
        });
        let result = running.await;
        *leave_task = None;
        result.unwrap_or(Err(LeaveError::Closed(Closed)))
    }

    /// Describes this node.
    pub(crate) async fn describe(&self) -> NodeReport {
        let node = &self.node;
        let own = node.local_member();
        let meta = own.as_ref().map(|own| own.node.meta.clone()).unwrap_or_default();
        let format = node.settings().await.map(|s| s.wire_format).unwrap_or_default();
        let primary = node.keys().and_then(|keys| keys.local().into_iter().next());
        NodeReport {
            name: node.name().to_owned(),
            transport: node.transport().kind().as_str(),
            wire: wire::name(format),
            addr: node.transport().local_addr(),
            advertise: node.addr(),
            meta: lossy(&meta),
            tags: tags::decode(&meta),
            zone: own.and_then(|own| own.zone().map(str::to_owned)),
            label: self.about.label.clone(),
            key: primary.map(|key| key.fingerprint.to_string()),
            http: self.about.http,
        }
    }

    pub(crate) async fn shutdown(&self) {
        match &self.pool {
            Some(pool) => pool.shutdown().await,
            None => self.node.shutdown().await,
        }
    }

    pub(crate) async fn handle(&self, line: Line, output: &Output) -> Flow {
        let parsed = match line {
            Line::Text(line) => command::parse(&line),
            Line::NotUtf8 => {
                let text = "a line that is not UTF-8 was skipped";
                output.send(Report::error(None, text)).await;
                return Flow::Continue;
            }
            Line::TooLong => {
                let text = format!("a line of more than {MAX_LINE_BYTES} bytes was skipped");
                output.send(Report::error(None, text)).await;
                return Flow::Continue;
            }
        };
        match parsed {
            Ok(None) => Flow::Continue,
            Ok(Some(Command::Quit)) => Flow::Quit,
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

    /// Returns why a command does not fit this node.
    fn misfit(&self, command: &Command) -> Option<Report> {
        let (name, text) = match (command, &self.pool) {
            (Command::Serf(command), None) => (
                command.name(),
                "this node is no member of a Serf pool; start it with `memberlist-agent serf`",
            ),
            (Command::Broadcast(_), Some(_)) => {
                ("broadcast", "Serf agents cannot read it; use event")
            }
            (Command::Send { .. }, Some(_)) => {
                ("send", "Serf agents cannot read it; use event or query")
            }
            (Command::Meta(_), Some(_)) => {
                ("meta", "the meta of a member of a Serf pool has its tags; use tags")
            }
            _ => return None,
        };
        Some(Report::error(Some(name), text))
    }

    async fn execute(&self, command: Command, output: &Output) {
        if let Some(report) = self.misfit(&command) {
            return output.send(report).await;
        }
        let answer = match command {
            Command::Members => self.members(),
            Command::Info => Report::Info {
                node: self.describe().await,
                version: VERSION,
                state: self
                    .node
                    .local_member()
                    .map(|own| own.state.to_string())
                    .unwrap_or_default(),
                uptime_s: self.started.elapsed().as_secs(),
                members: self.node.member_count(),
                score: self.node.health_score(),
                credentials: crate::report::Credentials::of(&self.node),
            },
            Command::Broadcast(text) => {
                let bytes = text.len();
                match self.node.broadcast(text).await {
                    Ok(()) => Report::Broadcast { bytes },
                    Err(error) => Report::error(Some("broadcast"), error),
                }
            }
            Command::Send { name, text, reliably } => self.send(name, text, reliably).await,
            Command::Ping(name) => match self.node.ping(&name).await {
                Ok(rtt) => Report::Pong {
                    addr: self.node.member(&name).map(|member| member.addr()),
                    name,
                    rtt_ms: rtt.as_secs_f64() * 1e3,
                },
                Err(error) => Report::error(Some("ping"), error),
            },
            Command::Meta(meta) => self.update_meta(meta).await,
            Command::Join(seeds) => return self.join(&seeds, output).await,
            Command::Explain(name) => self.explain(&name).await,
            Command::Health => match self.node.health().await {
                Ok(health) => Report::health(self.name(), &health),
                Err(error) => Report::error(Some("health"), error),
            },
            Command::Stats => match counts(&self.node).await {
                Ok(counts) => Report::Stats(counts),
                Err(error) => Report::error(Some("stats"), error),
            },
            Command::Settings => match self.node.settings().await {
                Ok(settings) => Report::settings(&settings),
                Err(error) => Report::error(Some("settings"), error),
            },
            Command::Set { field, value } => match self.set(&field, &value).await {
                Ok(()) => Report::Set { field, value },
                Err(error) => Report::error(Some("set"), error),
            },
            Command::Keys(command) => match &self.pool {
                Some(pool) => command.execute_in_pool(pool).await,
                None => command.execute(&self.node).await,
            },
            Command::Serf(command) => match &self.pool {
                Some(pool) => return command.execute(pool, &self.about.tags_file, output).await,
                None => return,
            },
            Command::TlsReload => match &self.reloader {
                Some(reloader) => reloader.reload().await,
                None => {
                    let text = "this node has no certificates; start it with --transport quic or tcp, and --tls-cert";
                    Report::error(Some("tls"), text)
                }
            },
            Command::Leave => match self.leave().await {
                Ok(()) => Report::Left { name: self.name().to_owned() },
                Err(error) => Report::error(Some("leave"), error),
            },
            Command::Help => Report::help(),
            Command::Quit => return,
        };
        output.send(answer).await;
    }

    async fn send(&self, name: String, text: String, reliably: bool) -> Report {
        let bytes = text.len();
        let sent = match reliably {
            true => self.node.send_reliable(&name, text).await,
            false => self.node.send(&name, text).await,
        };
        match sent {
            Ok(()) => Report::Sent { name, bytes, reliable: reliably },
            Err(error) => Report::error(Some("send"), error),
        }
    }

    fn members(&self) -> Report {
        let known = self.node.known_members();
        let (live, gone): (Vec<&Member>, Vec<&Member>) =
            known.iter().partition(|member| member.state.is_live());
        let gone = match &self.pool {
            Some(pool) => serf::pool::gone(pool, &known),
            None => gone.into_iter().map(MemberReport::from).collect(),
        };
        Report::Members { members: live.into_iter().map(MemberReport::from).collect(), gone }
    }

    /// Reports all events until the node is shut down.
    pub(crate) async fn report_all_events(&self, output: Output) {
        let of_pool =
            self.pool.as_ref().map(|pool| serf::pool::report(pool.subscribe(), output.clone()));
        let of_members = report_events(self.node.subscribe(), self.name().to_owned(), output);
        tokio::join!(of_members, futures::future::OptionFuture::from(of_pool));
    }

    /// Changes a setting of the protocol, or the filter of the log.
    async fn set(&self, field: &str, value: &str) -> Result<(), String> {
        if field == "log" {
            let filter = EnvFilter::try_new(value).map_err(|error| error.to_string())?;
            return self.log.reload(filter).map_err(|error| error.to_string());
        }
        let settings = self.node.settings().await.map_err(|error| error.to_string())?;
        let settings = config_file::changed(&settings, field, value)?;
        self.node.reconfigure(settings).await.map_err(|error| error.to_string())
    }

    async fn update_meta(&self, meta: String) -> Report {
        let update = self.node.update_meta(meta.clone());
        match timeout(ANNOUNCE_TIMEOUT, update).await {
            Ok(Ok(())) => Report::Meta { name: self.name().to_owned(), meta },
            Ok(Err(error)) => Report::error(Some("meta"), error),
            Err(_) => {
                let text = "the meta is changed, but not fully announced yet; the agent continues to announce it";
                Report::error(Some("meta"), text)
            }
        }
    }

    async fn explain(&self, name: &str) -> Report {
        match self.node.explain(name).await {
            Ok(Some(explanation)) => Report::explain(&explanation),
            Ok(None) => Report::error(Some("explain"), format!("no member is called {name:?}")),
            Err(error) => Report::error(Some("explain"), error),
        }
    }

    async fn join(&self, seeds: &[String], output: &Output) {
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

/// Error reports about the configured seeds have this as their command, also if the seeds come from the settings file.
const JOIN_FLAG: &str = "--join";

/// Reports the first attempt of the node to join its seeds, if it has any.
async fn report_seeds(node: Memberlist<AnyTransport>, output: Output) {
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
        output.send(Report::error(Some(command), join_failure(seed))).await;
    }
    let answer = match joined.is_empty() {
        true => {
            let text = match command {
                JOIN_FLAG => {
                    "no seed could be joined; the agent keeps running, and retries while it is alone"
                }
                _ => "no seed could be joined; the agent keeps running and does not retry",
            };
            Report::error(Some(command), text)
        }
        false => Report::Joined {
            seeds: joined.into_iter().map(|seed| seed.seed).collect(),
            members: node.member_count(),
        },
    };
    output.send(answer).await;
}

/// Returns the counters of the node and its transport.
pub(crate) async fn counts(node: &Memberlist<AnyTransport>) -> Result<Counts, Closed> {
    let own_drops =
        [("messages_dropped", node.drops().messages), ("streams_refused", node.drops().streams)];
    Ok(Counts::new(
        (node.name().to_owned(), node.health_score(), node.member_count()),
        &node.stats().await?,
        node.transport().counts(),
        own_drops,
    ))
}

/// Returns an error text with all failed attempts to join a seed.
fn join_failure(seed: &SeedResult) -> String {
    let mut faults: Vec<String> = seed.error.iter().map(ToString::to_string).collect();
    for attempt in &seed.attempts {
        faults.extend(attempt.result.as_ref().err().map(ToString::to_string));
    }
    format!("could not join {}: {}", seed.seed, faults.join("; "))
}

/// Runs the future `commands`, which ends after the command `quit`. A signal or a closed output stops it earlier.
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

/// Reports every event until the node is shut down.
///
/// The `ready` line has announced this node, so the first event about its own join is skipped.
pub(crate) async fn report_events(mut events: Subscription, own: String, output: Output) {
    let mut has_seen_own_join = false;
    while let Some(event) = events.next().await {
        if let Event::Joined(member) = &event
            && member.id().as_str() == own
            && !std::mem::replace(&mut has_seen_own_join, true)
        {
            continue;
        }
        if let Event::Snapshot { members, missed: 0 } = &event {
            // A snapshot without missed events is the first event. It has the members that joined before the
            // subscription.
            has_seen_own_join |= members.iter().any(|member| member.id().as_str() == own);
            for member in members.iter().filter(|m| m.id().as_str() != own) {
                output.send(Report::Join(member.into())).await;
            }
            continue;
        }
        if let Some(report) = event_report(event) {
            output.send(report).await;
        }
    }
}

/// Reports every message until the node is shut down. Messages of Serf's protocol only go to the log.
pub(crate) async fn report_messages(
    mut messages: Messages,
    node: Memberlist<AnyTransport>,
    output: Output,
) {
    let format = node.settings().await.map(|settings| settings.wire_format).unwrap_or_default();
    while let Some(message) = messages.next().await {
        let name = sender_of(&message, &node);
        let may_be_serf = format != WireFormat::Native;
        if !(may_be_serf && serf::log_message(&message.payload, name.as_deref())) {
            output.send(Report::message(message, name)).await;
        }
    }
}

/// Returns the name of the sender, if it is known.
///
/// Some messages name their origin, such as broadcasts. For all others, the sender is the member at the source address
/// of the message. A reliable message over TCP comes from a temporary port, so only the IP address is compared. If
/// several members match, the sender is unknown.
fn sender_of(message: &UserMessage, node: &Memberlist<AnyTransport>) -> Option<String> {
    if let Some(origin) = &message.origin {
        return Some(origin.to_string());
    }
    let others = node.members().into_iter().filter(|member| member.id().as_str() != node.name());
    let has_temporary_port = message.reliable && node.transport().kind() == TransportKind::Net;
    let mut at_address = others.filter(|member| match has_temporary_port {
        true => member.addr().ip() == message.from.ip(),
        false => member.addr() == message.from,
    });
    let first = at_address.next()?;
    at_address.next().is_none().then(|| first.id().to_string())
}

/// Returns the report of an event, or `None` if the agent does not know this kind of event.
pub(crate) fn event_report(event: Event) -> Option<Report> {
    Some(match event {
        Event::Snapshot { members, missed } => {
            Report::Snapshot { missed, members: members.iter().map(MemberReport::from).collect() }
        }
        Event::Joined(member) => Report::Join((&member).into()),
        // `Event::Left` also reports deaths. The state of the member tells which of the two applies.
        Event::Left(member) if member.state == NodeState::Left => Report::Leave((&member).into()),
        Event::Left(member) => Report::Dead((&member).into()),
        Event::Updated(member) => Report::Update((&member).into()),
        Event::Suspected(member) => Report::Suspect((&member).into()),
        Event::Cleared(member) => Report::Alive((&member).into()),
        Event::Forgotten(id) => Report::Forgotten { name: id.to_string() },
        Event::Conflict { existing, other } => Report::Conflict {
            name: existing.id.to_string(),
            addr: existing.addr,
            other: other.addr,
        },
        Event::HealthChanged(score) => Report::Awareness { score },
        Event::Refuted { accusation, by, incarnation } => Report::Refuted {
            accusation: accusation.to_string(),
            by: by.map(|id| id.to_string()),
            incarnation,
        },
        // The enum is non-exhaustive: later versions of the library may add events.
        _ => return None,
    })
}
