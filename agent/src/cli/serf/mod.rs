//! The flags of `memberlist-agent serf`.
//!
//! [`config`] translates the configuration files of a Serf agent, and [`spelling`] names the
//! replacements of its flags.

pub(super) mod config;
pub(super) mod spelling;

use std::path::PathBuf;

use memberlist_serf::Tags;

use super::given::name_in_file;
use crate::serf::handlers::Handler;

/// The flags that only a member of a Serf pool has.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Serf pools, with `memberlist-agent serf`")]
pub(crate) struct SerfFlags {
    /// Run a script for events of the pool, as [TYPE[,TYPE...]=]SCRIPT, in the way of Serf. Can be
    /// repeated. Types: member-join, member-leave, member-failed, member-update, member-reap, user,
    /// user:NAME, query, query:NAME
    #[arg(long, value_name = "[TYPE=]SCRIPT")]
    event_handler: Vec<Handler>,

    /// Store the live members in this file, and join them again after a restart
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,

    /// Also report events that were sent before this node joined
    #[arg(long)]
    replay: bool,

    /// Read the JSON configuration of a Serf agent. Can be repeated. Flags on the command line win
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    config_file: Vec<PathBuf>,

    /// Read all .json files of a directory as --config-file does, in the order of their names and
    /// after those files
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    config_dir: Vec<PathBuf>,

    /// Load tags from this JSON file, and save changes to it
    #[arg(long, value_name = "FILE", conflicts_with = "tags")]
    pub(crate) tags_file: Option<PathBuf>,

    /// How long a member that has left is listed. Default: 24h
    #[arg(long, value_name = "DURATION")]
    tombstone_timeout: Option<humantime::Duration>,

    /// Keep running if most members list another node under this name
    #[arg(long)]
    no_name_resolution: bool,

    /// Maximum size of an event's name and payload. Default: 512
    #[arg(long, value_name = "BYTES")]
    max_event_bytes: Option<u32>,

    /// Maximum query size. Default: 1024
    #[arg(long, value_name = "BYTES")]
    max_query_bytes: Option<u32>,

    /// Maximum query response size. Default: 1024
    #[arg(long, value_name = "BYTES")]
    max_answer_bytes: Option<u32>,
}

impl SerfFlags {
    /// Returns one of these flags, if any is among the given ones.
    pub(crate) fn any_of(&self, given: &toml::Table) -> Option<String> {
        let own = <Self as clap::Args>::augment_args(clap::Command::new("serf"));
        let is_given =
            |flag: &&clap::Arg| name_in_file(flag).is_some_and(|name| given.contains_key(&name));
        let name = own.get_arguments().find(is_given).and_then(clap::Arg::get_long);
        let name = name.or(self.config_file.first().map(|_| "config-file"));
        let name = name.or(self.config_dir.first().map(|_| "config-dir"))?;
        Some(format!("--{name}"))
    }

    /// Returns the configuration files and directories of a Serf agent.
    pub(crate) fn config_paths(&self) -> Vec<PathBuf> {
        [&self.config_file[..], &self.config_dir].concat()
    }

    pub(crate) fn handlers(&self) -> &[Handler] {
        &self.event_handler
    }

    /// Returns the settings of a member with these tags.
    pub(crate) fn config(&self, config: memberlist::Config, tags: Tags) -> memberlist_serf::Config {
        let mut config = memberlist_serf::Config::with(config);
        config.tags = tags;
        config.snapshot.clone_from(&self.snapshot);
        // Each stop of the agent is a leave, and each start should bring it back.
        config.rejoin_after_leave = true;
        config.ignore_old_events = !self.replay;
        config.resolve_name_conflicts = !self.no_name_resolution;
        config.tombstone_timeout =
            self.tombstone_timeout.map_or(config.tombstone_timeout, Into::into);
        config.max_event_bytes =
            self.max_event_bytes.map_or(config.max_event_bytes, |it| it as usize);
        config.max_query_bytes =
            self.max_query_bytes.map_or(config.max_query_bytes, |it| it as usize);
        config.max_answer_bytes =
            self.max_answer_bytes.map_or(config.max_answer_bytes, |it| it as usize);
        config
    }
}
