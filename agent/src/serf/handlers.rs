//! Scripts that run for the events of a pool. They get the same input as from Serf.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use memberlist::AnyTransport;
use memberlist_serf::{Event, Member, Query, Serf, Subscription, Tags, UserEvent};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, warn};

/// The types of events that a handler can choose.
const TYPES: [&str; 8] = [
    "member-join",
    "member-leave",
    "member-failed",
    "member-update",
    "member-reap",
    "user",
    "query",
    "*",
];
/// Several changes of members, or events that may be combined, are reported together after this time without another.
const QUIET: Duration = Duration::from_secs(1);
/// The longest time that they wait.
const LONGEST: Duration = Duration::from_secs(3);
/// A handler that runs longer is reported.
const SLOW: Duration = Duration::from_secs(1);
/// The maximum output of a script that is kept, in bytes. The end counts.
const MAX_OUTPUT_BYTES: usize = 8192;

/// A script, and the events for which it runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Handler {
    /// The types, with the name if only one event or query is meant.
    filters: Vec<(&'static str, Option<String>)>,
    script: String,
}

impl FromStr for Handler {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (filters, script) = text.split_once('=').unwrap_or(("*", text));
        if script.trim().is_empty() {
            return Err("a handler needs a script, as in user:deploy=./deploy.sh".to_owned());
        }
        let filters = filters.split(',').map(|filter| {
            let (kind, name) = match filter.split_once(':') {
                Some((kind @ ("user" | "query"), name)) => {
                    (kind, Some(name.to_owned()).filter(|name| !name.is_empty()))
                }
                _ => (filter, None),
            };
            let known = TYPES.into_iter().find(|known| *known == kind);
            known.map(|kind| (kind, name)).ok_or_else(|| {
                format!("{filter:?} is no type of events; the types are {}", TYPES.join(", "))
            })
        });
        Ok(Self { filters: filters.collect::<Result<_, _>>()?, script: script.to_owned() })
    }
}

impl fmt::Display for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (kind, name)) in self.filters.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            match name {
                Some(name) => write!(f, "{comma}{kind}:{name}")?,
                None => write!(f, "{comma}{kind}")?,
            }
        }
        write!(f, "={}", self.script)
    }
}

impl Handler {
    fn is_for(&self, call: &Call) -> bool {
        self.filters.iter().any(|(kind, name)| {
            let is_named = name.as_ref().is_none_or(|name| Some(name) == call.name.as_ref());
            *kind == "*" || (*kind == call.kind && is_named)
        })
    }
}

/// What the scripts are told: an event, or several changes of members.
#[derive(Clone, PartialEq, Debug)]
struct Call {
    kind: &'static str,
    /// The name of the event or query.
    name: Option<String>,
    time: u64,
    input: Vec<u8>,
    query: Option<Query>,
}

impl Call {
    fn members(kind: &'static str, members: &[Member]) -> Self {
        let mut input = String::new();
        for member in members {
            let tags: Vec<String> =
                member.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
            let role = member.tags.get("role").map_or("", String::as_str);
            let columns =
                [&member.name, &member.addr.ip().to_string(), role, &tags.join(",")].map(column);
            // Writing to a text cannot fail.
            let _ = writeln!(input, "{}", columns.join("\t"));
        }
        Self { kind, name: None, time: 0, input: input.into(), query: None }
    }

    fn named(kind: &'static str, name: &str, time: u64, payload: &[u8]) -> Self {
        let mut input = payload.to_vec();
        // `read` in a shell needs the end of the line.
        if input.last().is_some_and(|last| *last != b'\n') {
            input.push(b'\n');
        }
        Self { kind, name: Some(name.to_owned()), time, input, query: None }
    }

    fn environment(&self, own: &str, tags: &Tags) -> Vec<(String, String)> {
        let mut all = vec![
            ("SERF_EVENT".to_owned(), self.kind.to_owned()),
            ("SERF_SELF_NAME".to_owned(), own.to_owned()),
            ("SERF_SELF_ROLE".to_owned(), tags.get("role").cloned().unwrap_or_default()),
        ];
        for (key, value) in tags {
            let key = key.to_uppercase();
            let key = key.replace(|c: char| !(c.is_ascii_alphanumeric() || c == '_'), "_");
            all.push((format!("SERF_TAG_{key}"), value.clone()));
        }
        if let Some(name) = &self.name {
            let (event, time) = match self.kind {
                "query" => ("SERF_QUERY_NAME", "SERF_QUERY_LTIME"),
                _ => ("SERF_USER_EVENT", "SERF_USER_LTIME"),
            };
            all.push((event.to_owned(), name.clone()));
            all.push((time.to_owned(), self.time.to_string()));
        }
        // The system accepts no zero bytes there.
        all.into_iter().map(|(key, value)| (key, value.replace('\0', ""))).collect()
    }
}

