//! Member configuration.

use std::path::PathBuf;
use std::time::Duration;

use memberlist::WireFormat;

use crate::tags::Tags;

/// The Serf protocol versions that we support: minimum, maximum and current.
const SERF_VERSIONS: (u8, u8, u8) = (2, 5, 4);

/// Room to leave in a packet for encryption, the checksum and headers. The label is extra.
const PACKET_OVERHEAD: usize = 64;

/// Configuration for a Serf pool member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The underlying memberlist config: name, seeds, keys and timing.
    pub memberlist: memberlist::Config,
    /// The tags that this member announces.
    pub tags: Tags,
    /// A file that saves the live members and clocks, in Serf's format. Default: none.
    ///
    /// After a restart, this member rejoins those members and skips events it has already seen.
    ///
    /// Peers only keep about the last 512 events, so older ones can't be recovered. The file is
    /// written at most once a second, so the most recent events may be delivered again after a
    /// crash.
    ///
    /// If the file exists but isn't a snapshot, startup fails and leaves it untouched. Writes
    /// follow symbolic links, preserve the file mode, and need a writable directory.
    pub snapshot: Option<PathBuf>,
    /// Whether to rejoin from the snapshot even after a graceful leave. Default: off.
    pub rejoin_after_leave: bool,
    /// Whether to skip events sent before this member joined. Default: off.
    ///
    /// This applies to [`Serf::join`](crate::Serf::join), and to the first join of the configured
    /// seeds. A member that continues a [`snapshot`](Self::snapshot) still receives the events that
    /// it has missed since then. A sender without peers [holds](crate::Serf::send_event) its events
    /// for up to 60 s, and those count as new.
    pub ignore_old_events: bool,
    /// Maximum combined size of an event's name and payload, in bytes. Default: 512.
    ///
    /// The limit is at most 4 MiB. An event that exceeds a packet only spreads by push/pull.
    pub max_event_bytes: usize,
    /// Maximum encoded size of an outgoing query, in bytes. Default: 1,024.
    ///
    /// A query must also fit one packet of
    /// [`max_packet_bytes`](memberlist::protocol::Config::max_packet_bytes).
    pub max_query_bytes: usize,
    /// Maximum encoded size of an outgoing response, in bytes. Default: 1,024.
    pub max_answer_bytes: usize,
    /// How long a member that has left is listed. Default: 24 hours.
    ///
    /// A failed member is listed for
    /// [`reconnect_timeout`](memberlist::protocol::Config::reconnect_timeout), or for this time if
    /// that one is zero.
    pub tombstone_timeout: Duration,
    /// Whether this member stops if most members list another node under its name. Default: on.
    pub resolve_name_conflicts: bool,
}

impl Config {
    /// Creates a config with LAN defaults.
    pub fn new(name: impl Into<String>) -> Self {
        Self::with(memberlist::Config::lan(name))
    }

    /// Wraps a memberlist config, switching it to Serf's wire format and versions.
    pub fn with(mut memberlist: memberlist::Config) -> Self {
        memberlist.protocol.wire_format = WireFormat::Hashicorp;
        memberlist.protocol.application_versions = SERF_VERSIONS;
        Self {
            memberlist,
            tags: Tags::new(),
            snapshot: None,
            rejoin_after_leave: false,
            ignore_old_events: false,
            max_event_bytes: 512,
            max_query_bytes: 1024,
            max_answer_bytes: 1024,
            tombstone_timeout: Duration::from_secs(24 * 3600),
            resolve_name_conflicts: true,
        }
    }

    /// Returns `max_query_bytes`, lowered if necessary so that a query fits one gossip packet.
    pub(crate) fn query_limit(&self) -> usize {
        self.max_query_bytes.min(self.packet_bytes(usize::MAX))
    }

    /// Returns the size of the longest message that is sure to fit a gossip packet.
    pub(crate) fn packet_bytes(&self, transport_limit: usize) -> usize {
        let overhead = PACKET_OVERHEAD + self.memberlist.label.len();
        self.memberlist.protocol.max_packet_bytes.min(transport_limit).saturating_sub(overhead)
    }
}
