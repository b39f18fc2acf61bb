//! The flags for the wire format and for clusters with nodes of Go memberlist.

use std::str::FromStr;

use clap::ValueEnum;
use memberlist::{Config, WireFormat};
use memberlist_serf::{Tags, tags};

use crate::node::events::State;
use crate::output::Output;
use crate::serf::tags::Tag;

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Go memberlist compatibility")]
pub(crate) struct Wire {
    /// The wire format: this library's own (native), HashiCorp's for a Go cluster, or both (mixed)
    /// while Go nodes are being replaced
    #[arg(long, value_enum)]
    wire: Option<Format>,

    /// The protocol version to announce, as ProtocolVersion in Go. Version 1 also uses the
    /// encryption of old nodes
    #[arg(long, value_name = "1-5", value_parser = clap::value_parser!(u8).range(1..=5))]
    protocol_version: Option<u8>,

    /// The versions of the application protocol. A Serf pool requires 2:5:4
    #[arg(long, value_name = "MIN:MAX:CUR")]
    delegate_versions: Option<Versions>,

    /// A tag of a Serf member, instead of --meta. Can be repeated
    #[arg(long = "tag", value_name = "KEY=VALUE", conflicts_with = "meta")]
    pub(crate) tags: Vec<Tag>,

    /// A string to send with each push/pull. The agent prints the strings that it receives
    #[arg(long, value_name = "TEXT")]
    state: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
enum Format {
    Native,
    Hashicorp,
    Mixed,
}

#[derive(Clone, Copy, Debug)]
struct Versions(u8, u8, u8);

impl FromStr for Versions {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers: Result<Vec<u8>, _> = text.split(':').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[min, max, current]) if (min..=max).contains(&current) => {
                Ok(Self(min, max, current))
            }
            _ => Err("expected MIN:MAX:CUR, three numbers from 0 to 255 with CUR from MIN to MAX"
                .to_owned()),
        }
    }
}

impl Wire {
    /// Adds the flags to the settings of the node.
    pub(crate) fn apply(&self, config: &mut Config) {
        let protocol = &mut config.protocol;
        match self.wire {
            Some(Format::Native) => protocol.wire_format = WireFormat::Native,
            Some(Format::Hashicorp) => protocol.wire_format = WireFormat::Hashicorp,
            Some(Format::Mixed) => protocol.wire_format = WireFormat::Mixed,
            None => {}
        }
        if let Some(version) = self.protocol_version {
            protocol.protocol_version = version;
        }
        if let Some(Versions(min, max, current)) = self.delegate_versions {
            protocol.application_versions = (min, max, current);
        }
    }

    /// Returns the meta that contains the Serf tags, if there are any.
    pub(crate) fn meta(&self) -> Option<Vec<u8>> {
        (!self.tags.is_empty()).then(|| tags::encode(&self.tags()).to_vec())
    }

    /// Returns the tags of `--tag`.
    pub(crate) fn tags(&self) -> Tags {
        Tag::collect(&self.tags)
    }

    /// Returns the values of `--tag`.
    pub(crate) fn tag_flags(&self) -> Vec<String> {
        self.tags().iter().map(|(key, value)| format!("{key}={value}")).collect()
    }

    /// Returns a flag that does not fit a member of a Serf pool.
    pub(crate) fn unfit_for_serf(&self) -> Option<&'static str> {
        let other_format = self.wire.is_some_and(|format| format != Format::Hashicorp);
        let flags = [
            ("--wire", other_format),
            ("--delegate-versions", self.delegate_versions.is_some()),
            ("--state", self.state.is_some()),
        ];
        flags.into_iter().find(|(_, is_unfit)| *is_unfit).map(|(flag, _)| flag)
    }

    /// Returns the delegate that sends the text of `--state` and prints the states of other nodes.
    pub(crate) fn state(&self, output: Output, format: WireFormat) -> State {
        let own = self.state.clone().unwrap_or_default().into();
        State { own, output, may_be_serf: format != WireFormat::Native }
    }
}