/// Returns a text as a column. Tabs and line breaks separate columns and lines.
fn column(text: &str) -> String {
    text.replace('\t', "\\t").replace('\n', "\\n")
}

/// Events that wait for others, so that one call reports all of them.
#[derive(Default)]
struct Waiting {
    members: BTreeMap<String, (&'static str, Member)>,
    /// The last reported change of each member.
    reported: BTreeMap<String, &'static str>,
    /// The latest events by name. Several may have the same time.
    events: BTreeMap<String, Vec<UserEvent>>,
    first_at: Option<Instant>,
    last_at: Option<Instant>,
}

impl Waiting {
    /// Adds an event. Returns the call if the event does not wait.
    fn add(&mut self, event: Event, now: Instant) -> Option<Call> {
        match event {
            Event::Joined(member) => self.add_member("member-join", member),
            Event::Left(member) => self.add_member("member-leave", member),
            Event::Failed(member) => self.add_member("member-failed", member),
            Event::Updated(member) => self.add_member("member-update", member),
            Event::Reaped(member) => self.add_member("member-reap", member),
            Event::User(event) if event.coalesce => {
                let latest = self.events.entry(event.name.clone()).or_default();
                let time = latest.first().map_or(0, |latest| latest.time);
                if event.time > time {
                    latest.clear();
                }
                if event.time >= time {
                    latest.push(event);
                }
            }
            Event::User(event) => {
                return Some(Call::named("user", &event.name, event.time, &event.payload));
            }
            Event::Query(query) => {
                let call = Call::named("query", &query.name, query.time, &query.payload);
                return Some(Call { query: Some(query), ..call });
            }
            _ => return None,
        }
        self.first_at.get_or_insert(now);
        self.last_at = Some(now);
        None
    }

    fn add_member(&mut self, kind: &'static str, member: Member) {
        self.members.insert(member.name.clone(), (kind, member));
    }

    /// Returns the time of the next report, if anything waits.
    fn due_at(&self) -> Option<Instant> {
        Some((self.last_at? + QUIET).min(self.first_at? + LONGEST))
    }

