//! The commands of a running agent. They arrive on standard input and on the control socket.
//!
//! A new command needs a variant of [`Command`], a row in [`HELP`], an arm in [`parse_rest`] and
//! one in [`execute`]. Its answer is a variant of `output::report::Report`. The subcommand
//! `memberlist-agent COMMAND` is derived from the row.

mod arguments;
mod execute;
pub(crate) mod join;
mod keys;
mod serf;
pub(crate) mod state;

use self::arguments::Arguments;
use self::keys::KeysCommand;
use self::serf::SerfCommand;
use self::state::{STATE, StateCommand};

/// The command on a line.
#[derive(Debug)]
pub(crate) enum Command {
    Members,
    Info,
    Broadcast(String),
    Send { name: String, text: String, reliably: bool },
    Ping(String),
    Meta(String),
    State(StateCommand),
    Join(Vec<String>),
    Explain(String),
    Health,
    Stats,
    Settings,
    Set { field: String, value: String },
    Keys(KeysCommand),
    TlsReload,
    Serf(SerfCommand),
    Leave,
    Help,
    Quit,
}

/// A line that is not a valid command.
#[derive(Debug)]
pub(crate) struct BadCommand {
    /// The first word of the line, if that is a command.
    pub(crate) command: Option<&'static str>,
    pub(crate) text: String,
}

/// Every command with its description, in the order of the help.
pub(crate) const HELP: [(&str, &str); 37] = [
    ("members", "list the members, and those that left or failed"),
    ("info", "print the name, addresses, health and uptime of this node"),
    ("join ADDR...", "join a cluster through any of these members"),
    ("broadcast TEXT", "send a string to all members, best effort"),
    ("send NAME TEXT", "send a string to one member, reliably"),
    ("send-packet NAME TEXT", "send a string to one member in one packet, best effort"),
    ("ping NAME", "measure the round trip to a member"),
    ("meta [TEXT]", "set or clear this node's metadata"),
    ("state set KEY VALUE", "set a key of this node; KEY=VALUE... sets several at once"),
    ("state get [NAME [KEY]]", "print the state of all members, of one member, or one key"),
    ("state delete KEY...", "delete keys of this node, all at once"),
    ("state watch [PREFIX]", "print the keys of all members, and then each change"),
    ("explain NAME", "explain why a member is in its state"),
    ("health", "explain this node's health score"),
    ("stats", "print this node's counters"),
    ("settings", "print the current protocol settings"),
    ("set FIELD VALUE", "change a setting; \"set log FILTER\" changes the log filter (RUST_LOG)"),
    ("keys list", "list the keys of the cluster, and how many members have each"),
    ("keys install KEY", "add a key (base64) to all members, for decryption"),
    ("keys activate ID", "make all members encrypt with a key (fingerprint or base64)"),
    ("keys remove ID", "remove a key from all members; --force skips the safety checks"),
    ("keys rotate [KEY]", "replace all keys with a new key; --force locks out failed members"),
    ("keys give-up NAME...", "let rotations ignore these failed members, and lock them out"),
    ("keys ... --grace TIME", "rotate, but keep the old keys for members that return in time"),
    ("keys ... --file FILE", "read the KEY from a file"),
    ("keys ... --here", "install, activate or remove a key on this node only"),
    ("tls reload", "read the certificate files again (QUIC, TCP)"),
    ("event NAME [PAYLOAD]", "send an event to a Serf pool"),
    ("event --coalesce ...", "let handlers skip it if another with its name follows at once"),
    ("query NAME [PAYLOAD]", "ask all members of a Serf pool"),
    ("reachability", "find unreachable members of a Serf pool"),
    ("rtt NAME [NAME]", "estimate the round trip between two members of a Serf pool"),
    ("tags [KEY=VALUE]...", "change this member's Serf tags; KEY= deletes one"),
    ("force-leave NAME", "remove a failed member from a Serf pool; --prune deletes its record"),
    ("leave", "leave the cluster and keep running; \"join\" returns"),
    ("help", "print this list"),
    ("quit", "leave the cluster and exit"),
];

