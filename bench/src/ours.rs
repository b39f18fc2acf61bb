//! The nodes of this library for the comparison.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use memberlist::any_transport::BindError;
use memberlist::protocol::NodeState;
use memberlist::quic::{ClusterCa, TlsConfig};
use memberlist::security::{Keyring, SecretKey};
use memberlist::{
    AnyTransport, Builder, Config, Encryption, Event, Memberlist, Messages, Subscription,
    TransportConfig, TransportKind,
};
use memberlist_bench_fleet::protocol::Hello;
use memberlist_bench_fleet::{Implementation, KEY, Node, Observer, Spec};

/// The longest time to send a leave message.
const LEAVE_LIMIT: Duration = Duration::from_secs(30);

static CA: OnceLock<ClusterCa> = OnceLock::new();

/// Uses this CA for the certificates of this process, as PEM. Nodes of several processes need a common one.
///
/// # Errors
/// Fails if the certificate or the key is invalid.
pub fn use_ca(cert: &str, key: &str) -> Result<(), String> {
    let ca = ClusterCa::from_pem(cert, key).map_err(|error| error.to_string())?;
    CA.set(ca).map_err(|_| "there is a CA already".to_owned())
}

/// Returns the certificate that all nodes share.
fn tls() -> TlsConfig {
    static TLS: OnceLock<TlsConfig> = OnceLock::new();
    let ca = || CA.get_or_init(|| TlsConfig::cluster_ca().expect("a CA"));
    TLS.get_or_init(|| ca().tls("node").expect("a certificate")).clone()
}

/// Binds a transport. With `has_tls`, it has the certificate that all nodes share.
///
/// # Errors
/// Fails if the address is taken.
pub fn bind(config: &TransportConfig, has_tls: bool) -> Result<AnyTransport, BindError> {
    match has_tls {
        true => AnyTransport::bind_with_tls(config, tls()),
        false => AnyTransport::bind(config),
    }
}

/// This library over a transport. TCP has TLS.
#[derive(Debug)]
pub struct Ours {
    kind: TransportKind,
    crash_window: Option<Duration>,
}

impl Ours {
    /// Creates nodes with this `crash_window`, or the default one.
    pub fn new(kind: TransportKind, crash_window: Option<Duration>) -> Self {
        Self { kind, crash_window }
    }
}

impl Implementation for Ours {
    type Node = OurNode;

    fn hello(&self) -> Hello {
        Hello { implementation: self.kind.to_string(), version: env!("CARGO_PKG_VERSION").into() }
    }

    async fn start(&self, spec: Spec, observer: Observer) -> Result<Self::Node, String> {
        let mut config = Config::lan(spec.name);
        if let Some(window) = self.crash_window {
            config.protocol.crash_window = window;
        }
        if spec.encrypted {
            let key = SecretKey::from_bytes(&KEY[..16]).map_err(|error| error.to_string())?;
            config.encryption = Some(Encryption::new(Keyring::new(key)));
        }
        let (builder, messages) = Builder::new(config).messages();
        let mut settings = TransportConfig::new(self.kind, spec.bind);
        settings.shows_crashes = true;
        let transport = bind(&settings, self.kind != TransportKind::Net);
        let started = builder.start(transport.map_err(|error| error.to_string())?).await;
        let node = started.map_err(|error| error.to_string())?;
        tokio::spawn(observe(node.subscribe(), messages, observer));
        Ok(OurNode(node))
    }
}

/// A node of this library.
#[derive(Debug)]
pub struct OurNode(Memberlist<AnyTransport>);

async fn observe(mut events: Subscription, mut messages: Messages, observer: Observer) {
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Event::Left(member)) if member.state == NodeState::Dead => {
                    observer.died(member.node.id.as_str());
                }
                Some(Event::Snapshot { members, .. }) => {
                    for member in members.iter().filter(|member| member.state == NodeState::Dead) {
                        observer.died(member.node.id.as_str());
                    }
                }
                Some(_) => {}
                None => return,
            },
            message = messages.next() => match message {
                Some(message) => observer.received(message.payload.len()),
                None => return,
            },
        }
    }
}

impl Node for OurNode {
    fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    async fn join(&self, seed: SocketAddr) -> Result<(), String> {
        self.0.join([seed.to_string()]).await.map(drop).map_err(|error| error.to_string())
    }

    async fn live_count(&self) -> usize {
        self.0.member_count()
    }

    async fn broadcast(&self, payload: Vec<u8>) -> Result<(), String> {
        self.0.broadcast(payload).await.map_err(|error| error.to_string())
    }

    async fn leave(&self) -> Result<(), String> {
        self.0.leave(LEAVE_LIMIT).await.map_err(|error| error.to_string())
    }

    async fn stop(&self) {
        self.0.shutdown().await;
    }
}
