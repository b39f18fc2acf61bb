//! Nodes, transports and payloads for the table.

use std::sync::LazyLock;

use memberlist::{
    AnyTransport, Builder, Config, Memberlist, Messages, TransportConfig, TransportKind,
};
use memberlist_bench::ours;
use memberlist_bench_fleet::payload::Corpus;

pub(crate) type Node = Memberlist<AnyTransport>;

/// A transport that is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Column {
    pub(crate) name: &'static str,
    kind: TransportKind,
    has_tls: bool,
}

pub(crate) const COLUMNS: [Column; 4] = [
    Column { name: "net", kind: TransportKind::Net, has_tls: false },
    Column { name: "tcp", kind: TransportKind::Tcp, has_tls: false },
    Column { name: "tls", kind: TransportKind::Tcp, has_tls: true },
    Column { name: "quic", kind: TransportKind::Quic, has_tls: true },
];

impl Column {
    /// Binds a free port on loopback.
    pub(crate) fn bind(self) -> AnyTransport {
        let config = TransportConfig::new(self.kind, ([127, 0, 0, 1], 0).into());
        ours::bind(&config, self.has_tls).expect("a free port")
    }
}

/// Returns the payloads. The first call generates them, so make it before you start a clock.
pub(crate) fn corpus() -> &'static Corpus {
    const MAX_MESSAGE_BYTES: usize = 20 << 20;
    static CORPUS: LazyLock<Corpus> = LazyLock::new(|| Corpus::random(MAX_MESSAGE_BYTES));
    &CORPUS
}

pub(crate) async fn start(column: Column, config: Config) -> (Node, Messages) {
    let (builder, messages) = Builder::new(config).messages();
    (builder.start(column.bind()).await.expect("the settings"), messages)
}

/// Starts two nodes that know each other, without periodic tasks. The second one receives all
/// messages.
pub(crate) async fn pair(column: Column) -> [Node; 2] {
    let (a, _) = start(column, quiet("a")).await;
    let (b, mut messages) = start(column, quiet("b")).await;
    tokio::spawn(async move { while messages.next().await.is_some() {} });
    a.join([b.addr().to_string()]).await.expect("the join");
    [a, b]
}

/// Returns settings without probes and periodic push/pulls.
pub(crate) fn quiet(name: &str) -> Config {
    let mut config = Config::lan(name);
    config.protocol.probe_interval = std::time::Duration::ZERO;
    config.protocol.push_pull_interval = std::time::Duration::ZERO;
    config
}
