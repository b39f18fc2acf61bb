//! The settings of a node. Those of the protocol are in [`memberlist_protocol::Config`].
//!
//! A new setting needs a field in [`Config`] with its default, its limits in [`validate`], and a
//! row in `serde`, which reads and writes settings files. It also needs a row in the manual's page
//! about tuning. Limits that depend on the transport are in `handle::builder::check`.

#[cfg(feature = "serde")]
pub(crate) mod serde;
pub(crate) mod validate;

#[cfg(feature = "encryption")]
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
#[cfg(feature = "encryption")]
use memberlist_security::{KeyError, Keyring, KeyringFile, KeyringFileError, SecretKey};

#[cfg(feature = "encryption")]
use crate::log::macros::{debug, info, warn};
use crate::metrics::Meter;

/// The settings of one [`Memberlist`](crate::Memberlist).
///
/// Start from a preset and change fields.
///
/// ```
/// let mut config = memberlist::Config::lan("cache-7");
/// config.meta = "zone=b".into();
/// config.protocol.indirect_probes = 5;
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// This node's name: unique in the cluster, 1 to 255 bytes.
    pub name: String,
    /// Bytes that this node announces to every member. Default: none.
    ///
    /// The limit is [`max_meta_bytes`](memberlist_protocol::Config::max_meta_bytes). That many
    /// bytes must fit into a packet, together with the name, the label and the encryption.
    pub meta: Bytes,
    /// The settings of the protocol.
    pub protocol: memberlist_protocol::Config,
    /// The *seeds*: addresses of members through which this node joins a cluster. Default: none.
    ///
    /// The node joins them at its start, and again whenever it has no other members. The entries
    /// have the same form as for [`join`](crate::Memberlist::join). Host names are resolved again
    /// at each attempt. Without seeds, the node joins a cluster only when `join` is called. See
    /// also [`seed_check_interval`](Self::seed_check_interval) and
    /// [`set_seeds`](crate::Memberlist::set_seeds).
    pub seeds: Vec<String>,
    /// The longest backoff between two attempts to join the seeds. Default: 30 s. At least 1 s, at
    /// most 1 day.
    ///
    /// The first backoff is 1 s. Each further backoff is twice as long as the one before. The node
    /// warns at once if a seed rejects it, or if all seeds are malformed. Other failures are normal
    /// while a new cluster starts. So the node warns at the first failure after 30 s, or after this
    /// interval if that is shorter.
    pub seed_retry_interval: Duration,
    /// The longest time between two checks of the seeds while the node has members. Default: 15 s.
    /// Zero disables them.
    ///
    /// A check joins seeds that are no members, which heals a split cluster. About four members of
    /// a cluster of any size make one in each interval. The first checks after a start come sooner.
    /// At least 1 s, at most 1 day.
    ///
    /// Each isolated node checks too. A check joins up to three seeds, and sends nothing if all
    /// seeds are members. The address of a load balancer is never a member's address, so the checks
    /// always join it.
    ///
    /// If a seed's name has both IPv4 and IPv6 addresses, a node checks only those in the IP
    /// version of its own advertised address. A member advertises a single address, so its address
    /// in the other version would look like a node that has not joined yet.
    ///
    /// A seed may be replaced by a process with another name at the same address. If the cluster
    /// enforces a label, keys or certificates, a check joins that process within a minute.
    /// Otherwise the process may belong to another cluster. A member that still has a record of the
    /// former seed then does not join, and logs a warning that names the seed. Go's format cannot
    /// show the reason for that warning. A seed that has left and still runs stays out in any case.
    pub seed_check_interval: Duration,
    /// The settings for resolving the host names of seeds.
    #[cfg(feature = "dns")]
    pub dns: crate::seeds::dns::settings::Dns,
    /// The port of seeds without a port. Default: 7946, as in Go.
    pub default_port: u16,
    /// The number of join exchanges that run at the same time. Default: 16.
    ///
    /// Seeds above this number wait. A higher value puts more load on the seeds.
    pub join_concurrency: usize,
    /// The number of inbound streams that are served at the same time. Default: 256.
    ///
    /// Up to twice as many further streams are rejected with a request to retry. The node reads at
    /// most 72 KiB of a rejected stream, for at most 2 s or a third of `protocol.stream_timeout`,
    /// whichever is shorter. A stream above both limits waits up to 50 ms for another one to end.
    /// If none ends, the stream is closed and counted.
    ///
    /// The streams of reliable messages and requests have a limit of the same size for themselves,
    /// since they can wait for the application. Each carries many calls of one member. Streams with
    /// one call, from Go nodes and older releases, have a third such limit. At the limit, the
    /// oldest stream that has only waiting messages gives its place to a new one.
    pub max_inbound_streams: usize,
    /// The bytes of stream messages that are held at the same time, over all streams. Default:
    /// 64 MiB.
    ///
    /// The limit applies once to the protocol, and once to the application's messages and requests.
    /// So an application that does not read its queue cannot stop the protocol. 20 MiB of the
    /// application's limit is reserved for requests.
    ///
    /// Must be at least the size of the largest message, 40 MiB. A message counts while it is read,
    /// while it waits for the application, and while its members wait to be merged. Each member
    /// counts 200 bytes more than its size on the wire. The first 64 KiB of a stream do not count.
    ///
    /// If there is no room, one stream at a time may exceed the limit, in the order of arrival. The
    /// node ends a stream that gets no room within `protocol.stream_timeout`. It also ends a stream
    /// that exceeds the limit for half of `protocol.stream_timeout` while others wait. Both cases
    /// are counted in [`Drops::streams`](crate::Drops::streams). A reliable message waits for room
    /// at its sender, and so does a request until its own timeout.
    pub max_buffered_stream_bytes: usize,
    /// The number of user messages that are queued for the application. Default: 1,024.
    ///
    /// If the queue is full, messages from packets are dropped and counted. Messages from streams
    /// wait, which slows their senders down.
    pub message_capacity: usize,
    /// The number of events that are queued for one subscriber. Default: 1,024.
    ///
    /// If the queue is full, a new snapshot replaces the events. The delegate has a second queue of
    /// this size for ping results. If the second queue is full, further results are dropped and
    /// counted.
    pub event_capacity: usize,
    /// The bytes of application states that are queued for
    /// [`merge_remote_state`](crate::Delegate::merge_remote_state). Default: 40 MiB.
    ///
    /// Must be more than the largest state, 20 MiB. Each state counts 128 bytes more than its size.
    /// If the queue is full, the newest state is dropped and counted. A later exchange transfers
    /// the state again.
    pub max_waiting_state_bytes: usize,
    /// The name of the cluster, at most 255 bytes. Default: none. Go: `Label`.
    ///
    /// All nodes of a cluster need the same label. Packets and streams of other clusters are
    /// rejected and counted.
    pub label: String,
    /// Whether this node sends its label. Default: on.
    ///
    /// Switch this off only during the roll-out of a label: see [`InboundLabel`]. Together with
    /// [`InboundLabel::Check`] that is an error.
    pub label_outgoing: bool,
    /// The labels that this node accepts. Default: [`InboundLabel::Check`].
    pub inbound_label: InboundLabel,
    /// The keys and the settings of encryption. Default: no encryption.
    #[cfg(feature = "encryption")]
    pub encryption: Option<Encryption>,
    /// The recorder and the labels of metrics. Default: the global recorder, without labels.
    #[cfg(feature = "metrics")]
    pub metrics: crate::metrics::Metrics,
}

