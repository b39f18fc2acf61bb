//! The command line and the settings file. [`Task`] chooses the subcommand.
//!
//! A new flag is a field in [`args`], or in its group: [`security`], [`tls`], [`wire`] or [`serf`].
//! [`config_file`] accepts it in the table `agent` without further code, and [`given`] lists it for
//! `--print-config`. [`settings`] applies it to the library's tables.

mod address;
pub(crate) mod args;
mod certs;
mod config_file;
mod conflicts;
mod file_flags;
mod given;
mod help;
mod print_config;
pub(crate) mod refusal;
mod security;
mod serf;
pub(crate) mod settings;
mod tls;
mod wire;

use std::ffi::OsString;

use clap::{CommandFactory, Parser};

use self::args::Args;
use self::certs::Certs;
use self::help::{PRINTS, Print};
use self::refusal::Refusal;
use self::security::Keygen;
use self::serf::spelling;
use crate::control::remote::Remote;
use crate::output::sanitize::is_likely_key;

/// The task that the command line requests.
pub(crate) enum Task {
    Run(Box<Args>),
    Keygen(Keygen),
    Certs(Certs),
    /// A command for a running agent.
    Remote(Remote),
    /// The list of subcommands, completions or the manual page.
    Print(Print),
    PrintConfig(Box<Args>),
}

impl Task {
    /// Reads and checks the command line. No socket is opened yet.
    pub(crate) fn read() -> Result<Self, Refusal> {
        let mut words: Vec<OsString> =
            std::env::args_os().skip(1).map(without_leading_dash).collect();
        if words.first().is_some_and(|first| first == "help") {
            words.remove(0);
            words.push("--help".into());
        }
        Self::parse(&words).map_err(|refusal| {
            let flags = Args::command();
            let is_own = |name: &str| {
                name == "prune" || flags.get_arguments().any(|flag| flag.get_long() == Some(name))
            };
            match (&refusal, spelling::error(&words, Remote::parse(&words).is_some(), is_own)) {
                (Refusal::Bad(_), Some(error)) => Refusal::bad(error),
                _ => refusal,
            }
        })
    }

    fn parse(words: &[OsString]) -> Result<Self, Refusal> {
        if let Some(remote) = Remote::parse(words) {
            return Ok(Self::Remote(remote?));
        }
        let args = match &*words.first().map(|first| first.to_string_lossy()).unwrap_or_default() {
            "--help" | "-h" => return Ok(Self::Print(Print::Overview)),
            "keygen" => return Ok(Self::Keygen(Keygen::try_parse_from(words)?)),
            "certs" => {
                let certs = Certs::try_parse_from(words)?;
                certs.check().map_err(Refusal::bad)?;
                return Ok(Self::Certs(certs));
            }
            first if PRINTS.contains(&first) => {
                let program = OsString::from("memberlist-agent");
                return Ok(Self::Print(Print::try_parse_from(
                    [&program].into_iter().chain(words),
                )?));
            }
            "serf"
                if words.get(1).is_some_and(|next| !next.as_encoded_bytes().starts_with(b"-")) =>
            {
                let text = "`memberlist-agent serf` replaces `serf agent`, and takes only flags; \
                            for other commands, leave out `serf`";
                return Err(Refusal::bad(text.to_owned()));
            }
            first @ ("run" | "serf") => Args::read(&words[1..], first == "serf")?,
            first if first.is_empty() || first.starts_with('-') => Args::read(words, false)?,
            first => return Err(unknown_command(first)),
        };
        let args = Box::new(args);
        Ok(if args.print_config { Self::PrintConfig(args) } else { Self::Run(args) })
    }
}

/// Converts a key in URL-safe base64 to the standard alphabet if it begins with a dash, and so
/// looks like a flag.
fn without_leading_dash(word: OsString) -> OsString {
    match word.to_str() {
        Some(key) if key.starts_with('-') && is_likely_key(key) => {
            key.replace('-', "+").replace('_', "/").into()
        }
        _ => word,
    }
}

/// The word may be a part of a key, so the error does not repeat it.
fn unknown_command(word: &str) -> Refusal {
    let subcommands = help::subcommands();
    let likeness = |name: &str| strsim::jaro_winkler(&word.to_lowercase(), name);
    let alike = subcommands.iter().map(clap::Command::get_name).filter(|it| likeness(it) >= 0.8);
    Refusal::bad(match alike.max_by(|a, b| likeness(a).total_cmp(&likeness(b))) {
        _ if word == "agent" => {
            "unknown command; `serf agent` is `memberlist-agent serf`".to_owned()
        }
        Some(name) => format!("unknown command; did you mean `{name}`?"),
        None => "unknown command; --help lists the commands".to_owned(),
    })
}
