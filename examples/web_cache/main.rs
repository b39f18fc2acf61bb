//! A web service that is ready to copy: several processes share a cache.
//!
//! - **Peers**: each process publishes its web address in its member state. A process without one
//!   gets no pages.
//! - **Consistent hashing**: each page belongs to one process. The others redirect to it. When a
//!   member joins or goes, only its share of the pages moves.
//! - **Invalidation**: a change of a page is broadcast, and the owner drops its copy.
//! - **Metrics** for Prometheus are at `/metrics`, and the readiness probe is at `/readyz`.
//! - **SIGTERM and Ctrl-C**: the process gives up its pages, serves the last redirects, and leaves
//!   the cluster.
//!
//! Without arguments, the program starts three processes of itself, tries all of this, and ends:
//!
//! ```text
//! cargo run --example web_cache
//! cargo run --example web_cache -- --name a --data /tmp/pages --http 127.0.0.1:8080 --bind 127.0.0.1:7946
//! cargo run --example web_cache -- --name b --data /tmp/pages --http 127.0.0.1:8081 --bind 127.0.0.1:7947 \
//!     --join 127.0.0.1:7946
//! curl -L http://127.0.0.1:8081/pages/hello
//! curl -X PUT --data 'new text' http://127.0.0.1:8080/pages/hello
//! ```

mod trial;

use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use clap::Parser;
use memberlist::{Builder, Config, Encryption, Memberlist, Messages};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::net::TcpListener;

type Failure = Box<dyn Error + Send + Sync>;

/// How long the listener stays open after the process has given up its pages. In this time, the
/// change reaches all processes, and clients follow the last redirects.
const REDIRECT_GRACE: Duration = Duration::from_secs(2);

/// Serves pages from a shared cache. Without --name, tries the service with three processes.
#[derive(Parser, Debug)]
struct Flags {
    /// The name of this process, unique in the cluster.
    #[arg(long)]
    name: Option<String>,
    /// The directory with the pages, one file for each. All processes use the same directory.
    #[arg(long, default_value = "pages")]
    data: PathBuf,
    /// The address of the web service.
    #[arg(long, default_value = "127.0.0.1:0")]
    http: SocketAddr,
    /// The address for the cluster.
    #[arg(long, default_value = "127.0.0.1:0")]
    bind: SocketAddr,
    /// The cluster address of any other process.
    #[arg(long)]
    join: Vec<String>,
    /// A file with the cluster's key. Required unless --bind is a loopback address.
    #[arg(long)]
    key_file: Option<PathBuf>,
}

struct Service {
    node: Memberlist,
    data: PathBuf,
    /// The pages that belong to this process, and were read.
    cache: Mutex<HashMap<String, String>>,
}

impl Service {
    fn cache(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the web address of the page's owner, unless that is this process.
    fn other_owner(&self, page: &str) -> Option<SocketAddr> {
        let owner =
            self.node.owner_of(page, "http").filter(|owner| owner.id() != self.node.name())?;
        self.node.member_state(owner.id()).get_str("http")?.parse().ok()
    }

    /// Returns the file of a page, unless its name could lead to another directory.
    fn file(&self, page: &str) -> Option<PathBuf> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        (!page.is_empty() && page.chars().all(is_plain)).then(|| self.data.join(page))
    }
}

async fn read_page(State(service): State<Arc<Service>>, Path(page): Path<String>) -> Response {
    let Some(file) = service.file(&page) else { return StatusCode::BAD_REQUEST.into_response() };
    if let Some(http) = service.other_owner(&page) {
        return Redirect::temporary(&format!("http://{http}/pages/{page}")).into_response();
    }
    if let Some(text) = service.cache().get(&page) {
        return ([("x-cache", "hit")], text.clone()).into_response();
    }
    match tokio::fs::read_to_string(file).await {
        Ok(text) => {
            service.cache().insert(page, text.clone());
            ([("x-cache", "miss")], text).into_response()
        }
        Err(_) => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn write_page(
    State(service): State<Arc<Service>>,
    Path(page): Path<String>,
    text: String,
) -> Result<StatusCode, (StatusCode, String)> {
    let failed = |error: &dyn Error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    let file = service.file(&page).ok_or((StatusCode::BAD_REQUEST, "invalid name".to_owned()))?;
    tokio::fs::write(file, text).await.map_err(|error| failed(&error))?;
    service.cache().remove(&page);
    service.node.broadcast(page).await.map_err(|error| failed(&error))?;
    Ok(StatusCode::NO_CONTENT)
}

async fn readyz(State(service): State<Arc<Service>>) -> Result<(), (StatusCode, String)> {
    let unavailable = |reason| (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"));
    service.node.readiness().await.map_err(unavailable)
}

/// Drops the pages that other processes have changed.
async fn receive(service: Arc<Service>, mut messages: Messages) {
    while let Some(message) = messages.next().await {
        service.cache().remove(&*String::from_utf8_lossy(&message.payload));
    }
}

async fn serve(name: String, flags: Flags) -> Result<(), Failure> {
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let listener = TcpListener::bind(flags.http).await?;
    let http = listener.local_addr()?;
    tokio::fs::create_dir_all(&flags.data).await?;

    let mut config = Config::lan(name);
    // The node retries while it is alone, so the processes can start in any order.
    config.seeds = flags.join;
    config.encryption = flags.key_file.map(Encryption::from_join_key_file).transpose()?;
    let (builder, messages) = Builder::new(config).messages();
    let node = builder.bind(flags.bind).await?;
    // Until it has joined, a process would own every page.
    node.wait_until_ready(Duration::from_secs(120)).await?;
    node.set_state("http", http.to_string()).await?;
    println!("ready http={http} cluster={}", node.addr());

    let service = Arc::new(Service { node, data: flags.data, cache: Mutex::default() });
    tokio::spawn(receive(Arc::clone(&service), messages));
    let routes = Router::new()
        .route("/pages/{page}", get(read_page).put(write_page))
        .route("/readyz", get(readyz))
        .route("/metrics", get(async move || metrics.render()))
        .with_state(Arc::clone(&service));

    let node = service.node.clone();
    let end = async move {
        stopped().await;
        // The other processes take over the pages at once. Meanwhile, this one still answers.
        if let Err(error) = node.delete_state("http").await {
            println!("could not give up the pages: {error}");
        }
        tokio::time::sleep(REDIRECT_GRACE).await;
    };
    axum::serve(listener, routes).with_graceful_shutdown(end).await?;

    // The node leaves last, because a node that has left cannot broadcast the change of a page.
    if let Err(error) = service.node.leave(Duration::from_secs(5)).await {
        println!("could not leave: {error}");
    }
    service.node.shutdown().await;
    println!("stopped");
    Ok(())
}

/// Waits for Ctrl-C or SIGTERM.
async fn stopped() {
    let interrupted = async { drop(tokio::signal::ctrl_c().await) };
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        if let Ok(mut terminated) = signal(SignalKind::terminate()) {
            tokio::select! {
                () = interrupted => {}
                _ = terminated.recv() => {}
            }
            return;
        }
    }
    interrupted.await;
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let flags = Flags::parse();
    match flags.name.clone() {
        Some(name) => serve(name, flags).await,
        None => trial::run().await,
    }
}
