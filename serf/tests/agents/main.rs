//! Pools of Serf agents and Rust members.
//!
//! The tests need the program `serf`, or `SERF=<path>`. They pass with old and current versions:
//! that of Debian's package and that of `go install github.com/hashicorp/serf/cmd/serf@latest`.

mod changes;
mod comparison;
mod nodes;
mod plan;
mod rtt;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use memberlist::Encryption;
use memberlist::security::{KeySize, SecretKey};
use memberlist_serf::{Answer, Config, KeyCommand, QueryOptions, Status};

use crate::nodes::{Agent, BOUND, Member, wait};

/// With this value, each Rust member forwards a query 16 times, and so to all 14 others. With
/// Serf's 8 transmissions, gossip misses a member now and then, and the tests could not require an
/// answer of each.
const RETRANSMIT_MULT: u32 = 8;

/// Starts three agents and twelve Rust members.
async fn pool(dir: &Path, key: Option<&str>) -> (Vec<Agent>, Vec<Member>) {
    let agents: Vec<_> = (0..3).map(|i| Agent::start(&format!("go{i}"), dir, key)).collect();
    for agent in &agents {
        wait("an agent starts", || agent.status(&agent.name).is_some()).await;
    }
    for agent in &agents[1..] {
        let joined = agent.run("join", &[&agents[0].addr.to_string()]);
        assert!(joined.contains("Successfully"), "{joined}");
    }
    let mut members = Vec::new();
    for i in 0..12 {
        let mut config = Config::new(format!("rust{i}"));
        config.memberlist.encryption = key.map(|key| Encryption::from_base64(key).unwrap());
        config.memberlist.protocol.retransmit_mult = RETRANSMIT_MULT;
        let member = Member::start(config).await;
        member.serf.join(agents[i % 3].addr).await.unwrap();
        members.push(member);
    }
    for member in &members {
        member.serf.memberlist().wait_for_members(15, BOUND).await.unwrap();
    }
    for agent in &agents {
        wait("an agent lists all", || agent.run("members", &[]).matches("alive").count() == 15)
            .await;
    }
    (agents, members)
}

async fn check_events(agents: &[Agent], members: &[Member]) {
    let expected: Vec<String> = (0..20).map(|i| format!("event {i}")).collect();
    for (i, event) in expected.iter().enumerate() {
        if i % 2 == 0 {
            members[i % 12].serf.send_event("test", event.clone()).unwrap();
        } else {
            let sent = agents[i % 3].run("event", &["-coalesce=false", "test", event]);
            assert!(sent.contains("dispatched"), "{sent}");
        }
    }
    let sorted = |mut events: Vec<String>| {
        events.sort_unstable();
        events
    };
    let expected = sorted(expected);
    for agent in agents {
        wait("an agent has all events", || agent.events().len() >= 20).await;
    }
    for member in members {
        wait("a member has all events", || member.events().len() >= 20).await;
    }
    // Messages go on for a while. No event may arrive twice.
    tokio::time::sleep(Duration::from_secs(3)).await;
    for events in agents.iter().map(Agent::events).chain(members.iter().map(Member::events)) {
        assert_eq!(sorted(events), expected);
    }
}

async fn check_queries(agents: &[Agent], members: &[Member]) {
    let options = QueryOptions { wants_receipts: true, relay_factor: 2, ..QueryOptions::default() };
    let mut answers = members[3].serf.query("who", "", &options).unwrap();
    let (mut names, mut receipts) = (BTreeSet::new(), BTreeSet::new());
    while let Some(answer) = answers.next().await {
        match answer {
            Answer::Response { from, payload } => assert!(payload == from && names.insert(from)),
            Answer::Receipt { from } => assert!(receipts.insert(from)),
            _ => {}
        }
    }
    assert_eq!((names.len(), receipts.len()), (15, 15), "{names:?} {receipts:?}");
    let answered = agents[1].run("query", &["-relay-factor=2", "who"]);
    assert!(answered.contains("Total Responses: 15"), "{answered}");
    let reached = agents[2].run("reachability", &[]);
    assert!(reached.contains("Successfully contacted all live nodes"), "{reached}");
}

async fn check_keys(agents: &[Agent], members: &[Member]) {
    let [first, second] = [0, 1].map(|_| SecretKey::generate(KeySize::Bits128).unwrap());
    for command in [KeyCommand::Install(first.clone()), KeyCommand::Use(first.clone())] {
        let report = members[5].serf.keys(&command).await.unwrap();
        assert!(report.done == 15 && report.is_complete(), "{report:?}");
    }
    for option in ["install", "use"] {
        let done = agents[0].run("keys", &[&format!("-{option}={}", &*second.to_base64())]);
        assert!(done.contains("Success"), "{done}");
    }
    let report = members[5].serf.keys(&KeyCommand::Remove(first)).await.unwrap();
    assert!(report.is_complete(), "{report:?}");
    let listed = agents[1].run("keys", &["-list"]);
    let columns: Vec<_> = listed.split_whitespace().collect();
    assert!(columns.contains(&&**second.to_base64()), "{listed}");
    assert_eq!(columns.iter().filter(|column| **column == "[15/15]").count(), 2, "{listed}");
}

async fn check_departures(agents: &[Agent], members: &mut Vec<Member>) {
    agents[0].run("force-leave", &["rust1"]);
    // A leave is known everywhere after a second. The member refutes at once.
    tokio::time::sleep(Duration::from_secs(3)).await;
    for agent in agents {
        wait("it is alive", || agent.status("rust1").as_deref() == Some("alive")).await;
    }
    let last = members.pop().unwrap();
    last.serf.leave(Duration::from_secs(10)).await.unwrap();
    for agent in agents {
        wait("it has left", || agent.status("rust11").as_deref() == Some("left")).await;
    }
    wait("it has left", || members[0].status("rust11") == Some(Status::Left)).await;
}

async fn check(key: Option<&str>) {
    let dir = tempfile::tempdir().unwrap();
    let (agents, mut members) = pool(dir.path(), key).await;
    check_events(&agents, &members).await;
    check_queries(&agents, &members).await;
    if key.is_some() {
        check_keys(&agents, &members).await;
    }
    check_departures(&agents, &mut members).await;
    for member in &members {
        let drops = member.serf.drops();
        assert_eq!((drops.malformed, drops.coordinates, drops.queue), (0, 0, 0), "{drops:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Serf"]
async fn a_mixed_pool_works() {
    check(None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Serf"]
async fn an_encrypted_mixed_pool_works() {
    let key = SecretKey::generate(KeySize::Bits128).unwrap();
    check(Some(&key.to_base64())).await;
}
