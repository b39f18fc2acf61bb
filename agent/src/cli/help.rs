//! The list of subcommands, shell completions and the manual page.

use std::io::Write;
use std::process::ExitCode;

use clap::{Command, CommandFactory, Parser};
use clap_complete::Shell;

use super::args::Args;
use super::certs::Certs;
use super::security::Keygen;
use crate::control::remote;

/// Prints a file that packages install with the program.
#[derive(Parser, Debug)]
#[command(name = "memberlist-agent")]
pub(crate) enum Print {
    /// Print a completion script
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the manual page
    Man,
    /// Print the list of subcommands.
    #[command(skip)]
    Overview,
}

/// The names of the subcommands in [`Print`].
pub(crate) const PRINTS: [&str; 2] = ["completions", "man"];

const PROGRAM: &str = "memberlist-agent";

/// Returns the subcommands that need no running agent.
fn local_subcommands() -> Vec<Command> {
    let named = |name: &'static str, command: Command| command.name(name).bin_name(name);
    let mut all = vec![
        named("run", Args::command())
            .about("Run one member of a cluster; the word `run` is optional"),
        named("serf", Args::serf_command()),
        named("keygen", Keygen::command()).about("Print a new key"),
        // Completions find `revoke` by the full name of its parent.
        Certs::command().name("certs").about("Make or revoke certificates for development"),
    ];
    all.extend(Print::command().get_subcommands().cloned());
    all
}

pub(crate) fn subcommands() -> Vec<Command> {
    local_subcommands().into_iter().chain(remote::subcommands()).collect()
}

/// Returns the subcommands with their descriptions, one a line.
fn list() -> String {
    let lines = |commands: Vec<Command>| -> String {
        let line = |command: &Command| {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            format!("  {:<13} {about}\n", command.get_name())
        };
        commands.iter().map(line).collect()
    };
    let local = lines(local_subcommands());
    let remote = lines(remote::subcommands().collect());
    format!("Commands:\n{local}\nCommands for a running agent:\n{remote}")
}

/// Returns the help of the program itself.
fn overview() -> String {
    format!(
        "Usage: {PROGRAM} COMMAND [FLAGS]\n       {PROGRAM} --name a --bind 0.0.0.0 --join-key-file cluster.key --join 10.0.0.1\n\n{}\n\
         `{PROGRAM} COMMAND --help` lists the flags of a command, and --version prints the version.",
        list()
    )
}

/// Corrects the script for bash. `clap_complete` 4.6 writes the labels of subcommands in two ways
/// if the name of the program has a hyphen, so the script would never find them
/// (clap-rs/clap#6421).
fn with_equal_labels(script: &[u8]) -> Vec<u8> {
    let script = String::from_utf8_lossy(script);
    script.replace("memberlist__subcmd__agent", "memberlist__agent").into_bytes()
}

impl Print {
    /// Prints the text.
    pub(crate) fn print(self) -> Result<ExitCode, String> {
        let flags = Args::command().name(PROGRAM).bin_name(PROGRAM);
        let mut text = Vec::new();
        match self {
            Self::Completions { shell } => {
                let mut whole = flags.subcommands(subcommands());
                clap_complete::generate(shell, &mut whole, PROGRAM, &mut text);
                if shell == Shell::Bash {
                    text = with_equal_labels(&text);
                }
            }
            Self::Overview => text = (overview() + "\n").into(),
            Self::Man => {
                // As subcommands of the page, they would refer to pages of their own.
                let page = clap_mangen::Man::new(flags.after_help(list()));
                page.render(&mut text).map_err(|error| error.to_string())?;
            }
        }
        let mut output = std::io::stdout().lock();
        let written = output.write_all(&text).and_then(|()| output.flush());
        written.map_err(|error| format!("could not write the output: {error}"))?;
        Ok(ExitCode::SUCCESS)
    }
}
