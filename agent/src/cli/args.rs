//! The flags of `memberlist-agent run` and `memberlist-agent serf`, and the settings that result from them.

use std::ffi::OsString;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::PossibleValue;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory, FromArgMatches, Parser, ValueEnum};
use memberlist::address::{JoinAddress, split_lists};
use memberlist::any_transport::TransportTuning;
use memberlist::{Config, NodeId, TransportConfig};
use tracing::warn;

use super::config_file::{self, ConfigFile};
use super::security::Security;
use super::serf::{self, SerfFlags};
use super::tls::TlsFlags;
use super::wire::Wire;
use super::{address, given};
use crate::commands::HELP;
use crate::http::exporter::Naming;
use crate::node::tls::TlsFiles;
use crate::node::transport::{TransportKind, TransportSettings};
use crate::output::sanitize::{clean, without_keys};
use crate::serf::tags::{Tag, TagsFile};
use crate::version::VERSION;

/// The exit status for invalid flags. `clap` uses the same.
const BAD_FLAGS: u8 = 2;

/// The flags that only change the library's `Config`. `--print-config` shows them there, and not in `agent`.
const IN_CONFIG: [&str; 16] = [
    "accept_v0",
    "delegate_versions",
    "join_key_file",
    "keyring",
    "label",
    "meta",
    "no_compress",
    "no_encrypt_outgoing",
    "no_label_outgoing",
    "no_require_label",
    "no_verify_incoming",
    "preset",
    "protocol_version",
    "tag",
    "wire",
    "zone",
];

/// Runs one member of a cluster, for a terminal or a script.
#[derive(Parser, Debug)]
#[command(name = "agent", bin_name = "memberlist-agent run", version = VERSION, args_override_self = true)]
#[command(after_help = after_help())]
pub(crate) struct Args {
    /// The name of this node, unique in the cluster: one word of 1 to 255 bytes
    #[arg(long)]
    name: Option<String>,

    /// Read settings from a TOML or JSON file: the fields of the library's Config, those of the protocol in
    /// [protocol], its TransportConfig in [transport], and these flags in [agent]. Flags on the command line win
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Print all resulting settings as such a file, and exit
    #[arg(long)]
    pub(crate) print_config: bool,

    /// The transport; the same on all nodes
    #[arg(long, value_enum, default_value_t = TransportKind::Net)]
    transport: TransportKind,

    /// The address to listen at. The default port is 7946, and port 0 chooses a free one
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = address::parse_bind)]
    bind: Option<SocketAddr>,

    /// The address at which other nodes reach this one, behind NAT or a port mapping. Without a port, or with
    /// port 0, it has the bound port
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = address::parse_advertise)]
    advertise: Option<SocketAddr>,

    /// A running member to join, as [name/]host[:port]. Can be repeated, or list several with commas. The agent retries while it is alone,
    /// contacts it from time to time to heal splits, and resolves host names again each time
    #[arg(long, value_name = "ADDR")]
    pub(crate) join: Vec<String>,

    /// The timing: one data centre (lan), several regions (wan), or one machine (local)
    #[arg(long, value_enum)]
    preset: Option<Preset>,

    /// A string that this node announces to all members
    #[arg(long, value_name = "TEXT")]
    meta: Option<String>,

    /// The zone of this node, such as eu-west-1a. If all members name theirs, most traffic stays in its zone
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,

    /// Print one JSON object per line
    #[arg(long)]
    pub(crate) json: bool,

    /// Serve a status page at http://ADDR:PORT/, metrics for Prometheus at /metrics, and probes at /healthz and
    /// /readyz. Port 0 chooses a free port, and `[::]` stands for all addresses of IPv4 and IPv6.
    /// The page is read-only and has NO AUTHENTICATION: anybody who can connect sees the names, addresses
    /// and meta of all members. Prefer 127.0.0.1
    #[arg(long, value_name = "ADDR:PORT", value_parser = address::parse_with_port)]
    pub(crate) http: Option<SocketAddr>,

    /// The control socket of this agent, for "memberlist-agent members" and other commands. Only
    /// the user of the agent and root can use it. Default: a file that these commands find
    #[arg(long, value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,

    /// Add units and _total to the names of metrics, as Prometheus recommends
    #[arg(long)]
    recommended_metric_names: bool,

    #[command(flatten)]
    tls: TlsFlags,

    #[command(flatten)]
    security: Security,

    #[command(flatten)]
    pub(crate) wire: Wire,

    #[command(flatten)]
    pub(crate) serf: SerfFlags,

    /// Whether the node is a member of a Serf pool.
    #[arg(skip)]
    pub(crate) is_serf: bool,

    /// The given flags, also those from the settings file.
    #[arg(skip)]
    given: toml::Table,

    /// The contents of the settings file.
    #[arg(skip)]
    file: Option<ConfigFile>,
}

