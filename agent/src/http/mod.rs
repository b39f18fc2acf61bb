//! The routes of `--http`: the status page with its data ([`status`]), metrics for Prometheus
//! ([`exporter`]), and the probes of an orchestrator.
//!
//! There is no authentication, so requests cannot change anything, and only the metrics and probes
//! are open to other hosts by default. Data from the network is not trusted:
//!
//! - Names and meta of members are sent as JSON or plain text. The page puts them into text nodes
//!   only. The headers allow only the page's own script, and do not allow it to create elements
//!   from text.
//! - The page rejects requests for any host name except `localhost`. This stops DNS rebinding, in
//!   which a foreign site lets its own host name point to this machine.
//! - The numbers of connections and viewers are limited. A slow viewer loses messages.

pub(crate) mod exporter;
mod server;
mod status;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::uri::Authority;
use axum::middleware::{Next, from_fn, map_response_with_state};
use axum::response::{Html, IntoResponse, Json, Response, Sse, sse};
use axum::routing::get;
use axum::{Extension, Router};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::stream::{self, Stream, StreamExt};
use memberlist::metrics::Metrics;
use memberlist::{AnyTransport, Bytes, Memberlist};
use memberlist_serf::Serf;
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::broadcast::{self, WeakSender, error::RecvError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::exporter::{Exporter, Naming};
use self::server::{Client, Limits, serve};
use self::status::{BACKLOG, Changes, PageData, Snapshot};
use crate::output::sanitize::clean;

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");
/// The placeholders in the page for the style and the script.
const STYLE_PLACEHOLDER: &str = "/* page.css */\n";
const SCRIPT_PLACEHOLDER: &str = "// page.js\n";
/// The maximum number of viewers at the same time.
const MAX_VIEWERS: usize = 32;
/// The maximum number of connections at the same time, including those of viewers.
const MAX_CONNECTIONS: usize = 128;
/// The longest time to receive the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time for unfinished answers when the agent stops.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// How long the node's task may take to respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The content type of the Prometheus text format.
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A bound server that does not answer yet, because the node has not started.
pub(crate) struct Http {
    listener: TcpListener,
    addr: SocketAddr,
    label: String,
    exporter: Exporter,
}

/// The running server.
pub(crate) struct Server {
    /// The server stops when this is dropped.
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
}

/// The state that all request handlers share.
struct Site {
    data: Arc<PageData>,
    exporter: Arc<Exporter>,
    /// The messages for the viewers. The channel closes when the node is shut down.
    changes: WeakSender<sse::Event>,
    /// One permit for each viewer.
    viewer_permits: Arc<Semaphore>,
    page: Bytes,
    /// The `Content-Security-Policy` of the page.
    policy: HeaderValue,
}

/// The answer to a request that fails.
type Rejection = (StatusCode, &'static str);

const STOPPING: Rejection = (StatusCode::SERVICE_UNAVAILABLE, "this node is stopping\n");

impl Http {
    pub(crate) fn bind(
        at: SocketAddr,
        name: &str,
        label: &str,
        naming: Naming,
    ) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("--http {at}: {error}");
        let listener = server::listen(at).map_err(failed)?;
        let addr = listener.local_addr().map_err(failed)?;
        let exporter = Exporter::new(name, label, naming)?;
        Ok(Self { listener, addr, label: label.to_owned(), exporter })
    }

    /// Returns the bound address.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the settings with which the node writes its metrics to this server.
    pub(crate) fn metrics(&self) -> Metrics {
        self.exporter.metrics()
    }

    /// Starts to answer requests about the node. `is_public` opens the page to every client.
    pub(crate) fn serve(
        self,
        node: Memberlist<AnyTransport>,
        pool: Option<Serf<AnyTransport>>,
        is_public: bool,
    ) -> Result<Server, String> {
        let site = Site::start(PageData::new(node, pool, self.label), self.exporter)?;
        let (stop, stopped) = oneshot::channel::<()>();
        let limits = Limits { connections: MAX_CONNECTIONS, head_timeout: HEAD_TIMEOUT };
        // An error means that the sender was dropped, which also stops the server.
        let until = async move { drop(stopped.await) };
        let server = tokio::spawn(serve(self.listener, routes(site, is_public), limits, until));
        Ok(Server { stop, server })
    }
}

impl Site {
    /// Starts publishing the node's changes to viewers.
    fn start(data: PageData, exporter: Exporter) -> Result<Arc<Self>, String> {
        let data = Arc::new(data);
        let exporter = Arc::new(exporter);
        let (sender, _) = broadcast::channel(BACKLOG);
        let (page, policy) = page()?;
        let site = Arc::new(Self {
            data: Arc::clone(&data),
            exporter: Arc::clone(&exporter),
            changes: sender.downgrade(),
            viewer_permits: Arc::new(Semaphore::new(MAX_VIEWERS)),
            page,
            policy,
        });
        tokio::spawn(async move { data.publish(exporter, sender).await });
        Ok(site)
    }
}

impl Server {
    /// Stops the server after the unfinished answers, or after [`LAST_ANSWERS`]. The node must be
    /// shut down already, which ends the streams of the viewers.
    pub(crate) async fn end(mut self) {
        drop(self.stop);
        if timeout(LAST_ANSWERS, &mut self.server).await.is_err() {
            self.server.abort();
        }
    }
}

fn routes(site: Arc<Site>, is_public: bool) -> Router {
    let page = Router::new()
        .route("/", get(front))
        .route("/events", get(events))
        .route("/state.json", get(state))
        .route("/explain/{*name}", get(explain));
    let page = if is_public { page } else { page.route_layer(from_fn(require_local)) };

    page.route("/metrics", get(metrics))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .fallback(async || (StatusCode::NOT_FOUND, "page not found\n"))
        .layer(map_response_with_state(Arc::clone(&site), add_security_headers))
        .with_state(site)
}

async fn front(State(site): State<Arc<Site>>) -> Html<Bytes> {
    Html(site.page.clone())
}

async fn state(State(site): State<Arc<Site>>) -> Result<Json<Snapshot>, Rejection> {
    site.data.snapshot().await.map(Json).map_err(|_| STOPPING)
}

async fn explain(
    State(site): State<Arc<Site>>,
    Path(name): Path<String>,
) -> Result<String, Rejection> {
    match site.data.node.explain(&name).await {
        Ok(Some(explanation)) => {
            let text = explanation.to_string();
            Ok(text.lines().map(|line| clean(line) + "\n").collect())
        }
        Ok(None) => Err((StatusCode::NOT_FOUND, "no member has this name\n")),
        Err(_) => Err(STOPPING),
    }
}

async fn metrics(State(site): State<Arc<Site>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], site.exporter.render(&site.data.node))
}

