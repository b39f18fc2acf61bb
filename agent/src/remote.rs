//! The commands for an agent that runs already: `memberlist-agent members` and others.

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::command::HELP;
use crate::control::EVENTS;

/// A command for a running agent.
pub(crate) struct Remote {
    /// The command, as on the standard input of the agent.
    line: String,
    json: bool,
    /// The name of the agent, if several run here.
    agent: Option<String>,
    socket: Option<PathBuf>,
}

/// Returns the command that was probably meant by a word.
pub(crate) fn nearest(word: &str) -> Option<&'static str> {
    let names: Vec<_> = commands().into_iter().map(|(name, _)| name).collect();
    memberlist::protocol::config_serde::nearest(word, &names)
}

/// The commands that make no sense from outside.
const EXCLUDED: [&str; 2] = ["help", "quit"];

/// Returns each command once, with the description of its first form.
fn commands() -> Vec<(&'static str, &'static str)> {
    let mut all = vec![(EVENTS, "print all events of the cluster, until Ctrl-C")];
    for (usage, what) in HELP {
        let name = usage.split(' ').next().unwrap_or(usage);
        let what = if name == "keys" { "list or change the keys of the cluster" } else { what };
        if !EXCLUDED.contains(&name) && all.iter().all(|(known, _)| *known != name) {
            all.push((name, what));
        }
    }
    all
}

/// Returns the forms of a command: the words after its name, and the description.
fn forms(name: &str) -> Vec<(&'static str, &'static str)> {
    let form = |(usage, what): &(&'static str, &'static str)| {
        let (first, rest) = usage.split_once(' ').unwrap_or((usage, ""));
        (first == name).then_some((rest, *what))
    };
    HELP.iter().filter_map(form).collect()
}

/// Returns the subcommands for operators.
pub(crate) fn subcommands() -> impl Iterator<Item = Command> {
    commands().into_iter().map(|(name, what)| {
        let command = Command::new(name)
            .about(format!("Ask a running agent: {what}"))
            .disable_version_flag(true)
            .disable_help_subcommand(true)
            .args(common_flags());
        let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_lowercase());
        let parts: Vec<_> = forms(name)
            .into_iter()
            .map(|(rest, what)| (rest.split_once(' ').unwrap_or((rest, "")), what))
            .filter(|((part, _), _)| is_word(part))
            .collect();
        if parts.is_empty() {
            let command = match name {
                "force-leave" => command
                    .arg(Arg::new(PRUNE.0).long(PRUNE.0).action(ArgAction::SetTrue).help(PRUNE.1)),
                _ => command,
            };
            let usage = forms(name).first().map_or("", |(rest, _)| *rest);
            return command.arg(words(usage));
        }
        let parts = parts.into_iter().map(|((part, rest), what)| {
            Command::new(part).about(what).disable_version_flag(true).arg(words(rest))
        });
        command.subcommand_required(true).subcommands(parts).args(KEYS_FLAGS.map(|(flag, what)| {
            Arg::new(flag).long(flag).action(ArgAction::SetTrue).global(true).help(what)
        }))
    })
}

/// The flags of `keys`, which are a part of the command for the agent.
const KEYS_FLAGS: [(&str, &str); 2] =
    [("here", "Change the keys of this node only"), ("force", "Skip the checks of a step")];

/// The flag of `force-leave`, which is a part of the command, too.
const PRUNE: (&str, &str) = ("prune", "Delete the record of the member");

fn common_flags() -> [Arg; 3] {
    let value = |name: &'static str, value, help: &'static str| {
        Arg::new(name).long(name).value_name(value).global(true).help(help)
    };
    [
        Arg::new("json").long("json").action(ArgAction::SetTrue).global(true).help("Print JSON"),
        value("agent", "NAME", "The name of the agent, if several run on this machine"),
        value("socket", "PATH", "The socket of the agent, if it was started with --socket"),
    ]
}

fn words(usage: &'static str) -> Arg {
    let words = Arg::new("words").num_args(0..);
    match usage {
        "" => words.hide(true),
        usage => words.value_name(usage).help("A word that begins with - must come after --"),
    }
}

impl Remote {
    /// Parses a command line that begins with one of the commands. Returns `None` for all others.
    pub(crate) fn parse(args: &[OsString]) -> Option<Result<Self, clap::Error>> {
        let name = args.first()?.to_str()?;
        let command = subcommands().find(|command| command.get_name() == name)?;
        let command = command.bin_name(format!("memberlist-agent {name}"));
        Some(command.try_get_matches_from(args).map(|matches| Self::of(name, &matches)))
    }

    fn of(name: &str, matches: &ArgMatches) -> Self {
        let mut line = name.to_owned();
        let mut add = |word: &str| line.extend([" ", word]);
        let innermost = match matches.subcommand() {
            Some((part, matches)) => {
                add(part);
                matches
            }
            None => matches,
        };
        for (i, word) in innermost.get_many::<String>("words").into_iter().flatten().enumerate() {
            // An event can have a name with spaces. Its first word alone would be another event.
            match i == 0 && ["event", "query"].contains(&name) && word.contains(' ') {
                true => add(&format!("\"{word}\"")),
                false => add(word),
            }
        }
        for (flag, _) in KEYS_FLAGS.into_iter().chain([PRUNE]) {
            if innermost.try_get_one(flag).ok().flatten() == Some(&true) {
                add(&format!("--{flag}"));
            }
        }
        let text = |flag| innermost.get_one::<String>(flag).cloned();
        let socket = text("socket").map(PathBuf::from);
        Self { line, json: innermost.get_flag("json"), agent: text("agent"), socket }
    }