fn is_word(text: &str) -> bool {
    !text.chars().any(|c| c.is_whitespace() || c.is_control())
}

/// Returns what is wrong with a name. Commands separate names by spaces.
fn name_error(name: &String) -> Option<String> {
    match NodeId::new(name) {
        Err(error) => Some(format!("--name: {error}")),
        Ok(_) if is_word(name) => None,
        Ok(_) => Some(format!(
            "--name {name:?}: a name is one word, without spaces or control characters"
        )),
    }
}

/// Checks an entry of `--join`. Resolves no names.
fn check_join(seed: &str, default_port: u16) -> Result<(), String> {
    let address =
        JoinAddress::parse(seed, default_port).map_err(|error| format!("--join: {error}"))?;
    if is_word(address.host()) {
        Ok(())
    } else {
        Err(format!(
            "--join {seed:?}: a host has no spaces or control characters; separate several seeds by commas"
        ))
    }
}

/// The settings of a node and of its transport.
pub(crate) struct Settings {
    pub(crate) config: Config,
    pub(crate) transport: TransportSettings,
}

#[derive(Clone, Copy, ValueEnum, Debug)]
enum Preset {
    Lan,
    Wan,
    Local,
}

/// The reason why the command line starts no task.
pub(crate) enum Refusal {
    /// The flags or settings are invalid. The text is one line.
    Bad(String),
    /// The user requested the help or the version.
    Asked(clap::Error),
}

impl Args {
    /// Reads and checks the flags, with the files that they name. Prints warnings about the options of a Serf agent.
    pub(crate) fn read(given: &[OsString], is_serf: bool) -> Result<Self, Refusal> {
        let parse = |from_file: &[OsString]| {
            let command = if is_serf { Self::serf_command() } else { Self::command() };
            let flags = from_file.iter().chain(given);
            let matches = command.clone().no_binary_name(true).try_get_matches_from(flags)?;
            let given = given::table(&command, &matches);
            Self::from_arg_matches(&matches).map(|args| Self { given, ..args })
        };
        let mut args = parse(&[])?;
        if let Some(file) = args.read_file(is_serf).map_err(Refusal::bad)? {
            args = parse(&file.flags)?;
            args.name = args.name.or_else(|| file.name().map(str::to_owned));
            args.file = Some(file);
        }
        args.is_serf = is_serf;
        if let Some(path) = args.serf.tags_file.as_ref().filter(|_| is_serf) {
            args.wire.tags = Tag::all(TagsFile::read(path).map_err(Refusal::bad)?);
        }
        args.check().map_err(Refusal::bad)?;
        Ok(args)
    }

    /// Returns the flags under the name `serf`.
    pub(crate) fn serf_command() -> Command {
        let about = "Run one member of a Serf pool, with event handlers";
        Self::command().bin_name("memberlist-agent serf").about(about)
    }

    fn read_file(&self, is_serf: bool) -> Result<Option<ConfigFile>, String> {
        let mut of_serf = self.serf.config_paths();
        of_serf.extend(self.config.clone().filter(|path| serf::config::is_of_serf(path)));
        if is_serf && !of_serf.is_empty() {
            let given = serf::config::CommandLine {
                bind: self.bind,
                has_join: !self.join.is_empty(),
                has_key: self.security.has_key(),
            };
            let (file, warnings) = serf::config::read(&of_serf, given)?;
            for warning in warnings {
                // If standard error is closed, the warning cannot be reported.
                let _ = writeln!(std::io::stderr(), "warning: {warning}");
            }
            return Ok(Some(file));
        }
        let known = Vec::from_iter(Self::command().get_arguments().filter_map(given::name_in_file));
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        self.config.as_ref().map(|path| ConfigFile::read(path, &known)).transpose()
    }

