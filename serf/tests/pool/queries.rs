//! Queries and their answers.

use std::time::Duration;

use bytes::Bytes;
use memberlist::memory::LinkConfig;
use memberlist_serf::wire::{Message, QueryResponse};
use memberlist_serf::{Answer, Answers, Event, Query, QueryOptions, SendError, Subscription};
use tokio::time::{Instant, sleep, timeout};

use crate::net::{BOUND, Events, GOSSIP_TIME, Net, Node, addr, delayed, leave, tags};

async fn next_query(events: &mut Subscription) -> Option<Query> {
    loop {
        if let Event::Query(query) = events.next().await? {
            return Some(query);
        }
    }
}

/// Answers each query with its payload.
fn echo(node: &Node) {
    let node = node.clone();
    let mut events = node.subscribe();
    tokio::spawn(async move {
        while let Some(query) = next_query(&mut events).await {
            node.respond(&query, query.payload.clone()).unwrap();
        }
    });
}

/// Returns all answers as sorted lines.
async fn lines(mut answers: Answers) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(answer) = answers.next().await {
        lines.push(match answer {
            Answer::Receipt { from } => format!("{from} receipt"),
            Answer::Response { from, payload } => format!("{from} {}", payload.escape_ascii()),
            _ => panic!("{answer:?}"),
        });
    }
    lines.sort();
    lines
}

fn with_receipts() -> QueryOptions {
    QueryOptions { wants_receipts: true, ..QueryOptions::default() }
}

/// Serf: `TestSerf_Query`.
#[tokio::test(start_paused = true)]
async fn all_members_send_receipts_and_their_applications_answer() {
    let [first, second, _third] = Net::new().pool().await;
    echo(&first);
    echo(&second);
    let answers = second.query("load", "hi", &with_receipts()).unwrap();
    assert_eq!(lines(answers).await, ["n1 hi", "n1 receipt", "n2 hi", "n2 receipt", "n3 receipt"]);
}

/// Serf: `TestSerf_Query_Filter`.
#[tokio::test(start_paused = true)]
async fn only_members_that_pass_all_filters_answer() {
    let all = Net::new().pool_with::<3>(|config| config.tags = tags("role", "web-1.east")).await;
    all.iter().for_each(echo);
    all[2].set_tags(tags("role", "web 3")).await.unwrap();
    let mut options = QueryOptions { relay_factor: 1, ..with_receipts() };
    options.filters.names = vec!["n2".to_owned(), "n3".to_owned()];
    options.filters.tags = tags("role", r"^[\w.-]{1,63}$");
    let answers = all[0].query("load", "hi", &options).unwrap();
    assert_eq!(lines(answers).await, ["n2 hi", "n2 receipt"]);
}

/// Serf: `TestSerf_Query_Deduplicate`.
#[tokio::test(start_paused = true)]
async fn duplicate_receipts_and_answers_are_ignored() {
    let net = Net::new();
    let [first, second, _third] = net.pool().await;
    net.0.set_default_link(LinkConfig { duplicate: 1.0, ..delayed(1) });
    echo(&second);
    let options = QueryOptions { relay_factor: 2, ..with_receipts() };
    let answers = first.query("load", "hi", &options).unwrap();
    assert_eq!(lines(answers).await, ["n1 receipt", "n2 hi", "n2 receipt", "n3 receipt"]);
}

#[tokio::test(start_paused = true)]
async fn a_relay_delivers_an_answer_over_a_blocked_link() {
    let net = Net::new();
    let [first, second, _third] = net.pool().await;
    net.0.block(addr(2), addr(1));
    echo(&second);
    for (relay_factor, expected) in [(0, &[][..]), (2, &["n2 hi"])] {
        let options = QueryOptions { relay_factor, ..QueryOptions::default() };
        assert_eq!(lines(first.query("load", "hi", &options).unwrap()).await, expected);
    }
}

