//! Names that the application has verified.

use std::convert::identity;

use memberlist_transport::{Destination, SendError, Source, Transport};
use memberlist_transport_tcp::streams::{Connection, HandOverError};
use tokio::io::{DuplexStream, duplex};

use super::{SECOND, addr, config, dialling, send, without_dials};
use crate::common::{receive, to};

fn verified(name: &'static str) -> impl Fn(DuplexStream) -> Connection {
    move |stream| Connection::from(stream).with_verified_name(name)
}

fn source(host: u8, name: &str) -> Source {
    Source { addr: addr(host), authenticated_name: Some(name.into()) }
}

#[tokio::test(start_paused = true)]
async fn packets_and_streams_have_the_verified_name_in_both_directions() {
    let server = without_dials(config(1));
    let client = dialling(config(2), &server, verified("server"), verified("client"));
    send(&client, &server, b"there").await;
    assert_eq!(receive(&server).await.1, source(2, "client"));
    send(&server, &client, b"back").await;
    assert_eq!(receive(&client).await.1, source(1, "server"));
    let _there = client.open_stream(&to(&server), SECOND).await.unwrap();
    assert_eq!(server.accept_stream().await.unwrap().1, source(2, "client"));
    let _back = server.open_stream(&to(&client), SECOND).await.unwrap();
    assert_eq!(client.accept_stream().await.unwrap().1, source(1, "server"));
    assert_eq!(server.stats().dials_failed, 0, "a verified name is a proof, so no dial is needed");
}

#[tokio::test(start_paused = true)]
async fn a_peer_gets_no_traffic_for_another_member() {
    let server = without_dials(config(1));
    let client = dialling(config(2), &server, verified("server"), identity);
    let other = Destination { addr: addr(1), name: Some("other".into()) };
    let error = client.open_stream(&other, SECOND).await.unwrap_err().to_string();
    assert!(error.ends_with(r#"verified identity is for "server", not for "other""#), "{error}");
    client.send_packet(&other, b"waits for the dial").await.unwrap();
    tokio::time::sleep(SECOND).await;
    send(&client, &server, b"x").await;
    assert_eq!(receive(&server).await.0, b"x");
    assert!(matches!(client.send_packet(&other, b"y").await, Err(SendError::Io { .. })));
}

#[tokio::test(start_paused = true)]
async fn an_own_name_requires_verified_names() {
    let server = without_dials(config(1));
    let mut named = config(2);
    named.own_name = Some("client".into());
    let client = dialling(named, &server, identity, identity);
    assert_eq!(client.own_name().as_deref(), Some("client"));
    assert_eq!(client.acceptor().hand_over(duplex(1).0), Err(HandOverError::MissingName));
    client.open_stream(&to(&server), SECOND).await.unwrap_err();
    assert_eq!(client.stats().names_refused, 2);
}
