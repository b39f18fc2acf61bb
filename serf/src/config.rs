//! The settings of a member.

use std::path::PathBuf;
use std::time::Duration;

use memberlist::WireFormat;

use crate::tags::Tags;

/// The versions of Serf's protocol that this crate supports: minimum, maximum and current.
const SERF_VERSIONS: (u8, u8, u8) = (2, 5, 4);

/// The most bytes that a packet needs besides a message and the label: for encryption, the checksum
/// and headers.
const PACKET_OVERHEAD: usize = 64;

/// The settings of a member of a Serf pool.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The settings of the member list: name, seeds, keys, timing.
    pub memberlist: memberlist::Config,
    /// The tags that this member announces.
    pub tags: Tags,
    /// A file with the live members and the clocks. After a restart, this member joins them again,
    /// and ignores events that it has had. Default: none. The format is that of Serf.
    ///
    /// The other members store about the last 512 events, so this member cannot get earlier ones.
    /// It writes the file at most once a second, so after a crash it can receive the events since
    /// the last write again.
    ///
    /// If the path names a file with any other content, the member does not start, and leaves the
    /// file unchanged. The member follows a symbolic link, keeps the file's mode, and needs write
    /// access to the directory.
    pub snapshot: Option<PathBuf>,
    /// Whether a restarted member also joins them after it had left. Default: off.
    pub rejoin_after_leave: bool,
    /// Whether a join ignores the events that the pool has had before it. Default: off.
    ///
    /// This applies to [`Serf::join`](crate::Serf::join), and to the first join of the configured
    /// seeds. A member that continues a [`snapshot`](Self::snapshot) still receives the events that
    /// it has missed since then.
    pub ignore_old_events: bool,
    /// The longest name and payload of an event, in bytes. Default: 512.
    pub max_event_bytes: usize,
    /// The longest query that this member sends, with all its fields, in bytes. Default: 1,024.
    ///
    /// A query must also fit one packet of
    /// [`max_packet_bytes`](memberlist::protocol::Config::max_packet_bytes).
    pub max_query_bytes: usize,
    /// The longest answer that this member sends, with all its fields, in bytes. Default: 1,024.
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
    /// Creates settings for a member in one data centre.
    pub fn new(name: impl Into<String>) -> Self {
        Self::with(memberlist::Config::lan(name))
    }

    /// Creates settings from those of a member list. Sets the wire format and the versions of Serf.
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

    /// Returns the length of the longest query that gossip can carry, up to `max_query_bytes`.
    pub(crate) fn query_limit(&self) -> usize {
        let overhead = PACKET_OVERHEAD + self.memberlist.label.len();
        self.max_query_bytes.min(self.memberlist.protocol.max_packet_bytes.saturating_sub(overhead))
    }
}
