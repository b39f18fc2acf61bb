//! The nodes of this library for the comparison.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::OnceLock;
use std::time::Duration;

use memberlist::any_transport::BindError;
use memberlist::protocol::NodeState;
use memberlist::quic::{ClusterCa, QuicConfig, QuicTransport, TlsConfig};
use memberlist::security::{Keyring, SecretKey};
use memberlist::{
    AnyTransport, Builder, Bytes, Config, Delegate, Encryption, Event, IncomingRequests,
    Memberlist, Messages, Subscription, TransportConfig, TransportKind,
};
use memberlist_bench_fleet::protocol::{CallKind, Hello};
use memberlist_bench_fleet::{Implementation, KEY, Node, Observer, Spec};
use rustls::CipherSuite;

/// The longest time to send a leave message.
const LEAVE_LIMIT: Duration = Duration::from_secs(30);
/// The timeout of a request. The limit of a command ends a request earlier.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// A response echoes this many bytes of its request.
const RESPONSE_BYTES: usize = 4;

static CA: OnceLock<ClusterCa> = OnceLock::new();

/// Uses this CA for the certificates of this process, as PEM. Nodes of several processes need a
/// common one.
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
    if has_tls { AnyTransport::bind_with_tls(config, tls()) } else { AnyTransport::bind(config) }
}

/// The settings of this library's nodes.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Options {
    /// The setting `crash_window`
    #[arg(long)]
    crash_window_ms: Option<u64>,
    /// The setting `probe_interval`
    #[arg(long)]
    probe_interval_ms: Option<u64>,
    /// Put each series of this many nodes into a zone
    #[arg(long)]
    zone_size: Option<NonZeroUsize>,
    /// Run QUIC with the key alone
    #[arg(long)]
    without_certificates: bool,
    /// Use `ring` for TLS instead of aws-lc-rs
    #[arg(long)]
    ring: bool,
    /// Exchange application state through a delegate
    #[arg(long)]
    shares_state: bool,
}

/// Installs `ring` for the whole process, with the cipher suite that the library prefers.
fn install_ring() {
    #[allow(deprecated, reason = "the features `quic` and `tcp` still use it")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.retain(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider.install_default().expect("no other provider is installed");
}

/// This library over a transport. TCP has TLS.
#[derive(Debug)]
pub struct Ours {
    kind: TransportKind,
    options: Options,
}

impl Ours {
    /// Creates nodes with this transport.
    pub fn new(kind: TransportKind, options: Options) -> Self {
        if options.ring {
            install_ring();
        }
        Self { kind, options }
    }

    fn bind(&self, spec: &Spec) -> Result<AnyTransport, BindError> {
        if self.kind != TransportKind::Quic {
            let mut config = TransportConfig::new(self.kind, spec.bind);
            config.advertise_addr = spec.advertise;
            return bind(&config, self.kind == TransportKind::Tcp);
        }

        let mut config = if self.options.without_certificates {
            QuicConfig::without_certificates(spec.bind)?
        } else {
            QuicConfig::new(spec.bind, tls())
        };
        config.advertise_addr = spec.advertise;
        config.shows_crashes = true;
        Ok(QuicTransport::bind(config)?.into())
    }
}

impl Implementation for Ours {
    type Node = OurNode;

    fn hello(&self) -> Hello {
        Hello { implementation: self.kind.to_string(), version: env!("CARGO_PKG_VERSION").into() }
    }

    async fn start(&self, spec: Spec, observer: Observer) -> Result<Self::Node, String> {
        let transport = self.bind(&spec).map_err(|error| error.to_string())?;
        let mut config = if spec.wan { Config::wan(spec.name) } else { Config::lan(spec.name) };
        if let Some(window_ms) = self.options.crash_window_ms {
            config.protocol.crash_window = Duration::from_millis(window_ms);
        }
        if let Some(interval_ms) = self.options.probe_interval_ms {
            config.protocol.probe_interval = Duration::from_millis(interval_ms);
        }
        if let Some(size) = self.options.zone_size {
            config.protocol.zone = format!("zone-{}", spec.number / size);
        }
        config.insecure = !spec.encrypted;
        if spec.encrypted {
            let key = SecretKey::from_bytes(&KEY[..16]).map_err(|error| error.to_string())?;
            config.encryption = Some(Encryption::new(Keyring::new(key)));
        }
        let (builder, messages) = Builder::new(config).messages();
        let (mut builder, requests) = builder.requests();
        if self.options.shares_state {
            builder = builder.delegate(SharedState(observer.clone()));
        }
        let node = builder.start(transport).await.map_err(|error| error.to_string())?;
        tokio::spawn(observe(node.subscribe(), messages, observer));
        tokio::spawn(respond(requests));
        Ok(OurNode(node))
    }
}

struct SharedState(Observer);

impl Delegate for SharedState {
    fn local_state(&self, _join: bool) -> Bytes {
        vec![self.0.writes()].into()
    }

    fn merge_remote_state(&self, state: Bytes, _join: bool) {
        if let [writes] = state[..] {
            self.0.merge_writes(writes);
        }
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

async fn respond(mut requests: IncomingRequests) {
    while let Some(request) = requests.next().await {
        let response = request.payload.slice(..request.payload.len().min(RESPONSE_BYTES));
        request.respond(response);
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

    async fn call(&self, kind: CallKind, to: &str, payload: Vec<u8>) -> Result<(), String> {
        match kind {
            CallKind::Message => {
                self.0.send_reliable(to, payload).await.map_err(|error| error.to_string())
            }
            CallKind::Request => {
                let response = self.0.request(to, payload, REQUEST_TIMEOUT).await;
                response.map(drop).map_err(|error| error.to_string())
            }
        }
    }

    async fn leave(&self) -> Result<(), String> {
        self.0.leave(LEAVE_LIMIT).await.map_err(|error| error.to_string())
    }

    async fn stop(&self) {
        self.0.shutdown().await;
    }
}