    /// Takes everything that waits.
    fn take(&mut self) -> Vec<Call> {
        (self.first_at, self.last_at) = (None, None);
        let mut by_kind = BTreeMap::<_, Vec<Member>>::new();
        for (name, (kind, member)) in std::mem::take(&mut self.members) {
            let before = match kind {
                "member-reap" => self.reported.remove(&name),
                _ => self.reported.insert(name, kind),
            };
            // A member that failed and returned meanwhile has not changed.
            if before != Some(kind) || kind == "member-update" {
                by_kind.entry(kind).or_default().push(member);
            }
        }
        let members = by_kind.iter().map(|(kind, members)| Call::members(kind, members));
        let events = std::mem::take(&mut self.events);
        let events = events.values().flatten();
        let events =
            events.map(|event| Call::named("user", &event.name, event.time, &event.payload));
        members.chain(events).collect()
    }
}

/// Runs the handlers for all events, one after the other as Serf does, until the member stops.
pub(super) async fn run(
    serf: Serf<AnyTransport>,
    mut events: Subscription,
    handlers: Vec<Handler>,
) {
    let mut waiting = Waiting::default();
    loop {
        let next = match waiting.due_at() {
            Some(due_at) => timeout_at(due_at, events.next()).await,
            None => Ok(events.next().await),
        };
        let calls = match next {
            Ok(None) => return,
            Ok(Some(Event::Missed(missed))) => {
                warn!(missed, "the handlers are too slow, and have missed events");
                continue;
            }
            Ok(Some(event)) => waiting.add(event, Instant::now()).into_iter().collect(),
            Err(_) => waiting.take(),
        };
        for call in calls {
            for handler in handlers.iter().filter(|handler| handler.is_for(&call)) {
                run_one(&serf, &call, &handler.script).await;
            }
        }
    }
}

async fn run_one(serf: &Serf<AnyTransport>, call: &Call, script: &str) {
    let environment = call.environment(serf.memberlist().name(), &serf.tags());
    let (input, text) = (call.input.clone(), script.to_owned());
    let event = call.kind;
    let mut running = spawn_blocking(move || execute(&text, environment, &input));
    let ran = match timeout(SLOW, &mut running).await {
        Ok(ran) => ran,
        Err(_) => {
            // The warning cannot wait for the end, since the script may never end.
            warn!(event, script, "a handler is slow; later events wait for it");
            running.await
        }
    };
    match (ran.unwrap_or_else(|error| Err(io::Error::other(error))), &call.query) {
        (Err(error), _) => warn!(event, script, %error, "a handler has failed"),
        (Ok(output), Some(query)) if !output.is_empty() => {
            if let Err(error) = serf.respond(query, output) {
                warn!(query = query.name, script, %error, "a query was not answered");
            }
        }
        (Ok(output), _) => debug!(event, script, output = ?String::from_utf8_lossy(&output)),
    }
}

/// Runs a script, and returns the end of its output and error output.
fn execute(script: &str, environment: Vec<(String, String)>, input: &[u8]) -> io::Result<Vec<u8>> {
    let (shell, flag, script) = match cfg!(windows) {
        true => ("cmd", "/C", script.to_owned()),
        // With one pipe, the lines of both outputs stay in order.
        false => ("/bin/sh", "-c", format!("exec 2>&1\n{script}")),
    };
    let mut command = Command::new(shell);
    command.args([flag, &script]).envs(environment).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let output = Mutex::default();
    std::thread::scope(|scope| {
        // A script does not have to read its input, so this error is no failure.
        scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input)));
        scope.spawn(|| keep_end(stderr, &output));
        keep_end(stdout, &output);
    });
    let status = child.wait()?;
    match status.success() {
        true => Ok(output.into_inner().unwrap_or_else(PoisonError::into_inner)),
        false => Err(io::Error::other(status.to_string())),
    }
}

/// Reads to the end, and keeps the last bytes.
fn keep_end(from: Option<impl Read>, output: &Mutex<Vec<u8>>) {
    let (Some(mut from), mut part) = (from, [0; 4096]) else { return };
    // If the output cannot be read any more, the exit status still tells how the script has ended.
    while let Ok(len @ 1..) = from.read(&mut part) {
        let mut text = output.lock().unwrap_or_else(PoisonError::into_inner);
        text.extend_from_slice(&part[..len]);
        let excess = text.len().saturating_sub(MAX_OUTPUT_BYTES);
        text.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handlers_are_written_as_in_serf() {
        for text in ["user:deploy=./deploy.sh a=b", "member-join,query:load=uptime", "*=./all.sh"] {
            assert_eq!(text.parse::<Handler>().unwrap().to_string(), text);
        }
        assert_eq!("./all.sh".parse::<Handler>().unwrap().to_string(), "*=./all.sh");
        for text in ["", "user=", "joined=./x.sh", "member-join:a=./x.sh"] {
            assert!(text.parse::<Handler>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_handler_runs_for_its_events() {
        let handler: Handler = "user:deploy,query=./x.sh".parse().unwrap();
        let is_for = |kind, name| handler.is_for(&Call::named(kind, name, 1, b""));
        assert!(is_for("user", "deploy") && is_for("query", "load") && !is_for("user", "load"));
        assert!(!handler.is_for(&Call::members("member-join", &[])));
    }

    #[cfg(unix)]
    #[test]
    fn a_script_gets_its_input_and_environment() {
        let call = Call::named("user", "deploy", 7, b"v7");
        let tags = Tags::from([("data-centre".to_owned(), "east".to_owned())]);
        let script = "read line; echo $line $SERF_EVENT $SERF_USER_EVENT $SERF_USER_LTIME $SERF_TAG_DATA_CENTRE >&2";
        let output = execute(script, call.environment("a", &tags), &call.input).unwrap();
        assert_eq!(String::from_utf8(output).unwrap(), "v7 user deploy 7 east\n");
        assert!(execute("exit 3", Vec::new(), b"").is_err());
        let both = execute("echo 1; echo 2 >&2; echo 3", Vec::new(), b"").unwrap();
        assert_eq!(both, b"1\n2\n3\n");
        let long = execute("head -c 100000 /dev/zero", Vec::new(), &[b'x'; 100_000]).unwrap();
        assert_eq!(long.len(), MAX_OUTPUT_BYTES);
    }
}
