//! An axum service that serves its routes and gossips on one port.
//!
//! A node dials a peer with `GET /gossip` and an HTTP upgrade, as a WebSocket client does. After
//! the response, the connection belongs to the transport. The route is open to every client, so the
//! nodes encrypt with a key.
//!
//! The program starts three services, and reads the route `/members` of each. Next, one service
//! leaves.
//!
//! ```text
//! cargo run --release --example shared_port
//! ```

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, HOST, UPGRADE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::ListenerExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use memberlist::security::{KeySize, Keyring, SecretKey};
use memberlist::streams::{Acceptor, Connection, StreamConfig, StreamTransport};
use memberlist::{Config, Encryption, Memberlist};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

type Failure = Box<dyn Error + Send + Sync>;
type Node = Memberlist<StreamTransport>;

// ---- the glue -----------------------------------------------------------------------------------

const PATH: &str = "/gossip";
const PROTOCOL: &str = "memberlist";

/// Starts a node that advertises the service's address. Returns it with the route that the service
/// must add.
async fn start_node(addr: SocketAddr, config: Config) -> Result<(Node, Router), Failure> {
    let transport = StreamTransport::new(StreamConfig::new(addr), |to| dial(to.addr))?;
    let route = Router::new().route(PATH, get(accept)).with_state(transport.acceptor());
    Ok((Memberlist::start(transport, config).await?, route))
}

/// Opens a stream to another service.
async fn dial(to: SocketAddr) -> io::Result<TokioIo<Upgraded>> {
    let tcp = TcpStream::connect(to).await?;
    tcp.set_nodelay(true)?;
    upgrade(tcp, to).await.map(TokioIo::new).map_err(io::Error::other)
}

async fn upgrade(tcp: TcpStream, to: SocketAddr) -> Result<Upgraded, Failure> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tcp)).await?;
    tokio::spawn(connection.with_upgrades());
    let request = Request::get(PATH)
        .header(HOST, to.to_string())
        .header(CONNECTION, "upgrade")
        .header(UPGRADE, PROTOCOL)
        .body(Body::empty())?;
    let response = sender.send_request(request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(format!("{to} answered GET {PATH} with {}", response.status()).into());
    }
    Ok(hyper::upgrade::on(response).await?)
}

/// Answers the request of `dial`, and hands its connection to the transport.
async fn accept(
    State(acceptor): State<Acceptor>,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    request: Request,
) -> Response {
    let headers = [(CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)];
    if request.headers().get(UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
        return (StatusCode::UPGRADE_REQUIRED, headers).into_response();
    }
    if acceptor.is_closed() {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    tokio::spawn(async move {
        if let Ok(stream) = hyper::upgrade::on(request).await {
            // The transport needs the address for its log, and for its limits of each source.
            let connection = Connection::from(TokioIo::new(stream)).with_remote_addr(remote);
            // A rejected stream is closed, and the peer dials again.
            let _ = acceptor.hand_over(connection);
        }
    });
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

// ---- the service --------------------------------------------------------------------------------

struct Service {
    node: Node,
    server: JoinHandle<io::Result<()>>,
}

impl Service {
    async fn start(name: &str, key: &SecretKey) -> Result<Self, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut config = Config::lan(name);
        config.encryption = Some(Encryption::new(Keyring::new(key.clone())));
        let (node, gossip) = start_node(listener.local_addr()?, config).await?;

        let routes = Router::new().route("/members", get(members)).with_state(node.clone());
        let app = routes.merge(gossip).into_make_service_with_connect_info::<SocketAddr>();
        // Without this option, the kernel delays small packets, such as the answer to a probe.
        let listener = listener.tap_io(|tcp| drop(tcp.set_nodelay(true)));
        let watched = node.clone();
        let server = axum::serve(listener, app).with_graceful_shutdown(async move {
            watched.wait_for_shutdown().await;
        });
        Ok(Self { node, server: tokio::spawn(server.into_future()) })
    }

    /// Leaves the cluster, and then lets the server finish its requests.
    ///
    /// The server must run until the node has left. Otherwise a member whose dial is refused would
    /// report a crash.
    async fn stop(self) -> Result<(), Failure> {
        let left = self.node.leave(Duration::from_secs(5)).await;
        self.node.shutdown().await;
        self.server.await??;
        Ok(left?)
    }
}

async fn members(State(node): State<Node>) -> String {
    node.members().iter().map(|member| member.name()).collect::<Vec<_>>().join(" ")
}

// ---- a trial ------------------------------------------------------------------------------------

/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(60);

/// Returns the whole response to an ordinary request.
async fn fetch(addr: SocketAddr, path: &str) -> io::Result<String> {
    let mut tcp = TcpStream::connect(addr).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n\r\n");
    tcp.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    tcp.read_to_string(&mut response).await?;
    Ok(response)
}

/// Waits until the route `/members` of each node lists these names.
async fn until_listed(nodes: &[&Node], names: &str) -> Result<(), Failure> {
    for node in nodes {
        while !fetch(node.addr(), "/members").await?.ends_with(&format!("\r\n{names}")) {
            sleep(Duration::from_millis(20)).await;
        }
        println!("http://{}/members lists {names}", node.addr());
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let key = SecretKey::generate(KeySize::Bits256)?;
    let ada = Service::start("ada", &key).await?;
    let bob = Service::start("bob", &key).await?;
    let eve = Service::start("eve", &key).await?;
    bob.node.join(ada.node.addr()).await?;
    eve.node.join(ada.node.addr()).await?;
    timeout(BOUND, until_listed(&[&ada.node, &bob.node, &eve.node], "ada bob eve")).await??;

    timeout(BOUND, eve.stop()).await??;
    println!("eve has left, and its server has stopped");
    timeout(BOUND, until_listed(&[&ada.node, &bob.node], "ada bob")).await??;
    bob.stop().await?;
    ada.stop().await
}