    fn check(&self) -> Result<(), String> {
        self.security.check(self.file.is_some())?;
        self.tls.check(self.transport, self.file.is_some() || !self.security.is_keyless())?;
        self.check_serf()?;
        let missing =
            |what: &str| format!("{what} is missing on the command line and in the settings file");
        let mut errors = Vec::new();
        errors.extend(self.name.as_ref().map_or_else(|| Some(missing("--name")), name_error));
        errors.extend(self.bind.is_none().then(|| missing("--bind")));
        if !errors.is_empty() && self.has_empty_file() {
            errors.push(format!("--config {}: the file is empty", self.config_path()));
        }
        let config = match self.plain_config() {
            Ok(config) if errors.is_empty() => config,
            read => {
                errors.extend(read.err());
                return Err(errors.join("; "));
            }
        };
        let (len, limit) = (config.meta.len(), config.protocol.max_meta_bytes);
        if len > limit {
            let flag = if self.wire.meta().is_some() { "--tag" } else { "--meta" };
            return Err(format!("{flag}: {len} bytes are over the limit of {limit}"));
        }
        for seed in &split_lists(&self.join) {
            check_join(seed, config.default_port)?;
        }
        match self.advertise {
            Some(addr) if addr.ip().is_unspecified() || addr.ip().is_multicast() => {
                Err(format!("--advertise {addr}: this is not the address of a single node"))
            }
            _ => Ok(()),
        }
    }

    fn check_serf(&self) -> Result<(), String> {
        let misfit = if self.is_serf {
            self.wire.unfit_for_serf().map(|flag| (flag.to_owned(), "does not fit"))
        } else {
            self.serf.any_of(&self.given).map(|flag| (flag, "works only with"))
        };
        match misfit {
            Some((flag, what)) => Err(format!("{flag} {what} `memberlist-agent serf`")),
            None if self.is_serf && self.meta.is_some() => {
                Err("--meta: the meta of a member of a Serf pool has its tags; use --tag"
                    .to_owned())
            }
            None => Ok(()),
        }
    }

    /// Returns the settings of the node. Reads the certificates and the keyring file, and creates a missing keyring
    /// file.
    pub(crate) fn settings(&self) -> Result<Settings, Refusal> {
        if self.has_empty_file() {
            warn!(file = %self.config_path(), "the settings file is empty");
        }
        let transport = self.transport_settings().map_err(Refusal::bad)?;
        let mut config = self.plain_config().map_err(Refusal::bad)?;
        self.security.apply(&mut config).map_err(Refusal::bad)?;
        self.wire.apply(&mut config);
        // The settings file may already have some of these seeds.
        for seed in &self.join {
            if !config.seeds.contains(seed) {
                config.seeds.push(seed.clone());
            }
        }
        Ok(Settings { config, transport })
    }

    /// The path of the settings file, for messages.
    fn config_path(&self) -> String {
        let path = self.config.clone().or_else(|| self.serf.config_paths().pop());
        path.unwrap_or_default().display().to_string()
    }

