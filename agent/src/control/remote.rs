//! The commands for an agent that runs already: `memberlist-agent members` and others.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::EVENTS;
use crate::commands::HELP;
use crate::commands::state::STATE;
use crate::text_file;

/// A command for a running agent.
pub(crate) struct Remote {
    /// The command and its arguments.
    pub(crate) words: Vec<String>,
    pub(crate) json: bool,
    /// The name of the agent, if several run here.
    pub(crate) agent: Option<String>,
    pub(crate) socket: Option<PathBuf>,
}

/// The commands that make no sense from outside.
const EXCLUDED: [&str; 2] = ["help", "quit"];

const HEALTH_STATUS: &str = "Exits with status 1 if the node is unhealthy, except with --json. A \
    restart fixes few of the causes, so point liveness probes at /healthz of --http instead.";

/// Returns each command once, with the description of its first form.
fn commands() -> Vec<(&'static str, &'static str)> {
    let mut all = vec![(EVENTS, "print cluster events until Ctrl-C")];
    for (usage, what) in HELP {
        let name = usage.split(' ').next().unwrap_or(usage);
        let what = match name {
            "keys" => "list or change the cluster's keys",
            STATE => "change, print or watch the keys and values that members publish",
            _ => what,
        };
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
            .about(what[..1].to_uppercase() + &what[1..])
            .after_help(Resettable::from((name == "health").then(|| HEALTH_STATUS.into())))
            .disable_version_flag(true)
            .disable_help_subcommand(true)
            .args(common_flags());
        let is_word = |word: &str| {
            word.starts_with(char::is_alphabetic)
                && word.chars().all(|c| c.is_ascii_lowercase() || c == '-')
        };
        let parts: Vec<_> = forms(name)
            .into_iter()
            .map(|(rest, what)| (rest.split_once(' ').unwrap_or((rest, "")), what))
            .filter(|((part, _), _)| is_word(part))
            .collect();
        if parts.is_empty() {
            let flag = |(flag, what): (&'static str, &'static str)| {
                Arg::new(flag).long(flag).action(ArgAction::SetTrue).help(what)
            };
            let command = match name {
                "event" => command.arg(flag(COALESCE)),
                "force-leave" => command.arg(flag(PRUNE)),
                _ => command,
            };
            let usage = forms(name).first().map_or("", |(rest, _)| *rest);
            return command.arg(words(usage));
        }
        let parts = parts.into_iter().map(|((part, rest), what)| {
            Command::new(part).about(what).disable_version_flag(true).arg(words(rest))
        });
        let command = command.subcommand_required(true).subcommands(parts);
        if name == STATE {
            return command;
        }
        let command = match name {
            "keys" => command.args(KEYS_VALUES.map(|(flag, value, what)| {
                Arg::new(flag).long(flag).value_name(value).global(true).help(what)
            })),
            _ => command,
        };
        command.args(KEYS_FLAGS.map(|(flag, what)| {
            Arg::new(flag).long(flag).action(ArgAction::SetTrue).global(true).help(what)
        }))
    })
}

/// The flags of `keys`, which are a part of the command for the agent.
const KEYS_FLAGS: [(&str, &str); 2] =
    [("here", "Change the keys of this node only"), ("force", "Skip the safety checks")];

const KEYS_VALUES: [(&str, &str, &str); 2] = [
    (
        "grace",
        "TIME",
        "With rotate: keep the old keys for this time, such as 1d, for members that have left",
    ),
    ("file", "FILE", "Read the key from this file, to keep it out of the process list"),
];

/// The flags of `event` and `force-leave`, which are a part of the command, too.
const COALESCE: (&str, &str) =
    ("coalesce", "Let handlers skip this event if another with its name follows at once");
const PRUNE: (&str, &str) = ("prune", "Delete the member's record");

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
        usage => words
            .value_name("ARGUMENT")
            .help(format!("{usage}. An argument that begins with - must come after --")),
    }
}

impl Remote {
    /// Parses a command line that begins with one of the commands. Returns `None` for all others.
    pub(crate) fn parse(args: &[OsString]) -> Option<Result<Self, clap::Error>> {
        let name = args.first()?.to_str()?;
        let command = subcommands().find(|command| command.get_name() == name)?;
        let command = command.bin_name(format!("memberlist-agent {name}"));
        Some(command.try_get_matches_from(args).and_then(|matches| Self::of(name, &matches)))
    }

    fn of(name: &str, matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut words = vec![name.to_owned()];
        words.extend(matches.subcommand_name().map(str::to_owned));
        let innermost = matches.subcommand().map_or(matches, |(_, matches)| matches);
        let is_set = |flag| innermost.try_get_one(flag).ok().flatten() == Some(&true);
        words.extend(is_set(COALESCE.0).then(|| format!("--{}", COALESCE.0)));
        words.extend(innermost.get_many::<String>("words").into_iter().flatten().cloned());
        for (flag, _) in KEYS_FLAGS.into_iter().chain([PRUNE]) {
            if is_set(flag) {
                words.push(format!("--{flag}"));
            }
        }
        let text = |flag| innermost.try_get_one::<String>(flag).ok().flatten().cloned();
        words.extend(
            text("grace")
                .into_iter()
                .flat_map(|time| ["--grace".to_owned(), time.replace(' ', "")]),
        );
        // The agent may have another user and another working directory.
        if let Some(path) = text("file") {
            let key = text_file::read_key(&path)
                .map_err(|error| clap::Error::raw(ErrorKind::Io, error + "\n"))?;
            words.push(key.to_base64().to_string());
        }
        let socket = text("socket").map(PathBuf::from);
        Ok(Self { words, json: innermost.get_flag("json"), agent: text("agent"), socket })
    }

    #[cfg(not(unix))]
    pub(crate) fn run(self) -> Result<std::process::ExitCode, String> {
        Err("this system has no Unix sockets; write commands to the agent's standard input"
            .to_owned())
    }
}
