//! The network of a test, its members, and their events.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use memberlist::memory::{LinkConfig, MemoryNetwork, MemoryTransport};
use memberlist::{Builder, Delegate, Memberlist};
use memberlist_serf::wire::Message;
use memberlist_serf::{Config, Event, Member, Serf, Status, Subscription, Tags};
use tokio::time::{Instant, sleep, timeout};

pub(crate) type Node = Serf<MemoryTransport>;

/// The longest virtual time to wait for anything.
pub(crate) const BOUND: Duration = Duration::from_secs(120);
/// After this time, a small pool has sent a message by gossip as often as it ever will.
pub(crate) const GOSSIP_TIME: Duration = Duration::from_secs(3);
/// This time covers two default intervals of push/pulls and of reconnects.
pub(crate) const SYNC_TIME: Duration = Duration::from_secs(70);

pub(crate) fn addr(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 7946).into()
}

/// Returns the settings of the member `n<host>`, without periodic push/pulls.
///
/// As in Serf, a push/pull at the moment of a leave can make a member report a failure.
pub(crate) fn config(host: u8) -> Config {
    let mut config = Config::new(format!("n{host}"));
    config.memberlist.protocol.push_pull_interval = Duration::ZERO;
    config
}

/// Lets each of these members run several push/pulls.
pub(crate) async fn run_push_pulls(nodes: &[&Node]) {
    for node in nodes {
        let mut settings = node.memberlist().settings().await.unwrap();
        settings.push_pull_interval = SYNC_TIME / 4;
        node.memberlist().reconfigure(settings).await.unwrap();
    }
    sleep(SYNC_TIME).await;
}

pub(crate) fn tags(key: &str, value: &str) -> Tags {
    Tags::from([(key.to_owned(), value.to_owned())])
}

pub(crate) fn delayed(millis: u64) -> LinkConfig {
    LinkConfig { delay: Duration::from_millis(millis), ..LinkConfig::default() }
}

/// A network on which the member `n<host>` usually has the address `10.0.0.<host>`.
pub(crate) struct Net(pub(crate) MemoryNetwork);

impl Net {
    pub(crate) fn new() -> Self {
        let network = MemoryNetwork::new(1);
        network.set_default_link(delayed(1));
        Self(network)
    }

    pub(crate) fn bind(&self, host: u8) -> MemoryTransport {
        self.0.bind(addr(host)).unwrap()
    }

    pub(crate) async fn start(&self, host: u8, config: Config) -> Node {
        Serf::start(self.bind(host), config).await.unwrap()
    }

    /// Starts a member, and records all its events.
    pub(crate) async fn start_recorded(&self, host: u8, config: Config) -> (Node, Events) {
        let (node, [events]) = Serf::start_subscribed(self.bind(host), config).await.unwrap();
        (node, Events(events))
    }

    /// Starts a member that joins the host `seed`.
    pub(crate) async fn join(&self, host: u8, config: Config, seed: u8) -> Node {
        let node = self.start(host, config).await;
        node.join(addr(seed)).await.unwrap();
        node
    }

    /// Starts the members `n1` to `n<N>`, and waits until they list each other.
    pub(crate) async fn pool<const N: usize>(&self) -> [Node; N] {
        self.pool_with(|_| {}).await
    }

    pub(crate) async fn pool_with<const N: usize>(
        &self,
        change: impl Fn(&mut Config),
    ) -> [Node; N] {
        let mut all = Vec::new();
        for host in (1..).take(N) {
            let mut config = config(host);
            change(&mut config);
            all.push(match host {
                1 => self.start(host, config).await,
                _ => self.join(host, config, 1).await,
            });
        }
        wait("all list each other", || all.iter().all(|node| node.members().len() == N)).await;
        sleep(GOSSIP_TIME).await;
        all.try_into().ok().unwrap()
    }

    /// Starts a member without Serf's layer that joins `n1`. The test decides which messages this
    /// member sends.
    pub(crate) async fn puppet(&self, host: u8, delegate: impl Delegate) -> Puppet {
        let builder = Builder::new(config(host).memberlist).delegate(delegate);
        let node = builder.start(self.bind(host)).await.unwrap();
        node.join(addr(1)).await.unwrap();
        Puppet(node)
    }
}

pub(crate) struct Puppet(pub(crate) Memberlist<MemoryTransport>);

impl Puppet {
    /// Sends a message, and waits until the host has processed it.
    pub(crate) async fn send(&self, host: u8, message: Message) {
        self.0.send_to(addr(host), message.encode()).await.unwrap();
        sleep(Duration::from_millis(50)).await;
    }
}

/// A delegate with this payload in its acks.
#[derive(Default)]
pub(crate) struct AckPayload(pub(crate) Bytes);

impl Delegate for AckPayload {
    fn ack_payload(&self) -> Bytes {
        self.0.clone()
    }
}

/// The events of one member.
pub(crate) struct Events(Subscription);

impl Events {
    pub(crate) fn of(node: &Node) -> Self {
        Self(node.subscribe())
    }

    /// Returns the events since the last call.
    pub(crate) async fn take(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        while let Ok(Some(event)) = timeout(Duration::from_millis(1), self.0.next()).await {
            events.push(event);
        }
        events
    }

    /// Takes the events, and returns the kinds of those about this member.
    pub(crate) async fn about(&mut self, name: &str) -> Vec<&'static str> {
        let kind = |event| match event {
            Event::Joined(member) => Some(("joined", member)),
            Event::Left(member) => Some(("left", member)),
            Event::Failed(member) => Some(("failed", member)),
            Event::Updated(member) => Some(("updated", member)),
            Event::Reaped(member) => Some(("reaped", member)),
            _ => None,
        };
        let all = self.take().await.into_iter().filter_map(kind);
        all.filter(|(_, member)| member.name == name).map(|(kind, _)| kind).collect()
    }

    /// Takes the events, and returns the names of the user events and queries.
    pub(crate) async fn names(&mut self) -> Vec<String> {
        let name = |event| match event {
            Event::User(event) => Some(event.name),
            Event::Query(query) => Some(query.name),
            _ => None,
        };
        self.take().await.into_iter().filter_map(name).collect()
    }
}

pub(crate) fn member(at: &Node, name: &str) -> Option<Member> {
    at.members().into_iter().find(|member| member.name == name)
}

pub(crate) fn status(at: &Node, name: &str) -> Option<Status> {
    member(at, name).map(|member| member.status)
}

/// Leaves the pool, and stops.
pub(crate) async fn leave(node: Node) {
    node.leave(BOUND).await.unwrap();
    node.shutdown().await;
}

pub(crate) async fn wait(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < BOUND, "in time: {what}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until all these nodes list the member with this status.
pub(crate) async fn wait_for(at: &[&Node], name: &str, expected: Status) {
    let is_listed = || at.iter().all(|node| status(node, name) == Some(expected));
    wait(&format!("{name} is {expected}"), is_listed).await;
}

/// Waits until none of these nodes lists the member.
pub(crate) async fn wait_until_reaped(at: &[&Node], name: &str) {
    wait(&format!("{name} is reaped"), || at.iter().all(|node| status(node, name).is_none())).await;
}