/// The labels that a node accepts.
///
/// To add a label to a running cluster, take three steps. Finish each step on all nodes before the
/// next one:
///
/// 1. Set the label, with [`Optional`](Self::Optional) and with
///    [`label_outgoing`](Config::label_outgoing) off.
/// 2. Switch `label_outgoing` on.
/// 3. Set [`Check`](Self::Check).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum InboundLabel {
    /// The node accepts only its own label.
    #[default]
    Check,
    /// The node accepts its own label, or none.
    Optional,
    /// The node accepts no label, because the transport has already checked and removed it. Go:
    /// `SkipInboundLabelCheck`.
    ///
    /// If the data still has a label, it is rejected as a duplicate.
    Stripped,
}

/// The keys of a node, and the settings of encryption.
///
/// The switches [`encrypt_outgoing`](Self::encrypt_outgoing) and
/// [`verify_incoming`](Self::verify_incoming) let a running cluster start to encrypt without
/// downtime. [The manual](crate::guide::security#introduce-keys) has the steps.
///
/// ```
/// use memberlist::{Config, Encryption};
/// use memberlist::security::{KeySize, Keyring, SecretKey};
///
/// let key = SecretKey::generate(KeySize::Bits256)?;
/// let mut config = Config::wan("db-3");
/// config.encryption = Some(Encryption::new(Keyring::new(key)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "encryption")]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Encryption {
    /// The keys. Clones of a keyring share their keys, so a clone can change them while the node
    /// runs.
    ///
    /// Create one keyring for each cluster. If a node with another label has used this one first, a
    /// node with a join key, a schedule and no keyring file starts its own, which no clone reaches.
    pub keyring: Keyring,
    /// Whether this node encrypts what it sends. Default: on. Go: `GossipVerifyOutgoing`.
    ///
    /// If this is off while `verify_incoming` is on, nodes reject each other's messages. The node
    /// logs a warning about that when it starts. A change does not affect open streams.
    pub encrypt_outgoing: bool,
    /// Whether this node rejects messages that are not encrypted. Default: on. Go:
    /// `GossipVerifyIncoming`.
    ///
    /// When this is switched on, open streams without encryption end.
    pub verify_incoming: bool,
    /// Whether this node accepts encryption version 0, which Go nodes of protocol version 1 use.
    /// Default: off.
    ///
    /// An attacker on the network can truncate captured messages of this version.
    pub accept_v0: bool,
    /// The file to which the keyring is written when a member changes it. Default: none.
    ///
    /// The node checks the file each second, and
    /// [applies outside changes](crate::guide::keyring_files#keys-from-a-secret-store). A relative
    /// path is resolved when the node starts.
    ///
    /// A node sends a returning member only keys that it has received in a rotation. So if all
    /// running members have started from copies of this file, a member with an older key needs the
    /// next rotation.
    pub keyring_file: Option<PathBuf>,
    /// The keys that [admit hosts](crate::guide::rotation#a-join-key), and that no rotation
    /// removes. Default: none.
    ///
    /// A host with one of them gets the cluster's current key when it joins, and so needs no
    /// `keyring_file`. A second one serves to replace the first. They need the native wire format.
    ///
    /// Members list a host only once it has the current key, so they can call it immediately.
    /// Groups that have rotated separately also use the join key to merge again.
    ///
    /// A key that the cluster has removed still works as a join key, but causes a warning because
    /// it may have been exposed.
    pub join_keys: Vec<SecretKey>,
    /// The file from which the node reloads its `join_keys` each second. Default: none.
    ///
    /// The node never writes it. [`with_join_key_file`](Self::with_join_key_file) sets both fields.
    pub join_key_file: Option<PathBuf>,
    /// The age at which the cluster
    /// [replaces its key](crate::guide::rotation#rotate-on-a-schedule), at least 10 s. Default:
    /// none.
    ///
    /// A key is also replaced after about 2^30 messages of all members, a quarter of its limit. The
    /// node needs [`join_keys`](Self::join_keys) or a [`keyring_file`](Self::keyring_file) that it
    /// can write, and a wire format other than HashiCorp's.
    ///
    /// With a join key, the first key is replaced after 2 minutes or a quarter of the interval,
    /// whichever is shorter, even if it came from a keyring file. A lone node skips this early
    /// rotation, because each one would create its own key and a keyring holds only 64.
    ///
    /// Members check every 5 s whether a rotation or removal is due. Among those that find it due,
    /// the one with the lowest name performs it, and reports any blocking hosts in its log and
    /// health report. If groups with different primary keys merge, they converge on one key within
    /// five minutes.
    ///
    /// A rotation or removal also counts as overdue if it runs for more than a minute per 384 live
    /// members, rounded up to whole minutes.
    pub rotate_every: Option<Duration>,
    /// How long a scheduled rotation keeps the previous key. Default: a day, or half of
    /// [`rotate_every`](Self::rotate_every) if that is shorter.
    ///
    /// A member that has left gets the new key if it returns within this time. The limit is 32
    /// intervals.
    pub grace_period: Option<Duration>,
}

