//! Clusters of test nodes.

mod keyring_files;
mod numbered;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use memberlist::memory::MemoryNetwork;
use memberlist::net::{NetConfig, NetTransport};
use memberlist::quic::TlsConfig;
use memberlist::{Builder, Config, Memberlist, NodeState, StartError, Transport};

use self::keyring_files::KeyringFiles;
pub use self::numbered::{addr, addr_on_one_host, builder, host};
use crate::rules::Rules;
use crate::setup::Setup;
use crate::transport::{Hooks, Inner, TestTransport};
use crate::wait::{agree, until};

/// A node of a [`Cluster`].
pub type TestNode = Memberlist<TestTransport>;

/// Starts the nodes of one test, on one network. A node ends when its last handle is dropped.
pub struct Cluster {
    setup: Setup,
    network: MemoryNetwork,
    rules: Rules,
    ip: IpAddr,
    /// The running nodes of [`start_member`](Self::start_member), by number. The caller owns all
    /// other nodes.
    pub members: BTreeMap<usize, TestNode>,
    keyring_files: Option<KeyringFiles>,
}

impl Cluster {
    /// Creates a cluster with an IPv4 address of its own.
    pub fn new(setup: Setup) -> Self {
        allow_many_descriptors();
        Self::at(setup, own_loopback())
    }

    /// Creates a cluster at this IP address.
    pub fn at(setup: Setup, ip: IpAddr) -> Self {
        Self {
            setup,
            network: MemoryNetwork::new(1),
            rules: Rules::default(),
            ip,
            members: BTreeMap::new(),
            keyring_files: None,
        }
    }

    /// Creates a cluster at `10.0.0.1` on an in-memory network. Under a paused clock, the seed
    /// decides the whole run.
    pub fn in_memory(seed: u64) -> Self {
        Self { network: MemoryNetwork::new(seed), ..Self::at(Setup::Memory, addr(0).ip()) }
    }

    /// Returns the in-memory network, which injects delays, partitions and crashes. Setups with
    /// sockets do not use it.
    pub fn network(&self) -> &MemoryNetwork {
        &self.network
    }

    /// Returns the rules that block traffic between the nodes.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Returns the address of the cluster with port 0. A transport replaces it by a free port.
    pub fn any_port(&self) -> SocketAddr {
        SocketAddr::new(self.ip, 0)
    }

    /// Binds a transport on the same network, without a node.
    pub fn transport(&self) -> TestTransport {
        self.wrap(self.bind(self.any_port(), None))
    }

    /// Binds a transport without a node that connects to nodes with key 1, also if the transport
    /// needs a key for that.
    pub fn dialler(&self) -> TestTransport {
        let transport = self.transport();
        memberlist::Transport::set_cluster_keys(&transport, Arc::new(crate::keys::FirstKey));
        transport
    }

    fn wrap(&self, inner: Inner) -> TestTransport {
        inner.with_hooks(Arc::new(self.rules.clone()))
    }

    /// Returns whether this address can be bound.
    pub async fn is_free(&self, at: SocketAddr) -> bool {
        match self.setup.bind(&self.network, at, None, None).map(|inner| self.wrap(inner)) {
            Ok(transport) => {
                transport.close().await;
                true
            }
            Err(_) => false,
        }
    }

    /// Returns an address at which nothing listens.
    pub async fn unused_addr(&self) -> SocketAddr {
        let transport = self.transport();
        let addr = transport.advertise_addr();
        transport.close().await;
        addr
    }

    /// Starts a node at a free port.
    pub async fn start(&self, builder: Builder) -> TestNode {
        self.start_at(self.any_port(), builder).await
    }

    /// Starts a node at this address.
    pub async fn start_at(&self, at: SocketAddr, builder: Builder) -> TestNode {
        self.start_over(self.bind(at, None), builder).await
    }

    /// Starts a node over a transport that the test has bound with its own settings.
    pub async fn start_over(&self, transport: Inner, builder: Builder) -> TestNode {
        self.try_start(builder, self.wrap(transport)).await.unwrap()
    }

    /// Starts a node at a free port, with these hooks instead of the cluster's rules.
    pub async fn start_with_hooks(&self, builder: Builder, hooks: Arc<dyn Hooks>) -> TestNode {
        let transport = self.bind(self.any_port(), None).with_hooks(hooks);
        self.try_start(builder, transport).await.unwrap()
    }

    /// Starts a node at a free port that advertises another address.
    pub async fn start_advertising(&self, advertised: SocketAddr, builder: Builder) -> TestNode {
        let bound = self.setup.bind(&self.network, self.any_port(), Some(advertised), None);
        self.start_over(bound.unwrap(), builder).await
    }

    fn bind(&self, at: SocketAddr, tls: Option<TlsConfig>) -> Inner {
        self.setup.bind(&self.network, at, None, tls).unwrap()
    }

    /// Starts a node with its own certificates, at a free port.
    pub async fn start_with_tls(
        &self,
        builder: Builder,
        tls: TlsConfig,
    ) -> Result<TestNode, StartError> {
        self.try_start(builder, self.wrap(self.bind(self.any_port(), Some(tls)))).await
    }

