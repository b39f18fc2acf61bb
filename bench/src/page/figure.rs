//! The rows and the columns of the page's tables.

use memberlist_bench_fleet::table::Unit;
use serde::{Deserialize, Serialize};

use crate::cluster::programs::Library;

/// The direction in which a figure is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Better {
    Less,
    More,
    /// The figure only explains others.
    Neither,
}

macro_rules! figures {
    ($($name:ident: $unit:ident, $better:ident, $title:literal;)*) => {
        /// A measured quantity.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub(super) enum Figure {
            $($name,)*
        }

        impl Figure {
            /// Returns the title of the row.
            pub(super) fn title(self) -> &'static str {
                match self {
                    $(Self::$name => $title,)*
                }
            }

            pub(super) fn unit(self) -> Unit {
                match self {
                    $(Self::$name => Unit::$unit,)*
                }
            }

            pub(super) fn better(self) -> Better {
                match self {
                    $(Self::$name => Better::$better,)*
                }
            }
        }
    };
}

figures! {
    Join: Seconds, Less, "mass join";
    RingJoin: Seconds, Less, "mass join with `ring` for the handshakes";
    JoinCpu: Seconds, Less, "CPU time of the join";
    JoinMemory: Bytes, Less, "memory per node after the join";
    Broadcast: Seconds, Less, "broadcast to all";
    BroadcastCost: Bytes, Less, "traffic per member for an 800-byte broadcast";
    RegionCost: Bytes, Less, "traffic between three regions for an 800-byte broadcast";
    BroadcastsAfterCut: Percent, More, "broadcasts that arrive after a 10 s cut";
    FirstDetection: Seconds, Less, "first detection of a killed node";
    LastDetection: Seconds, Less, "all detect a killed process";
    LostHost: Seconds, Less, "all detect a lost host";
    Leave: Seconds, Less, "a tenth leaves";
    Restart: Seconds, Less, "time for the stopped nodes to return";

    FirstTraffic: BytesPerSecond, Less, "idle traffic of a node in the first minute";
    SteadyTraffic: BytesPerSecond, Less, "idle traffic per node";
    SteadyDatagrams: PerSecond, Less, "idle datagrams per node";
    SteadyCpu: PercentOfCore, Less, "idle CPU use per node";
    FirstMemory: Bytes, Less, "memory of a node after the first minute";
    SteadyMemory: Bytes, Less, "idle memory per node";
    BusyMemory: Bytes, Less, "memory per node with a broadcast every 5 s";

    FirstMessage: Seconds, Less, "first message, to 9 members at once";
    FirstRequest: Seconds, Less, "first request, to 9 members at once";
    MessageAfterPause: Seconds, Less, "message after a pause";
    MessageBurst: Seconds, Less, "1,000 messages at once";
    RequestBurst: Seconds, Less, "1,000 requests at once";
    LargeMessage: Seconds, Less, "message of 4 MB";

    Message64B: Seconds, Less, "message of 64 B";
    Message64KiB: Seconds, Less, "message of 64 KiB";
    Message4MiB: Seconds, Less, "message of 4 MiB";
    Request64B: Seconds, Less, "request of 64 B";
    Request64KiB: Seconds, Less, "request of 64 KiB";
    Request4MiB: Seconds, Less, "request of 4 MiB";
    StateChange4KiB: Seconds, Less, "state change of 4 KiB, per reader";

    Heal: Seconds, Less, "member lists agree afterwards";
    Victims: Count, Less, "nodes that their own side declared dead";
    StateRepair: Seconds, Less, "application state agrees after a 10 s partition";

    Failures: Count, Less, "failed joins and leave messages";
    FalseDeaths: Count, Less, "false declarations of a death";

    SimulatedCpu: PercentOfCore, Less, "CPU use per member";
    SimulatedMemory: Bytes, Less, "memory per member";
    SimulationTime: Seconds, Less, "time of the simulation, with its setup";
    SimulationMemory: Bytes, Less, "peak memory of the simulation";

    StateFill: Seconds, Less, "all have all maps";
    StateChange: Seconds, Less, "all have one change";
    StateJoiner: Seconds, Less, "a new member has all maps";
    ShortPartitionViews: Seconds, Less, "time until the member lists agree after a partition of 3 s";
    ShortPartitionMaps: Seconds, Less, "maps agree after a 3 s partition";
    LongPartitionViews: Seconds, Less, "time until the member lists agree after a partition of 60 s";
    LongPartitionMaps: Seconds, Less, "maps agree after a 60 s partition";
    StateTraffic: BytesPerSecond, Less, "idle traffic per node";
    StatelessTraffic: BytesPerSecond, Less, "idle traffic of a node without maps";
    StateCpu: PercentOfCore, Less, "CPU use of an idle node with maps";
    StateHeap: Bytes, Less, "heap per node for the maps";

    Ping: Seconds, Less, "ping, median";
    PingTail: Seconds, Less, "ping round trip, 99th percentile";
    BusyPing: Seconds, Less, "ping round trip beside a transfer of 50 MB, median";
    BusyPingTail: Seconds, Less, "ping beside a large transfer, 99th percentile";
    PacketRate: PerSecond, More, "received packets";
    OneSender: PerSecond, More, "messages from one sender";
    ManySenders: PerSecond, More, "messages from 100 senders";
    Throughput: BytesPerSecond, More, "throughput of large messages";
    FailedSends: Count, Less, "failed sends";
    TimeWait: Count, Less, "sockets in TIME_WAIT after 10,000 messages";
    ConnectionMemory: Bytes, Less, "memory of a connection at each end";

    PacketMessages: Count, Neither, "updates in the packet";
    PacketBytes: Bytes, Neither, "size of the encrypted packet";
    Seal: Seconds, Less, "encode and encrypt";
    Open: Seconds, Less, "decrypt and decode";
    ReplayCost: Factor, Neither, "both times with replay protection, relative to without";
}

