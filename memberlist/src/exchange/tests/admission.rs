//! The limits on inbound streams.

use memberlist_protocol::wire::topics;

use super::*;
use crate::stream::open::DONE;
use crate::stream::refused::UNKNOWN_TOPIC;

/// Returns a client whose server serves one stream at a time.
fn client_of_small_server() -> (Client, IncomingRequests) {
    let client = Client::new(node("a"));
    let requests = client.start_server(node("b"), 1);
    (client, requests)
}

fn multiplex_opening() -> MessageFrames {
    MessageFrames::request(topics::MULTIPLEX, Bytes::from_static(b"\0\x01a\x01b"))
}

/// Returns how the server treats a new protocol stream.
async fn treatment(client: &Client) -> &'static str {
    // The server rejects this topic only if it serves the stream.
    match client.call(MessageFrames::request(u16::MAX, Bytes::new())).await {
        Err(ChannelError::Refused(text)) if text.starts_with(UNKNOWN_TOPIC) => "served",
        Err(ChannelError::Busy(_)) => "busy",
        Err(ChannelError::Eof | ChannelError::Reset(_)) => "closed",
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn twice_as_many_streams_get_a_busy_reply_as_are_served_and_the_rest_are_closed() {
    for (open, expected) in [(0, "served"), (1, "busy"), (2, "busy"), (3, "closed")] {
        let (client, _requests) = client_of_small_server();
        let mut silent = Vec::new();
        for _ in 0..open {
            silent.push(client.open().await);
        }
        assert_eq!(treatment(&client).await, expected, "after {open} streams");
    }
}

/// A busy node sends no challenge, so the opening could be a recording.
#[tokio::test(start_paused = true)]
async fn a_busy_node_accepts_no_idle_or_multiplexed_stream() {
    let idle_opening = || MessageFrames::request(topics::IDLE, "a".into());
    for opening in [idle_opening, multiplex_opening] {
        let (client, _requests) = client_of_small_server();
        let silent = client.open().await;
        let reply = client.call(opening()).await;
        assert!(matches!(reply, Err(ChannelError::Busy(_))), "{reply:?}");

        drop(silent);
        tokio::time::sleep(Duration::from_millis(100)).await;
        let reply = client.call(opening()).await;
        assert!(matches!(reply, Ok(StreamItem::Response { status: DONE, .. })), "{reply:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_leave_the_protocol_its_streams() {
    let client = Client::new(node("a"));
    let mut requests = client.start_server(node("b"), 1);
    let (response, ()) = tokio::join!(client.fetch("b", 0), async {
        let request = requests.next().await.unwrap();
        assert_eq!(treatment(&client).await, "served");
        request.respond("");
    });
    assert_eq!(response, Ok(0));
}