#[cfg(feature = "encryption")]
impl Encryption {
    /// Creates settings with these keys and both switches on.
    pub fn new(keyring: Keyring) -> Self {
        Self {
            keyring,
            encrypt_outgoing: true,
            verify_incoming: true,
            accept_v0: false,
            keyring_file: None,
            join_keys: Vec::new(),
            join_key_file: None,
            rotate_every: None,
            grace_period: None,
        }
    }

    /// Creates settings for a node that has only this [join key](Self::join_keys).
    pub fn from_join_key(key: SecretKey) -> Self {
        Self { join_keys: vec![key.clone()], ..Self::new(Keyring::new(key)) }
    }

    /// Creates settings for a node that has only the [join keys](Self::join_keys) in this file.
    ///
    /// The file has one key in base64 on each line, or the format of a
    /// [keyring file](Self::from_file). It may be read-only.
    ///
    /// `#` starts a comment that runs to the end of the line, and a file with only comments counts
    /// as empty. The JSON format doesn't allow a trailing comma. If the node also has a keyring
    /// file, the two must be separate files.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or has no keys.
    pub fn from_join_key_file(path: impl Into<PathBuf>) -> Result<Self, KeyringFileError> {
        let (path, join_keys) = read_join_keys(path.into())?;
        let first = Self::from_join_key(join_keys[0].clone());
        Ok(Self { join_keys, join_key_file: Some(path), ..first })
    }

