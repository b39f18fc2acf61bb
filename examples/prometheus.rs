//! A node whose metrics Prometheus can read.
//!
//! The node has its own recorder, from the crate `metrics-exporter-prometheus`. The page `/metrics`
//! shows its content. To copy this program, add these dependencies to those on the manual's metrics
//! page:
//!
//! ```toml
//! axum = "0.8"
//! clap = { version = "4", features = ["derive"] }
//! metrics = "0.25"
//! ```
//!
//! ```text
//! cargo run --example prometheus
//! cargo run --example prometheus -- --serve 127.0.0.1:9000
//! ```
//!
//! The first command starts two nodes on loopback, reads the page like Prometheus, prints some of
//! its lines and ends. The second one keeps running. Prometheus reads it with this configuration:
//!
//! ```text
//! scrape_configs:
//!   - job_name: memberlist
//!     honor_labels: true
//!     static_configs: [{targets: ["127.0.0.1:9000"]}]
//! ```
//!
//! `docs` has a dashboard and alerts for these metrics.

use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::get;
use clap::Parser;
use memberlist::metrics::{BUCKETS, CATALOGUE, Metrics};
use memberlist::net::NetTransport;
use memberlist::{Config, Memberlist};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{interval, sleep};

type Failure = Box<dyn Error + Send + Sync>;

/// The interval at which the recorder sorts samples into buckets. Without this, they would use more
/// and more memory if Prometheus does not read the page.
const UPKEEP: Duration = Duration::from_secs(5);
/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(60);
/// The metrics that the demonstration prints.
const SHOWN: [&str; 4] = [
    "memberlist_members{",
    "memberlist_health_score{",
    "memberlist_probe_rtt_count{",
    "memberlist_packets{",
];

/// A node whose metrics Prometheus can read.
#[derive(Parser)]
struct Args {
    /// Keep running, with the metrics of one node at http://ADDR:PORT/metrics. There is no access
    /// control
    #[arg(long, value_name = "ADDR:PORT")]
    serve: Option<SocketAddr>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &Args) -> Result<(), Failure> {
    let at = args.serve.unwrap_or(([127, 0, 0, 1], 0).into());
    let listener = TcpListener::bind(at).await?;
    let at = listener.local_addr()?;
    let (node, handle) = start("node-1").await?;
    let app = Router::new().route("/metrics", get(async move || handle.render()));
    let server = async { axum::serve(listener, app).await };
    println!("metrics of {} at http://{at}/metrics", node.name());
    if args.serve.is_some() {
        return Ok(server.await?);
    }
    tokio::select! {
        served = server => Ok(served?),
        shown = demonstrate(&node, at) => shown,
    }
}

/// Starts a node with its own recorder.
async fn start(name: &str) -> Result<(Memberlist<NetTransport>, PrometheusHandle), Failure> {
    // Prometheus distinguishes the nodes by these labels. No label has the name of another member.
    let mut builder = PrometheusBuilder::new()
        .add_global_label("node", name)
        .add_global_label("cluster", "example");
    for &(name, bounds) in BUCKETS {
        builder = builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), bounds)?;
    }
    let recorder = builder.build_recorder();
    let (handle, upkeep) = (recorder.handle(), recorder.handle());
    tokio::spawn(async move {
        let mut ticks = interval(UPKEEP);
        loop {
            ticks.tick().await;
            upkeep.run_upkeep();
        }
    });

    let mut config = Config::local(name);
    config.metrics =
        Metrics::default().with_scope(move |write| metrics::with_local_recorder(&recorder, write));
    let transport = NetTransport::bind_addr("127.0.0.1:0".parse()?)?;
    Ok((Memberlist::start(transport, config).await?, handle))
}

/// Starts a second node, and reads the page until it shows the join.
async fn demonstrate(node: &Memberlist<NetTransport>, at: SocketAddr) -> Result<(), Failure> {
    let (other, _) = start("node-2").await?;
    other.join([node.addr().to_string()]).await?;
    let deadline = Instant::now() + BOUND;
    let complete = |page: &str| {
        page.lines().any(|line| line.starts_with(SHOWN[0]) && line.ends_with(" 2"))
            && page.lines().any(|line| line.starts_with(SHOWN[2]) && !line.ends_with(" 0"))
    };
    let page = loop {
        let page = fetch(at).await?;
        if complete(&page) {
            break page;
        }
        if Instant::now() > deadline {
            return Err("two members and a round trip are not on the page".into());
        }
        sleep(Duration::from_millis(100)).await;
    };
    let missing = CATALOGUE.iter().map(|metric| metric.name.replace('.', "_")).find(|name| {
        // This node has no keys, so it has no metrics for them.
        !name.starts_with("memberlist_key_") && !page.contains(&format!("# TYPE {name} "))
    });
    if let Some(name) = missing {
        return Err(format!("{name} is documented and not on the page").into());
    }
    for line in page.lines().filter(|line| SHOWN.iter().any(|name| line.starts_with(name))) {
        println!("{}", line);
    }
    println!("the page has {} lines", page.lines().count());
    node.shutdown().await;
    other.shutdown().await;
    Ok(())
}

/// Reads the page with a minimal HTTP request.
async fn fetch(at: SocketAddr) -> Result<String, Failure> {
    let mut stream = TcpStream::connect(at).await?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    match answer.split_once("\r\n\r\n") {
        Some((head, page)) if head.contains(" 200 ") => Ok(page.to_owned()),
        _ => Err(format!("unexpected answer: {answer}").into()),
    }
}