/// A library with its transport or its settings. The columns of a table have the order of the
/// variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Column {
    Net,
    Tcp,
    Tls,
    Quic,
    /// UDP and TCP with the probe interval of Go's WAN settings.
    NetAt5s,
    /// UDP and TCP in a build without aws-lc-rs.
    NetAesGcm,
    /// This library in a measurement without a transport.
    Ours,
    Go,
    Al8n,
    Kinship,
    Chitchat1s,
    Chitchat100ms,
    Bare,
    /// A TCP socket with AES-GCM, without a library.
    Limit,
}

impl Column {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Net => "UDP and TCP",
            Self::Tcp => "TCP",
            Self::Tls => "TCP with TLS",
            Self::Quic => "QUIC",
            Self::NetAt5s => "UDP and TCP at 5 s",
            Self::NetAesGcm => "UDP and TCP with `aes-gcm`",
            Self::Ours => "this library",
            Self::Go => "Go memberlist",
            Self::Al8n => "the memberlist crate",
            Self::Kinship => "kinship",
            Self::Chitchat1s => "chitchat at 1 s",
            Self::Chitchat100ms => "chitchat at 100 ms",
            Self::Bare => "pings alone",
            Self::Limit => "bare socket",
        }
    }

    /// Returns whether this is a column of this library.
    pub(super) fn is_ours(self) -> bool {
        self <= Self::Ours
    }

    /// Returns whether this is another library.
    pub(super) fn is_peer(self) -> bool {
        (Self::Go..=Self::Chitchat100ms).contains(&self)
    }
}

impl From<Library> for Column {
    fn from(library: Library) -> Self {
        match library {
            Library::Net => Self::Net,
            Library::Quic => Self::Quic,
            Library::Tcp => Self::Tls,
            Library::Go => Self::Go,
            Library::Al8n => Self::Al8n,
            Library::Kinship => Self::Kinship,
            Library::Bare => Self::Bare,
        }
    }
}