    fn has_empty_file(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.is_empty)
    }

    /// Returns the name of the node. If it is missing, `check` reports that, and a placeholder lets it check the other
    /// settings too.
    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or("a")
    }

    pub(crate) fn metric_naming(&self) -> Naming {
        if self.recommended_metric_names { Naming::Recommended } else { Naming::Plain }
    }

    /// Returns the address to listen at. After `check`, the flag is never missing.
    pub(crate) fn bind(&self) -> SocketAddr {
        self.bind.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 0)))
    }

    /// Returns the settings without the flags of [`Security`] and of [`Wire`], except for tags.
    fn plain_config(&self) -> Result<Config, String> {
        let name = self.name();
        let mut config = match (&self.file, self.preset.unwrap_or(Preset::Lan)) {
            (Some(file), _) => {
                let named = self.config_path();
                let preset = self.preset.and_then(|preset| preset.to_possible_value());
                let preset = preset.as_ref().map(PossibleValue::get_name);
                file.config(name, preset, &self.security.first_keys())
                    .map_err(|error| format!("--config {named}: {error}"))?
            }
            (None, Preset::Lan) => Config::lan(name),
            (None, Preset::Wan) => Config::wan(name),
            (None, Preset::Local) => Config::local(name),
        };
        let meta = self.wire.meta().or_else(|| self.meta.clone().map(String::into_bytes));
        if let Some(meta) = meta {
            config.meta = meta.into();
        }
        if let Some(zone) = &self.zone {
            config.protocol.zone.clone_from(zone);
            let errors =
                config.protocol.validate().err().into_iter().flat_map(|error| error.faults);
            if let Some(error) = errors.into_iter().find(|error| error.field == "zone") {
                return Err(format!("--zone {zone:?}: a zone {}", error.rule));
            }
        }
        Ok(config)
    }

    /// Returns the entries of the `agent` table: the given flags whose effect is not in the library's `Config`.
    fn agent_table(&self) -> toml::Table {
        let mut table = self.given.clone();
        table.retain(|name, _| !IN_CONFIG.contains(&name));
        if self.is_serf && self.serf.tags_file.is_none() {
            table.insert("tag".to_owned(), self.wire.tag_flags().into());
        }
        table
    }

    /// Prints the settings that result from the flags and the settings file.
    pub(crate) fn print_config(&self) -> Result<ExitCode, Refusal> {
        let mut config = self.plain_config().map_err(Refusal::bad)?;
        self.security.apply(&mut config).map_err(Refusal::bad)?;
        self.wire.apply(&mut config);
        if self.is_serf {
            config = self.serf.config(config, self.wire.tags()).memberlist;
            // The flag has them.
            config.meta = Default::default();
        }
        let text = config_file::as_toml(&config, &self.tuning(), self.agent_table())
            .map_err(Refusal::bad)?;
        let mut output = std::io::stdout().lock();
        write!(output, "{text}")
            .and_then(|()| output.flush())
            .map_err(|error| Refusal::bad(format!("could not write the settings: {error}")))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the transport's limits and timeouts, which only the settings file can have.
    fn tuning(&self) -> TransportTuning {
        let mut tuning = self.file.as_ref().map(|file| file.tuning.clone()).unwrap_or_default();
        // The first address has become the flag `--bind`. Another value of it overrides the list.
        tuning.bind_addrs.take_if(|addrs| addrs.first().is_some_and(|addr| *addr != self.bind()));
        tuning
    }

    fn transport_settings(&self) -> Result<TransportSettings, String> {
        let mut config = TransportConfig::new(self.transport.into(), self.bind());
        config.advertise_addr = self.advertise;
        config.shows_crashes = self.tls.show_crashes;
        config.tuning = self.tuning();
        let load = |files: TlsFiles| files.load().map(|tls| (tls, files));
        Ok(TransportSettings { config, tls: self.tls.files(self.name()).map(load).transpose()? })
    }
}

impl From<clap::Error> for Refusal {
    fn from(error: clap::Error) -> Self {
        if error.use_stderr() { Self::Bad(first_paragraph(&error)) } else { Self::Asked(error) }
    }
}

impl Refusal {
    pub(crate) fn bad(text: String) -> Self {
        Self::Bad(format!("error: {}", clean(&without_keys(&text))))
    }

    /// Prints an error to standard error, or help to standard output. Returns the exit status.
    pub(crate) fn print(self) -> ExitCode {
        // If this output fails, there is no other place for the error.
        match self {
            Self::Bad(line) => {
                let _ = writeln!(std::io::stderr(), "{line}");
                ExitCode::from(BAD_FLAGS)
            }
            Self::Asked(error) => {
                let _ = error.print();
                ExitCode::SUCCESS
            }
        }
    }
}

/// Returns the error of `clap` as one line, without tips and usage. Keys are masked. A value without a flag is not
/// repeated, because it may be a part of a key.
fn first_paragraph(error: &clap::Error) -> String {
    let invalid = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(arg)) => arg.as_str(),
        _ => "",
    };
    if error.kind() == ErrorKind::UnknownArgument && !invalid.starts_with('-') {
        return "error: found a value without a flag; try --help".to_owned();
    }
    let text = error.to_string();
    let paragraph = text.split("\n\n").next().unwrap_or(&text);
    let words: Vec<&str> = paragraph.split_whitespace().collect();
    format!("{}; try --help", clean(&without_keys(&words.join(" "))))
}

fn after_help() -> String {
    let mut help =
        "The running agent reads these commands from standard input, one per line:\n".to_owned();
    for (command, what) in HELP {
        help.push_str(&format!("  {command:<22} {what}\n"));
    }
    help
}