    #[cfg(not(unix))]
    pub(crate) fn run(self) -> Result<ExitCode, String> {
        Err("this system has no Unix sockets".to_owned())
    }

    /// Sends the command to the agent, and prints its answers.
    #[cfg(unix)]
    pub(crate) fn run(self) -> Result<ExitCode, String> {
        if self.line.contains('\n') {
            return Err("a command is one line".to_owned());
        }
        let stream = self.connect()?;
        let mut status = ExitCode::SUCCESS;
        let mut any = false;
        unix::ask(stream, self.json, &self.line, |answer| {
            any = true;
            if answer.is_error || answer.is_incomplete {
                status = ExitCode::FAILURE;
            }
            if answer.is_error && !self.json {
                // If standard error is closed, the error cannot be reported.
                let _ = writeln!(std::io::stderr(), "{}", answer.text);
                return true;
            }
            // A reader that has enough, such as `head`, closes the output.
            writeln!(std::io::stdout(), "{}", answer.text).is_ok()
        })?;
        match any {
            true => Ok(status),
            false => Err("the agent has closed the connection without an answer".to_owned()),
        }
    }
}

#[cfg(unix)]
mod unix {
    use std::fs;
    use std::io::{self, BufRead, BufReader};
    use std::os::unix::net::UnixStream;
    use std::path::Path;

    use super::*;
    use crate::control::{Answer, folders};

    /// Sends a command, and passes each answer to `print` until that returns false.
    pub(super) fn ask(
        mut stream: UnixStream,
        json: bool,
        line: &str,
        mut print: impl FnMut(Answer) -> bool,
    ) -> Result<(), String> {
        let say = |error: io::Error| format!("the connection to the agent failed: {error}");
        let form = if json { "json" } else { "text" };
        // The agent closes the connection before the end of a line that is too long. Its answer says so.
        let mut sent = stream.write_all(format!("{form}\n{line}\n").as_bytes());
        for answer in BufReader::new(stream).lines() {
            sent = Ok(());
            let answer = serde_json::from_str(&answer.map_err(say)?);
            let answer = answer.map_err(|error| format!("the agent's answer is invalid: {error}"));
            if !print(answer?) {
                break;
            }
        }
        sent.map_err(say)
    }

    impl Remote {
        /// Connects to the socket, or finds the only agent that runs here.
        pub(super) fn connect(&self) -> Result<UnixStream, String> {
            if let Some(path) = &self.socket {
                let error = |error| format!("--socket {}: {error}", path.display());
                return UnixStream::connect(path).map_err(error);
            }
            let is_wanted = |name: &str| self.agent.as_ref().is_none_or(|wanted| wanted == name);
            // The agents in the user's own folder come before those of the system.
            let folders = folders();
            let mut found = folders.iter().map(|folder| running_agents(folder, is_wanted));
            let mut found = found.find(|found| !found.is_empty()).unwrap_or_default();
            match (found.len(), &self.agent) {
                (1, _) => Ok(found.swap_remove(0).1),
                (0, Some(name)) => Err(format!("no agent with the name {name} runs here")),
                (0, None) => {
                    Err("no agent of this user runs here; for an agent of another user or \
                                  in a container, use --socket"
                        .to_owned())
                }
                _ => {
                    let names: Vec<String> = found.into_iter().map(|(name, _)| name).collect();
                    let names = names.join(", ");
                    Err(format!(
                        "several agents run here; choose one with --agent or --socket: {names}"
                    ))
                }
            }
        }
    }

    /// Returns the names of the wanted agents with a socket in this folder, and a new connection to each.
    fn running_agents(
        folder: &Path,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<(String, UnixStream)> {
        let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
        let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
        let sockets = paths.filter(|path| path.extension().is_some_and(|it| it == "sock"));
        let agents = sockets.filter_map(|path| Some((name_at(&path)?, path)));
        let agents = agents.filter(|(name, _)| is_wanted(name));
        agents.filter_map(|(name, path)| Some((name, UnixStream::connect(path).ok()?))).collect()
    }

    /// Asks the agent at this socket for its name. Removes the socket of an agent that has ended.
    fn name_at(path: &Path) -> Option<String> {
        let stream = match UnixStream::connect(path) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                // Another user's socket stays.
                let _ = fs::remove_file(path);
                return None;
            }
            stream => stream.ok()?,
        };
        let mut name = None;
        let read = |answer: Answer| {
            let info: Option<serde_json::Value> = serde_json::from_str(&answer.text).ok();
            name = info.and_then(|info| Some(info["name"].as_str()?.to_owned()));
            false
        };
        ask(stream, true, "info", read).ok()?;
        name
    }
}
