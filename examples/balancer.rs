//! A `tower` balancer over the members that are ready.
//!
//! `member_changes` reports which members have the key `ready`, and the balancer keeps one client
//! for each of them. A restart is a removal and an insert, so no client outlives the process for
//! which it was made.
//!
//! ```text
//! cargo run --release --example balancer
//! ```

use std::convert::Infallible;
use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use futures::{Stream, StreamExt};
use memberlist::{Builder, Bytes, Config, Member, MemberChange, Memberlist, NodeId, RequestError};
use tokio::time::{sleep, timeout};
use tower::balance::p2c::Balance;
use tower::discover::Change;
use tower::load::{CompleteOnResponse, PendingRequestsDiscover};
use tower::util::BoxService;
use tower::{BoxError, Service, ServiceExt, service_fn};

/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(60);

/// A client returns the record for which it was made, and the answer.
type Client = BoxService<Bytes, (Member, Bytes), RequestError>;

/// Returns the client for one member. A gRPC channel or a pool of HTTP connections would fit here
/// too.
fn client(node: Memberlist, member: Member) -> Client {
    BoxService::new(service_fn(move |payload: Bytes| {
        let node = node.clone();
        let member = member.clone();
        async move {
            let answer = node.request(member.id(), payload, Duration::from_secs(5)).await?;
            Ok((member, answer))
        }
    }))
}

/// Translates the changes of the ready members for `tower`.
fn discover(
    node: Memberlist,
) -> impl Stream<Item = Result<Change<NodeId, Client>, Infallible>> + Unpin {
    let changes = node.member_changes(|_, state| state.contains_key("ready"));
    changes.filter_map(move |change| {
        ready(match change {
            MemberChange::Insert(member) => {
                println!("insert {}", member.id());
                Some(Ok(Change::Insert(member.id().clone(), client(node.clone(), member))))
            }
            MemberChange::Remove(member) => {
                println!("remove {}", member.id());
                Some(Ok(Change::Remove(member.id().clone())))
            }
            // A request finds the member's current address by its name.
            MemberChange::Update(_) => None,
        })
    })
}

/// Starts a server that answers each request.
async fn serve(name: &str, at: SocketAddr, seed: SocketAddr) -> Result<Memberlist, BoxError> {
    let (builder, mut requests) = Builder::new(Config::lan(name)).requests();
    let node = builder.bind(at).await?;
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.respond("pong");
        }
    });
    node.join(seed).await?;
    node.wait_until_ready(Duration::from_secs(60)).await?;
    node.set_state("ready", "").await?;
    Ok(node)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let any_port = "127.0.0.1:0".parse()?;
    let front = Memberlist::bind(any_port, Config::lan("front")).await?;
    let clients =
        PendingRequestsDiscover::new(discover(front.clone()), CompleteOnResponse::default());
    let mut balancer = Balance::new(clients);
    let mut until_answered_by = async |server: &Memberlist| {
        let run = server.local_member().and_then(|member| member.run_id()).ok_or("no run id")?;
        let asking = async {
            loop {
                match balancer.ready().await?.call("ping".into()).await {
                    Ok((member, _)) if member.run_id() == Some(run) => break,
                    // Another server has answered, or the request has met a restart.
                    _ => sleep(Duration::from_millis(10)).await,
                }
            }
            println!("{} has answered the client for its run {run}", server.name());
            Ok::<(), BoxError>(())
        };
        timeout(BOUND, asking).await?
    };

    let a = serve("a", any_port, front.addr()).await?;
    let b = serve("b", any_port, front.addr()).await?;
    until_answered_by(&a).await?;
    until_answered_by(&b).await?;

    // The restart is too quick for a death.
    b.shutdown().await;
    let b = serve("b", b.addr(), front.addr()).await?;
    until_answered_by(&b).await
}