/// Checks that the node's task runs. The network doesn't count, since a restart wouldn't fix it.
async fn healthz(State(site): State<Arc<Site>>) -> (StatusCode, String) {
    probe(site.data.node.health()).await
}

async fn readyz(State(site): State<Arc<Site>>) -> (StatusCode, String) {
    probe(site.data.node.readiness()).await
}

async fn probe<T>(check: impl Future<Output = Result<T, impl ToString>>) -> (StatusCode, String) {
    let reason = match timeout(PROBE_TIMEOUT, check).await {
        Ok(Ok(_)) => return (StatusCode::OK, "ok\n".to_owned()),
        Ok(Err(reason)) => reason.to_string(),
        Err(_) => format!("the node did not respond within {} s", PROBE_TIMEOUT.as_secs()),
    };
    (StatusCode::SERVICE_UNAVAILABLE, clean(&reason) + "\n")
}

/// Streams server-sent events: a `snapshot`, then each `change`, and `stats` every second. After
/// lost messages, another `snapshot` follows.
async fn events(
    State(site): State<Arc<Site>>,
) -> Result<Sse<impl Stream<Item = Result<sse::Event, axum::Error>>>, Rejection> {
    let permit = Arc::clone(&site.viewer_permits).try_acquire_owned().map_err(|_| {
        (StatusCode::SERVICE_UNAVAILABLE, "too many viewers; use /state.json instead\n")
    })?;
    let changes = site.changes.upgrade().ok_or(STOPPING)?.subscribe();
    let viewer = Viewer { site, changes, lost: Some(0), _permit: permit };
    Ok(Sse::new(stream::unfold(viewer, Viewer::next).map(Ok)))
}

/// A client of the event stream.
struct Viewer {
    site: Arc<Site>,
    changes: Changes,
    /// The number of lost messages, if the next message must be a snapshot.
    lost: Option<u64>,
    _permit: OwnedSemaphorePermit,
}

impl Viewer {
    async fn next(mut self) -> Option<(sse::Event, Self)> {
        if self.lost.is_none() {
            match self.changes.recv().await {
                Ok(message) => return Some((message, self)),
                Err(RecvError::Lagged(lost)) => self.lost = Some(lost),
                Err(RecvError::Closed) => return None,
            }
        }
        let snapshot = self.site.data.restart(&mut self.changes, self.lost.take()?).await?;
        Some((snapshot, self))
    }
}

