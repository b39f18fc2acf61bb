//! The operations of this library, with a key and otherwise the default LAN settings.

use std::time::Duration;

use clap::ValueEnum;
use memberlist::security::{Keyring, SecretKey};
use memberlist::{
    AnyTransport, Builder, Bytes, Config, Encryption, Memberlist, TransportConfig, TransportKind,
};
use memberlist_bench_fleet::KEY;
use tokio::time::{sleep, timeout};

use crate::Result;
use crate::workload::Workload;

const TIMEOUT: Duration = Duration::from_secs(60);
const READERS: usize = 9;
/// The time for the gossip and the handshakes that follow the readers' joins.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The pause after a change of state, so that the work it causes ends before the next one.
const CHANGE_PAUSE: Duration = Duration::from_millis(50);
const BROADCASTERS: usize = 20;
/// The time until a mesh has its partners, and members use the trees.
const TREE_SETTLE_TIME: Duration = Duration::from_secs(12);
/// Exceeds the spacing of rounds, so that broadcasts don't share packets.
const BROADCAST_PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Transport {
    /// UDP and TCP
    Net,
    /// TCP with TLS
    #[cfg(feature = "aws-lc-rs")]
    Tls,
    /// QUIC without certificates
    #[cfg(feature = "aws-lc-rs")]
    Quic,
}

impl Transport {
    fn bind(self) -> Result<AnyTransport> {
        let config = |kind| TransportConfig::new(kind, ([127, 0, 0, 1], 0).into());
        let transport = match self {
            Self::Net => AnyTransport::bind(&config(TransportKind::Net)),
            #[cfg(feature = "aws-lc-rs")]
            Self::Tls => AnyTransport::bind_with_tls(&config(TransportKind::Tcp), tls()),
            #[cfg(feature = "aws-lc-rs")]
            Self::Quic => AnyTransport::bind(&config(TransportKind::Quic)),
        };
        Ok(transport?)
    }
}

/// Returns the certificate that all nodes share.
#[cfg(feature = "aws-lc-rs")]
fn tls() -> memberlist::quic::TlsConfig {
    use std::sync::LazyLock;

    use memberlist::quic::TlsConfig;

    static TLS: LazyLock<TlsConfig> = LazyLock::new(|| {
        TlsConfig::cluster_ca().expect("a CA").tls("node").expect("a certificate")
    });
    TLS.clone()
}

fn config(name: &str) -> Result<Config> {
    let mut config = Config::lan(name);
    config.encryption = Some(Encryption::new(Keyring::new(SecretKey::from_bytes(&KEY[..16])?)));
    Ok(config)
}

/// Starts a node that discards messages and echoes requests.
async fn start(name: &str, transport: Transport) -> Result<Memberlist<AnyTransport>> {
    let (builder, mut messages) = Builder::new(config(name)?).messages();
    let (builder, mut requests) = builder.requests();

    tokio::spawn(async move { while messages.next().await.is_some() {} });
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            let payload = request.payload.clone();
            request.respond(payload);
        }
    });
    Ok(builder.start(transport.bind()?).await?)
}

async fn pair(transport: Transport) -> Result<[Memberlist<AnyTransport>; 2]> {
    let client = start("client", transport).await?;
    let server = start("server", transport).await?;
    client.join(server.addr()).await?;
    Ok([client, server])
}

pub(crate) async fn messages(workload: Workload, transport: Transport) -> Result<f64> {
    let [client, _server] = pair(transport).await?;
    workload.time(async move |payload| Ok(client.send_reliable("server", payload).await?)).await
}

pub(crate) async fn requests(workload: Workload, transport: Transport) -> Result<f64> {
    let [client, _server] = pair(transport).await?;
    let request = async move |payload: Bytes| {
        let response = client.request("server", payload, TIMEOUT).await?;
        assert_eq!(response.len(), workload.bytes);
        Ok(())
    };
    workload.time(request).await
}

/// Returns the CPU time per reader, which includes the writer's share and the probes.
pub(crate) async fn state_changes(workload: Workload, transport: Transport) -> Result<f64> {
    let writer = start("writer", transport).await?;
    let mut readers = Vec::new();
    for number in 0..READERS {
        let reader = start(&format!("reader-{number}"), transport).await?;
        reader.join(writer.addr()).await?;
        readers.push(reader);
    }
    let mut watches: Vec<_> = readers.iter().map(|reader| reader.watch_state("key")).collect();
    sleep(SETTLE_TIME).await;

    let change = async move |payload: Bytes| {
        writer.set_state("key", payload).await?;
        for watch in &mut watches {
            // A watch starts with the current state, which can be empty.
            while timeout(TIMEOUT, watch.next()).await?.ok_or("a reader has stopped")?.is_empty() {}
        }
        sleep(CHANGE_PAUSE).await;
        Ok(())
    };
    Ok(workload.time(change).await? / READERS as f64)
}

/// Lets the members broadcast in turn. Returns the CPU time per member, which includes the probes.
pub(crate) async fn broadcasts(workload: Workload, transport: Transport) -> Result<f64> {
    let mut members: Vec<(Memberlist<AnyTransport>, _)> = Vec::new();
    for number in 0..BROADCASTERS {
        let (builder, messages) = Builder::new(config(&format!("member-{number}"))?).messages();
        let node = builder.start(transport.bind()?).await?;
        if let Some((seed, _)) = members.first() {
            node.join(seed.addr()).await?;
        }
        members.push((node, messages));
    }
    sleep(TREE_SETTLE_TIME).await;

    let broadcast = async move |payload: Bytes| {
        members.rotate_left(1);
        members[0].0.broadcast(payload).await?;
        for (_, messages) in &mut members[1..] {
            timeout(TIMEOUT, messages.next()).await?.ok_or("a member has stopped")?;
        }
        sleep(BROADCAST_PAUSE).await;
        Ok(())
    };
    Ok(workload.time(broadcast).await? / BROADCASTERS as f64)
}