/// The longest unknown word that an error repeats, in bytes. Keys are longer, and not repeated.
const MAX_ECHO_BYTES: usize = 16;

/// Parses a line: words, or a JSON list of strings. Returns `None` if it is blank.
pub(crate) fn parse(line: &str) -> Result<Option<Command>, BadCommand> {
    if !line.trim_start().starts_with('[') {
        return parse_arguments(Arguments::of_line(line));
    }
    let items: Vec<String> = serde_json::from_str(line).map_err(|_| BadCommand {
        command: None,
        text: "a line that starts with [ must be a JSON list of strings".to_owned(),
    })?;
    parse_arguments(Arguments::List(&items))
}

fn parse_arguments(mut arguments: Arguments<'_>) -> Result<Option<Command>, BadCommand> {
    let Some(word) = arguments.word() else { return Ok(None) };
    let mut commands = HELP.iter().filter_map(|(usage, _)| usage.split(' ').next());
    let Some(command) = commands.find(|command| *command == word) else {
        let echo = if word.len() <= MAX_ECHO_BYTES { format!(" {word:?}") } else { String::new() };
        let text = format!("unknown command{echo}; \"help\" lists the commands");
        return Err(BadCommand { command: None, text });
    };
    let parsed = match SerfCommand::parse(command, arguments) {
        Some(parsed) => parsed.map(Command::Serf),
        None => parse_rest(command, arguments),
    };
    parsed.map(Some).map_err(|text| BadCommand { command: Some(command), text })
}

fn parse_rest(command: &str, mut rest: Arguments<'_>) -> Result<Command, String> {
    let required = |value: Option<&str>, what: &str| match value {
        None | Some("") => Err(format!("{command} needs {what}")),
        Some(value) => Ok(value.to_owned()),
    };
    Ok(match (command, &rest.words()[..]) {
        ("broadcast", _) => Command::Broadcast(required(Some(&rest.text()), "TEXT")?),
        ("meta", _) => Command::Meta(rest.text()),
        // A script may have quoted both arguments together.
        ("send" | "send-packet" | "set", [both]) if both.trim().contains(' ') => {
            parse_rest(command, Arguments::of_line(both))?
        }
        ("send" | "send-packet", _) => Command::Send {
            reliably: command == "send",
            name: required(rest.word(), "NAME and TEXT")?,
            text: required(Some(&rest.text()), "TEXT after NAME")?,
        },
        ("set", _) => Command::Set {
            field: required(rest.word(), "FIELD and VALUE")?,
            value: required(Some(rest.text().trim_end()), "VALUE after FIELD")?,
        },
        ("ping", [] | [_]) => Command::Ping(required(rest.word(), "NAME")?),
        ("explain", [] | [_]) => Command::Explain(required(rest.word(), "NAME")?),
        // An address has no spaces, so one item may contain several.
        ("join", _) => {
            let seeds = required(Some(rest.text().trim()), "at least one ADDR")?;
            Command::Join(seeds.split_whitespace().map(str::to_owned).collect())
        }
        (STATE, _) => Command::State(StateCommand::parse(rest)?),
        // A name or a path may contain spaces. Otherwise a script may have quoted several words
        // together.
        ("keys", words)
            if words.first() == Some(&"give-up")
                || words.iter().any(|word| word.starts_with("--file")) =>
        {
            Command::Keys(KeysCommand::parse(words)?)
        }
        ("keys", _) => {
            Command::Keys(KeysCommand::parse(&rest.text().split_whitespace().collect::<Vec<_>>())?)
        }
        ("tls", ["reload"]) => Command::TlsReload,
        ("tls", words) if words.first() != Some(&"reload") => {
            return Err("tls needs reload".to_owned());
        }
        ("members", []) => Command::Members,
        ("info", []) => Command::Info,
        ("health", []) => Command::Health,
        ("stats", []) => Command::Stats,
        ("settings", []) => Command::Settings,
        ("leave", []) => Command::Leave,
        ("quit", []) => Command::Quit,
        ("help", []) => Command::Help,
        _ => return Err(format!("{command}: too many arguments")),
    })
}
