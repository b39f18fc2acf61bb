//! Service discovery. Members announce services in their member state, and a consumer lists them on
//! a web page.
//!
//! A service is a key such as `service/web`, whose value is its address. The keys go with their
//! member. The page is at `/`, and has the same content as JSON at `/services.json`.
//!
//! Without arguments, the program starts three services and the page. It stops one service, waits
//! until the page does not list it any more, and ends. With `--serve`, the page stays until Ctrl-C:
//!
//! ```text
//! cargo run --release --example service_discovery
//! cargo run --release --example service_discovery -- --serve 127.0.0.1:8080
//! ```

use std::error::Error;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::extract::State;
use axum::response::Html;
use axum::routing::get;
use axum::{Json, Router};
use clap::Parser;
use memberlist::{Config, Memberlist, NodeState};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

type Failure = Box<dyn Error + Send + Sync>;

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const PREFIX: &str = "service/";
/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(60);

/// Lists the services of a cluster on a page.
#[derive(Parser, Debug)]
struct Flags {
    /// Keep the page at this address until Ctrl-C.
    #[arg(long)]
    serve: Option<SocketAddr>,
}

/// A service of a live member.
#[derive(Serialize)]
struct Listed {
    service: String,
    at: SocketAddr,
    member: String,
    /// `alive` or `suspect`. The consumer decides whether to use a suspected member.
    state: NodeState,
}

fn services(node: &Memberlist) -> Vec<Listed> {
    let mut listed = Vec::new();
    for member in node.members() {
        for (key, value) in node.member_state(member.id()).with_prefix(PREFIX) {
            // The value comes from the network, so it may be invalid.
            let Ok(at) = String::from_utf8_lossy(value).parse() else { continue };
            let service = key[PREFIX.len()..].to_owned();
            listed.push(Listed {
                service,
                at,
                member: member.id().to_string(),
                state: member.state,
            });
        }
    }
    listed
}

fn page(node: Memberlist) -> Router {
    let json = async |State(node): State<Memberlist>| Json(services(&node));
    Router::new().route("/", get(html)).route("/services.json", get(json)).with_state(node)
}

async fn html(State(node): State<Memberlist>) -> Html<String> {
    let mut rows = String::new();
    for Listed { service, at, member, state } in services(&node) {
        let (service, member) = (escape(&service), escape(&member));
        // Writing into a string cannot fail.
        let _ = writeln!(rows, "<tr><td>{service}<td>{at}<td>{member}<td>{state}");
    }
    let head = "<!doctype html><title>Services</title><meta http-equiv=refresh content=2>";
    Html(format!(
        "{head}\n<table>\n<tr><th>service<th>address<th>member<th>state\n{rows}</table>\n"
    ))
}

/// Escapes names and keys, which come from other nodes and must not become markup of the page.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let flags = Flags::parse();
    let consumer = Memberlist::bind(ANY_PORT, Config::lan("consumer")).await?;
    let listener = TcpListener::bind(flags.serve.unwrap_or(ANY_PORT)).await?;
    let at = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, page(consumer.clone())).into_future());

    let mut services = Vec::new();
    for (name, key, addr) in [
        ("web-1", "service/web", "10.0.0.1:8080"),
        ("web-2", "service/web", "10.0.0.2:8080"),
        ("cache", "service/redis", "10.0.0.3:6379"),
    ] {
        let service = Memberlist::bind(ANY_PORT, Config::lan(name)).await?;
        service.set_state(key, addr).await?;
        service.join(consumer.addr()).await?;
        services.push(service);
    }
    println!("http://{at}/ and http://{at}/services.json");
    if flags.serve.is_some() {
        return Ok(tokio::signal::ctrl_c().await?);
    }

    let listed = ["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:6379"];
    let all =
        until_page(at, "all services are listed", |page| listed.iter().all(|s| page.contains(s)));
    println!("{}", all.await?);
    // This sends no leave message, as if the process had crashed. The page changes when the member
    // is declared dead.
    services[1].shutdown().await;
    let gone = until_page(at, "web-2 is not listed any more", |page| !page.contains("web-2"));
    println!("{}", gone.await?);
    let json = fetch(at, "/services.json").await?;
    println!("{}", json);
    match (json.contains("web-2"), json.contains("10.0.0.1:8080")) {
        (false, true) => Ok(()),
        _ => Err("the page and the JSON have different content".into()),
    }
}

/// Fetches the page until it fits.
async fn until_page(
    at: SocketAddr,
    what: &str,
    wanted: impl Fn(&str) -> bool,
) -> Result<String, Failure> {
    let waiting = async {
        loop {
            let page = fetch(at, "/").await?;
            if wanted(&page) {
                return Ok(page);
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    let page = timeout(BOUND, waiting).await.unwrap_or_else(|_| Err("not in time".into()));
    page.inspect(|_| println!("{}", what))
        .map_err(|error: Failure| format!("{what}: {error}").into())
}

/// Sends a minimal HTTP request.
async fn fetch(at: SocketAddr, path: &str) -> Result<String, Failure> {
    let mut stream = TcpStream::connect(at).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200 ") => Ok(body.to_owned()),
        _ => Err(format!("unexpected answer: {answer}").into()),
    }
}