    /// Starts a node over this transport, or returns the error of the start.
    ///
    /// The future is boxed, so that this crate compiles the node once for all test binaries.
    pub fn try_start(
        &self,
        mut builder: Builder,
        transport: TestTransport,
    ) -> BoxFuture<'static, Result<TestNode, StartError>> {
        self.setup.configure(builder.config());
        Box::pin(builder.start(transport))
    }

    /// Starts a node with the settings of [`quick`], and [a reader](with_reader).
    pub async fn node(&self, name: &str) -> TestNode {
        self.start(with_reader(quick(name))).await
    }

    /// Starts `n` nodes with the names `n0`, `n1` and so on, and joins them. `change` adjusts their
    /// [`quick`] settings.
    pub async fn joined_with(&self, n: usize, change: impl Fn(&mut Config)) -> Vec<TestNode> {
        let mut nodes = Vec::new();
        for i in 0..n {
            let mut config = quick(&format!("n{i}"));
            change(&mut config);
            nodes.push(self.start(with_reader(config)).await);
        }
        join_all(&nodes).await;
        nodes
    }

    /// Starts `n` nodes with [`quick`] settings, and joins them.
    pub async fn joined(&self, n: usize) -> Vec<TestNode> {
        self.joined_with(n, |_| {}).await
    }
}

/// Returns a builder for a node that reads and discards its messages, so that it accepts reliable
/// ones.
pub fn with_reader(config: Config) -> Builder {
    let (builder, mut messages) = Builder::new(config).messages();
    tokio::spawn(async move { while messages.next().await.is_some() {} });
    builder
}

/// Starts a single node over UDP and TCP with these transport settings, on any address.
pub async fn start_net(net: NetConfig, mut builder: Builder) -> TestNode {
    builder.config().insecure = true;
    let transport = Inner::Net(NetTransport::bind(net).unwrap());
    Cluster::at(Setup::Net, Ipv4Addr::LOCALHOST.into()).start_over(transport, builder).await
}

/// Returns the default settings of UDP and TCP at a free port of this test's loopback address.
pub fn localhost() -> NetConfig {
    NetConfig::new(any_port().parse().unwrap())
}

/// Raises the soft limit of file descriptors, because the clusters of all tests share one process.
pub fn allow_many_descriptors() {
    rlimit::increase_nofile_limit(u64::MAX).unwrap();
}

/// Joins all nodes to the first one, and waits until they agree.
pub async fn join_all(nodes: &[TestNode]) {
    for node in &nodes[1..] {
        node.join([nodes[0].addr().to_string()]).await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

/// Returns the addresses of the nodes.
pub fn addrs(nodes: &[&TestNode]) -> Vec<SocketAddr> {
    nodes.iter().map(|node| node.addr()).collect()
}

/// Returns the state of a member in the member table of one node.
pub fn state(at: &TestNode, name: &str) -> Option<NodeState> {
    at.member(name).map(|member| member.state)
}

/// Waits until the member has this state in the member tables of all these nodes.
pub async fn until_state(nodes: &[&TestNode], name: &str, is: NodeState) {
    let what = format!("{name} is {is} at all nodes");
    until(&what, || nodes.iter().all(|node| state(node, name) == Some(is))).await;
}

/// Returns the preset for one machine at double speed. A failed member is declared dead within one
/// to three seconds.
pub fn quick(name: &str) -> Config {
    let mut config = Config::local(name);
    let protocol = &mut config.protocol;
    protocol.probe_interval = Duration::from_millis(400);
    protocol.probe_timeout = Duration::from_millis(150);
    protocol.gossip_interval = Duration::from_millis(50);
    protocol.suspicion_max_timeout_mult = 2;
    // The preset's timeout of one second is too short while tests run in parallel on few cores.
    protocol.stream_timeout = Duration::from_secs(5);
    config
}

/// Returns an address with port 0, at an [`own_loopback`] address that only this test uses.
pub fn any_port() -> String {
    thread_local! {
        static OWN: IpAddr = own_loopback();
    }
    OWN.with(|ip| SocketAddr::new(*ip, 0).to_string())
}

/// Returns a loopback address that no other cluster uses.
///
/// Nodes send updates to the address of a dead member for a while. If all clusters shared one
/// address, a node of another test could get the same port and accept these updates.
pub fn own_loopback() -> IpAddr {
    static CLUSTERS: AtomicU32 = AtomicU32::new(0);
    if UdpSocket::bind("127.0.0.2:0").is_err() {
        // On macOS, only 127.0.0.1 works without configuration.
        return Ipv4Addr::LOCALHOST.into();
    }
    let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
    let [_, _, process_high, process_low] = std::process::id().to_be_bytes();
    // A process has more than 254 clusters, so their number continues in the second part. Other
    // tests use 127.0.0.1, so this part is never 0. The last part is neither 0 nor 255.
    let [_, _, _, block] = ((u32::from(process_high) + number / 254) % 255 + 1).to_be_bytes();
    let [_, _, _, host] = (number % 254 + 1).to_be_bytes();
    Ipv4Addr::new(127, block, process_low, host).into()
}
