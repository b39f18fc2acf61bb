//! The commands on standard input.

use crate::keys::KeysCommand;
use crate::serf::SerfCommand;

/// The command on a line.
#[derive(Debug)]
pub(crate) enum Command {
    Members,
    Info,
    Broadcast(String),
    Send { name: String, text: String, reliably: bool },
    Ping(String),
    Meta(String),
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
pub(crate) const HELP: [(&str, &str); 29] = [
    ("members", "list the members, and those that left or failed"),
    ("info", "print the name, addresses, health and uptime of this node"),
    ("join ADDR...", "join a cluster through any of these members"),
    ("broadcast TEXT", "send a text to all members, best effort"),
    ("send NAME TEXT", "send a text to one member, reliably"),
    ("send-packet NAME TEXT", "send a text to one member in one packet, best effort"),
    ("ping NAME", "measure the round trip to a member"),
    ("meta [TEXT]", "change the meta of this node, or delete it"),
    ("explain NAME", "explain why a member is in its state"),
    ("health", "explain the health score of this node"),
    ("stats", "print the counters of this node"),
    ("settings", "print the present settings of the protocol"),
    ("set FIELD VALUE", "change a setting; \"set log FILTER\" changes the log filter (RUST_LOG)"),
    ("keys list", "list the keys of the cluster, and how many members have each"),
    ("keys install KEY", "add a key (base64) to all members, for decryption"),
    ("keys activate ID", "make all members encrypt with a key (fingerprint or base64)"),
    ("keys remove ID", "remove a key from all members; --force skips the checks of a step"),
    ("keys rotate [KEY]", "replace all keys by a new key; --force locks out failed members"),
    ("keys ... --here", "install, activate or remove a key on this node only"),
    ("tls reload", "read the certificate files again (QUIC, TCP)"),
    ("event NAME [PAYLOAD]", "send an event to a Serf pool"),
    ("query NAME [PAYLOAD]", "ask all members of a Serf pool"),
    ("reachability", "find members of a Serf pool that no message reaches"),
    ("rtt NAME [NAME]", "estimate the round trip between two members of a Serf pool"),
    ("tags [KEY=VALUE]...", "change the tags of this member of a Serf pool; KEY= deletes one"),
    ("force-leave NAME", "remove a failed member from a Serf pool; --prune deletes its record"),
    ("leave", "leave the cluster and keep running; \"join\" returns"),
    ("help", "print this list"),
    ("quit", "leave the cluster and exit"),
];

/// The longest unknown word that an error repeats, in bytes. Keys are longer, and not repeated.
const MAX_ECHO_BYTES: usize = 16;

/// Parses a line. Returns `None` if it is blank.
pub(crate) fn parse(line: &str) -> Result<Option<Command>, BadCommand> {
    let (word, rest) = split_word(line);
    if word.is_empty() {
        return Ok(None);
    }
    let Some(command) =
        HELP.iter().map(|(usage, _)| split_word(usage).0).find(|command| *command == word)
    else {
        let echo = match word.len() <= MAX_ECHO_BYTES {
            true => format!(" {word:?}"),
            false => String::new(),
        };
        let text = format!("unknown command{echo}; \"help\" lists the commands");
        return Err(BadCommand { command: None, text });
    };
    if let Some(parsed) = SerfCommand::parse(command, rest) {
        let parsed = parsed.map_err(|text| BadCommand { command: Some(command), text });
        return parsed.map(|command| Some(Command::Serf(command)));
    }
    // Spaces inside and at the end belong to TEXT.
    let text = || required(command, rest, "TEXT").map(str::to_owned);
    Ok(Some(match command {
        "broadcast" => Command::Broadcast(text()?),
        "meta" => Command::Meta(rest.to_owned()),
        "send" | "send-packet" => {
            let (name, text) = split_word(rest);
            Command::Send {
                reliably: command == "send",
                name: required(command, name, "NAME and TEXT")?.to_owned(),
                text: required(command, text, "TEXT after NAME")?.to_owned(),
            }
        }
        "set" => {
            let (field, value) = split_word(rest);
            Command::Set {
                field: required(command, field, "FIELD and VALUE")?.to_owned(),
                value: required(command, value.trim_end(), "VALUE after FIELD")?.to_owned(),
            }
        }
        "ping" | "explain" => {
            let (name, more) = split_word(required(command, rest, "NAME")?);
            no_more_words(command, more)?;
            let name = name.to_owned();
            if command == "ping" { Command::Ping(name) } else { Command::Explain(name) }
        }
        "join" => {
            let seeds = required(command, rest, "at least one ADDR")?;
            Command::Join(seeds.split_whitespace().map(str::to_owned).collect())
        }
        "keys" => {
            let bad = |text| BadCommand { command: Some(command), text };
            Command::Keys(KeysCommand::parse(rest).map_err(bad)?)
        }
        "tls" => match split_word(rest) {
            ("reload", more) => {
                no_more_words(command, more)?;
                Command::TlsReload
            }
            _ => {
                let text = "tls needs reload".to_owned();
                return Err(BadCommand { command: Some(command), text });
            }
        },
        _ => {
            no_more_words(command, rest)?;
            match command {
                "members" => Command::Members,
                "info" => Command::Info,
                "health" => Command::Health,
                "stats" => Command::Stats,
                "settings" => Command::Settings,
                "leave" => Command::Leave,
                "quit" => Command::Quit,
                _ => Command::Help,
            }
        }
    }))
}

/// Splits a line into its first word and the rest, without the spaces between them.
fn split_word(line: &str) -> (&str, &str) {
    let line = line.trim_start();
    let end = line.find(char::is_whitespace).unwrap_or(line.len());
    let (word, rest) = line.split_at(end);
    (word, rest.trim_start())
}

fn required<'a>(command: &'static str, rest: &'a str, what: &str) -> Result<&'a str, BadCommand> {
    match rest.is_empty() {
        false => Ok(rest),
        true => Err(BadCommand { command: Some(command), text: format!("{command} needs {what}") }),
    }
}

/// Fails if words are left.
fn no_more_words(command: &'static str, rest: &str) -> Result<(), BadCommand> {
    match rest.is_empty() {
        true => Ok(()),
        false => {
            Err(BadCommand { command: Some(command), text: format!("{command}: too many words") })
        }
    }
}