/// Rejects clients on other hosts, forwarded requests, and requests for foreign host names.
async fn require_local(
    Extension(client): Extension<Client>,
    request: Request,
    next: Next,
) -> Result<Response, Rejection> {
    let is_forwarded =
        ["forwarded", "x-forwarded-for"].iter().any(|name| request.headers().contains_key(*name));
    let text = if client == Client::Remote {
        "this page is only served to the agent's own host; use localhost or a tunnel, or start the agent with --http-public\n"
    } else if is_forwarded {
        "this page is not served through a proxy; use a tunnel, or start the agent with --http-public\n"
    } else if !names_this_machine(request.headers()) {
        "use the address at which the agent listens or localhost, or start the agent with --http-public\n"
    } else {
        return Ok(next.run(request).await);
    };
    Err((StatusCode::FORBIDDEN, text))
}

async fn add_security_headers(State(site): State<Arc<Site>>, mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, site.policy.clone());
    for (name, value) in [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Returns whether the `Host` header has an IP address or `localhost`. A missing header is
/// accepted: browsers always send it, but other programs may not.
fn names_this_machine(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST) else { return true };
    let Ok(authority) = Authority::try_from(host.as_bytes()) else { return false };
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost") || host.parse::<std::net::IpAddr>().is_ok()
}

/// Returns the page with its style and script, and its `Content-Security-Policy`. The policy allows
/// only this script and this style, by their hashes, and requests to this server.
fn page() -> Result<(Bytes, HeaderValue), String> {
    let whole = PAGE.replace(STYLE_PLACEHOLDER, STYLE).replace(SCRIPT_PLACEHOLDER, SCRIPT);
    // The hash includes the line break after the opening tag.
    let hash = |content: &str| BASE64_STANDARD.encode(Sha256::digest(format!("\n{content}")));
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
        hash(SCRIPT),
        hash(STYLE)
    );
    let policy = HeaderValue::from_str(&policy).map_err(|error| error.to_string())?;
    Ok((whole.into(), policy))
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, BodyDataStream};
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;
    use memberlist::{Config, TransportConfig, TransportKind};
    use serde_json::Value;

    use super::*;

    async fn open(site: &Arc<Site>) -> BodyDataStream {
        let mut viewer =
            events(State(Arc::clone(site))).await.into_response().into_body().into_data_stream();
        assert_eq!(next(&mut viewer).await["missed"], 0);
        viewer
    }

    /// Returns the data of the next snapshot or change.
    async fn next(viewer: &mut BodyDataStream) -> Value {
        let reading = async {
            loop {
                let message = viewer.next().await.unwrap().unwrap();
                let message = str::from_utf8(&message).unwrap();
                if !message.starts_with("event: stats") {
                    let data = message.lines().find_map(|line| line.strip_prefix("data: "));
                    return serde_json::from_str(data.unwrap()).unwrap();
                }
            }
        };
        timeout(Duration::from_secs(60), reading).await.expect("a message arrives")
    }

    async fn start() -> (Memberlist<AnyTransport>, Arc<Site>) {
        let addr = ([127, 0, 0, 1], 0).into();
        let transport = AnyTransport::bind(&TransportConfig::new(TransportKind::Tcp, addr));
        let node = Memberlist::start(transport.unwrap(), Config::lan("a")).await.unwrap();
        let exporter = Exporter::new("a", "", Naming::Plain).unwrap();
        let site = Site::start(PageData::new(node.clone(), None, String::new()), exporter).unwrap();
        (node, site)
    }

    #[tokio::test]
    async fn another_host_gets_only_the_metrics_and_probes_unless_the_page_is_public() {
        let (_node, site) = start().await;
        for (client, is_public, sees_page) in [
            (Client::Local, false, true),
            (Client::Remote, false, false),
            (Client::Remote, true, true),
        ] {
            let service = TowerToHyperService::new(routes(Arc::clone(&site), is_public));
            let is_served = async |route| {
                let request = Request::get(route).extension(client).body(Body::empty()).unwrap();
                service.call(request).await.unwrap().status() != StatusCode::FORBIDDEN
            };
            for route in ["/", "/events", "/state.json", "/explain/a"] {
                assert_eq!(is_served(route).await, sees_page, "{client:?}: {route}");
            }
            for route in ["/metrics", "/healthz", "/readyz"] {
                assert!(is_served(route).await, "{client:?}: {route}");
            }
        }
    }

    #[tokio::test]
    async fn a_viewer_that_falls_behind_gets_a_snapshot_instead_of_its_backlog() {
        let (node, site) = start().await;
        let mut slow = open(&site).await;
        let mut quick = open(&site).await;

        for round in 1..=300 {
            node.update_meta(format!("round {round}")).await.unwrap();
            assert_eq!(next(&mut quick).await["meta"], format!("round {round}"));
        }

        let snapshot = next(&mut slow).await;
        assert!(snapshot["missed"].as_u64() > Some(0), "{snapshot}");
        assert_eq!(snapshot["members"][0]["meta"], "round 300");
        node.update_meta("later").await.unwrap();
        assert_eq!(next(&mut slow).await["meta"], "later");
    }
}