    /// Adds the [join keys](Self::join_keys) in this file to a node that has other keys too.
    ///
    /// # Errors
    /// The same as for [`from_join_key_file`](Self::from_join_key_file).
    pub fn with_join_key_file(self, path: impl Into<PathBuf>) -> Result<Self, KeyringFileError> {
        let (path, join_keys) = read_join_keys(path.into())?;
        Ok(Self { join_keys, join_key_file: Some(path), ..self })
    }

    /// Returns the grace period of a schedule with this interval.
    pub(crate) fn grace_for(&self, interval: Duration) -> Duration {
        self.grace_period.unwrap_or((interval / 2).min(Duration::from_secs(86_400)))
    }

    /// Creates settings with one key, and both switches on. The key is 16, 24 or 32 bytes in
    /// base64.
    ///
    /// The commands `memberlist-agent keygen` and `openssl rand -base64 32` create such keys.
    ///
    /// # Errors
    /// Fails if the text is no key. The error does not contain the text.
    pub fn from_base64(key: &str) -> Result<Self, KeyError> {
        Ok(Self::new(Keyring::new(SecretKey::from_base64(key)?)))
    }

    /// Reads the keys from a file, and writes later changes of the keyring to it.
    ///
    /// The file is a JSON array of keys in base64, the primary key first, as in Serf. If the file
    /// is missing or empty, it is created with `keys`. A relative path is resolved when this
    /// function is called. If a killed process left temporary files beside the file, they are
    /// removed.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written, or there are no keys.
    pub fn from_file(
        path: impl Into<PathBuf>,
        keys: Vec<SecretKey>,
    ) -> Result<Self, KeyringFileError> {
        let path = path.into();
        let path = std::path::absolute(&path)
            .map_err(|error| KeyringFileError::Unreadable { path, error })?;

        match KeyringFile::remove_leftovers(&path) {
            Ok(0) => {}
            Ok(removed) => {
                info!(path = %path.display(), removed, "removed temporary files beside the \
                keyring file, left by a killed process")
            }
            // The directory is unreadable or missing. Reading the file reports that.
            Err(error) => {
                debug!(path = %path.display(), %error, "could not look for temporary files \
                beside the keyring file")
            }
        }

        let keys = match KeyringFile::load(&path) {
            Ok(file) => {
                if file.open_to_others {
                    warn!(path = %path.display(), "other users can read the keyring file; \
                        set its mode to 0600");
                }
                if !keys.is_empty() && keys[0] != file.keys[0] {
                    warn!(path = %path.display(), "the keyring file takes precedence over the \
                        given keys, which differ from it");
                }
                file.keys
            }
            Err(KeyringFileError::Missing { .. } | KeyringFileError::Empty { .. })
                if !keys.is_empty() =>
            {
                KeyringFile::save(&path, &keys)?;
                keys
            }
            Err(error) => return Err(error),
        };

        let mut keys = keys.into_iter();
        let primary = keys.next().ok_or_else(|| KeyringFileError::Empty { path: path.clone() })?;
        let keyring = Keyring::with_keys(primary, keys)
            .map_err(|_| KeyringFileError::TooMany { path: path.clone() })?;
        Ok(Self { keyring_file: Some(path), ..Self::new(keyring) })
    }
}

