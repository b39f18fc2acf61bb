//! The running node, and its ties to the process.
//!
//! [`Agent`] holds the node, and [`events`] reports what the node receives. The other modules have
//! its [`transport`], its certificates ([`tls`]), the [`log`], [`signals`] and the notifications
//! for `systemd`.

pub(crate) mod events;
pub(crate) mod log;
pub(crate) mod signals;
#[cfg(unix)]
pub(crate) mod systemd;
pub(crate) mod tls;
pub(crate) mod transport;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memberlist::{AnyTransport, Closed, LeaveError, Memberlist, WireFormat};
use memberlist_serf::{Serf, tags};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use self::events::report_events;
use self::log::LogLevel;
use self::tls::Reloader;
use crate::output::Output;
use crate::output::plaintext::Plaintext;
use crate::output::report::{Counts, NodeReport};
use crate::output::sanitize::lossy;
use crate::serf::{self, tags::TagsFile};

/// The longest time to send a leave message or new meta to the cluster. A leave message takes a few
/// gossip intervals. In the presets, an interval is at most 500 ms.
pub(crate) const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The properties of the node that come from the flags.
pub(crate) struct About {
    pub(crate) label: String,
    pub(crate) http: Option<SocketAddr>,
    pub(crate) tags_file: TagsFile,
}

/// A node that has started. Several clients can execute commands on it at the same time.
pub(crate) struct Agent {
    pub(crate) node: Memberlist<AnyTransport>,
    /// The node as a member of a Serf pool.
    pub(crate) pool: Option<Serf<AnyTransport>>,
    pub(crate) about: About,
    pub(crate) started: Instant,
    /// Reads the certificate files again. `None` if the transport uses no certificates.
    pub(crate) reloader: Option<Arc<Reloader>>,
    pub(crate) log: LogLevel,
    /// The task that sends the leave message. It continues if a signal cancels the `leave` command
    /// that started it.
    leave_task: Mutex<Option<JoinHandle<Result<(), LeaveError>>>>,
}

impl Agent {
    pub(crate) fn new(
        (node, pool): (Memberlist<AnyTransport>, Option<Serf<AnyTransport>>),
        about: About,
        reloader: Option<Arc<Reloader>>,
        log: LogLevel,
    ) -> Self {
        let (started, leave_task) = (Instant::now(), Mutex::default());
        Self { node, pool, about, started, reloader, log, leave_task }
    }

    pub(crate) fn name(&self) -> &str {
        self.node.name()
    }

    /// Leaves the cluster, or waits for the end of a leave that is in progress.
    pub(crate) async fn leave(&self) -> Result<(), LeaveError> {
        let mut leave_task = self.leave_task.lock().await;
        let running = leave_task.get_or_insert_with(|| {
            let (node, pool) = (self.node.clone(), self.pool.clone());
            tokio::spawn(async move {
                match pool {
                    Some(pool) => pool.leave(ANNOUNCE_TIMEOUT).await,
                    None => node.leave(ANNOUNCE_TIMEOUT).await,
                }
            })
        });
        let result = running.await;
        *leave_task = None;
        result.unwrap_or(Err(LeaveError::Closed(Closed)))
    }

    /// Describes this node.
    pub(crate) async fn describe(&self) -> NodeReport {
        let node = &self.node;
        let own = node.local_member();
        let meta = own.as_ref().map(|own| own.node.meta.clone()).unwrap_or_default();
        let format = node.settings().await.map(|s| s.wire_format).unwrap_or_default();
        let primary = node.keys().and_then(|keys| keys.local().into_iter().next());
        NodeReport {
            name: node.name().to_owned(),
            transport: node.transport().kind().as_str(),
            wire: wire_name(format),
            addr: node.transport().local_addr(),
            advertise: node.addr(),
            meta: lossy(&meta),
            tags: tags::decode(&meta),
            zone: own.and_then(|own| own.zone().map(str::to_owned)),
            label: self.about.label.clone(),
            key: primary.map(|key| key.fingerprint.to_string()),
            plaintext: Plaintext::of(node),
            http: self.about.http,
        }
    }

    pub(crate) async fn shutdown(&self) {
        match &self.pool {
            Some(pool) => pool.shutdown().await,
            None => self.node.shutdown().await,
        }
    }

    /// Reports all events until the node is shut down.
    pub(crate) async fn report_all_events(&self, output: Output) {
        let of_pool =
            self.pool.as_ref().map(|pool| serf::pool::report(pool.subscribe(), output.clone()));
        let of_members = report_events(self.node.subscribe(), self.name().to_owned(), output);
        tokio::join!(of_members, futures::future::OptionFuture::from(of_pool));
    }
}

/// Returns the counters of the node and its transport.
pub(crate) async fn counts(node: &Memberlist<AnyTransport>) -> Result<Counts, Closed> {
    let own_drops = [
        ("messages_dropped", node.drops().messages),
        ("streams_refused", node.drops().streams),
        ("serf_events_missed", node.drops().serf_events),
        ("log_lines_dropped", log::dropped_lines()),
    ];
    Ok(Counts::new(
        (node.name().to_owned(), node.health_score(), node.member_count()),
        &node.stats().await?,
        node.transport().counts(),
        own_drops,
    ))
}

/// Returns the name of a wire format on the command line.
fn wire_name(format: WireFormat) -> &'static str {
    match format {
        WireFormat::Hashicorp => "hashicorp",
        WireFormat::Mixed => "mixed",
        _ => "native",
    }
}