/// Serf: `TestSerf_Query_sizeLimit`, `TestSerf_Query_sizeLimitIncreased`.
#[tokio::test(start_paused = true)]
async fn a_query_over_1024_bytes_needs_a_higher_limit() {
    let net = Net::new();
    let [first] = net.pool().await;
    let mut events = Events::of(&first);
    let error = first.query("refused", vec![0; 1024], &QueryOptions::default()).err().unwrap();
    assert!(matches!(error, SendError::TooLarge { limit: 1024, .. }), "{error}");
    let mut config = crate::net::config(2);
    config.max_query_bytes = 2048;
    let second = net.join(2, config, 1).await;
    let _answers = second.query("sent", vec![0; 1024], &QueryOptions::default()).unwrap();
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await, ["sent"]);
    let error = second.query("no packet", vec![0; 1500], &QueryOptions::default()).err().unwrap();
    assert!(matches!(error, SendError::TooLarge { limit: ..1400, .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_answer_of_1024_encoded_bytes_is_sent_and_a_longer_one_is_refused() {
    let [first, second] = Net::new().pool().await;
    let mut events = second.subscribe();
    // The random ID of a query takes 5 bytes, or fewer in one of 30,000 queries.
    let response = QueryResponse {
        flags: 0,
        from: "n2".to_owned(),
        id: u32::MAX,
        time: 1,
        payload: vec![0; 1000].into(),
    };
    let overhead = Message::QueryResponse(response).encode().len() - 1000;
    for wanted in [Some(944), Some(970), None] {
        let mut answers = first.query("load", "", &QueryOptions::default()).unwrap();
        let query = timeout(BOUND, next_query(&mut events)).await.unwrap().unwrap();
        let Err(SendError::TooLarge { len, limit: 1024 }) = second.respond(&query, vec![0; 1024])
        else {
            panic!("the fields of an answer count too");
        };
        assert!((overhead - 4..=overhead).contains(&(len - 1024)), "{len}");
        let longest = 1024 - (len - 1024);
        let error = second.respond(&query, vec![0; longest + 1]).unwrap_err();
        assert!(matches!(error, SendError::TooLarge { len: 1025, .. }), "{error}");
        let payload = Bytes::from(vec![7; wanted.unwrap_or(longest)]);
        second.respond(&query, payload.clone()).unwrap();
        assert_eq!(answers.next().await, Some(Answer::Response { from: "n2".to_owned(), payload }));
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_after_the_deadline_is_refused() {
    let [node] = Net::new().pool().await;
    let mut events = node.subscribe();
    let options = QueryOptions { timeout: Some(Duration::from_secs(1)), ..QueryOptions::default() };
    let _answers = node.query("load", "", &options).unwrap();
    let query = next_query(&mut events).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    assert!(matches!(node.respond(&query, ""), Err(SendError::TooLate)));
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_events_delays_no_query() {
    let all = Net::new().pool::<3>().await;
    for node in &all {
        echo(node);
    }
    let answers = all[0].query("load", "hi", &QueryOptions::default()).unwrap();
    for number in 0..400 {
        all[0].send_event(&number.to_string(), vec![0; 400]).unwrap();
    }
    assert_eq!(lines(answers).await, ["n1 hi", "n2 hi", "n3 hi"]);
}

#[tokio::test(start_paused = true)]
async fn a_response_can_exceed_a_packet() {
    let [first, second] = Net::new().pool_with(|config| config.max_answer_bytes = 9000).await;
    let mut events = second.subscribe();
    let answers = first.query("load", "", &QueryOptions::default()).unwrap();
    second.respond(&next_query(&mut events).await.unwrap(), "x".repeat(8000)).unwrap();
    assert_eq!(lines(answers).await, [format!("n2 {}", "x".repeat(8000))]);
}

#[tokio::test(start_paused = true)]
async fn members_that_left_do_not_lengthen_a_query() {
    let [first, others @ ..] = Net::new().pool::<10>().await;
    for node in others {
        leave(node).await;
    }
    let start = Instant::now();
    lines(first.query("load", "", &QueryOptions::default()).unwrap()).await;
    assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
}