/// Returns the absolute path of a file, and its keys. There is at least one.
#[cfg(feature = "encryption")]
fn read_join_keys(path: PathBuf) -> Result<(PathBuf, Vec<SecretKey>), KeyringFileError> {
    let path =
        std::path::absolute(&path).map_err(|error| KeyringFileError::Unreadable { path, error })?;
    let file = KeyringFile::load_join_keys(&path)?;
    if file.open_to_others {
        warn!(path = %path.display(), "other users can read the file of the join key; set its mode to 0600");
    }
    Ok((path, file.keys))
}

impl Config {
    pub(crate) fn meter(&self) -> Meter {
        #[cfg(feature = "metrics")]
        return Meter::new(&self.metrics);
        #[cfg(not(feature = "metrics"))]
        Meter
    }

    /// Returns the labels for the metrics of the transport: those of the node, or its name if it
    /// has none.
    pub(crate) fn transport_labels(&self) -> Vec<(String, String)> {
        #[cfg(feature = "metrics")]
        if !self.metrics.labels.is_empty() {
            return self.metrics.labels.clone();
        }
        vec![("node".to_owned(), self.name.clone())]
    }

    /// Creates settings for one data centre: see [`memberlist_protocol::Config::lan`].
    pub fn lan(name: impl Into<String>) -> Self {
        Self::with_protocol(name, memberlist_protocol::Config::lan())
    }

    /// Creates settings for nodes in several regions: see [`memberlist_protocol::Config::wan`].
    pub fn wan(name: impl Into<String>) -> Self {
        Self::with_protocol(name, memberlist_protocol::Config::wan())
    }

    /// Creates settings for nodes on one machine: see [`memberlist_protocol::Config::local`].
    pub fn local(name: impl Into<String>) -> Self {
        Self::with_protocol(name, memberlist_protocol::Config::local())
    }

    /// Creates settings with the given settings of the protocol.
    pub fn with_protocol(name: impl Into<String>, protocol: memberlist_protocol::Config) -> Self {
        Self {
            name: name.into(),
            meta: Bytes::new(),
            protocol,
            seeds: Vec::new(),
            seed_retry_interval: Duration::from_secs(30),
            seed_check_interval: memberlist_protocol::SeedSchedule::DEFAULT_INTERVAL,
            #[cfg(feature = "dns")]
            dns: Default::default(),
            default_port: 7946,
            join_concurrency: 16,
            max_inbound_streams: 256,
            max_buffered_stream_bytes: 64 << 20,
            message_capacity: 1024,
            event_capacity: 1024,
            max_waiting_state_bytes: 40 << 20,
            label: String::new(),
            label_outgoing: true,
            inbound_label: InboundLabel::default(),
            #[cfg(feature = "encryption")]
            encryption: None,
            #[cfg(feature = "metrics")]
            metrics: Default::default(),
        }
    }

    /// Sets the meta.
    pub fn with_meta(mut self, meta: impl Into<Bytes>) -> Self {
        self.meta = meta.into();
        self
    }
}
