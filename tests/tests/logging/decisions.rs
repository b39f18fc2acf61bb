//! The state machine's log, which must explain its decisions without showing any content.

use std::time::Duration;

use memberlist::{Builder, Config, StateBatch};
use memberlist_tests::cluster::{addr, with_reader};
use memberlist_tests::keys::{encrypted, key};
use memberlist_tests::{Cluster, TestNode};
use tokio::time::sleep;
use tracing::Level;

use super::{Line, Log, State, record_log};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the state machines' lines since the last call, each as its message and fields.
fn take_decisions(log: &Log, level: Level) -> Vec<String> {
    let lines = log.take(level).into_iter();
    let lines = lines.filter(|line| line.target.starts_with("memberlist_protocol"));
    lines.map(|Line { message, fields, .. }| format!("{message} {}", fields.join(" "))).collect()
}

/// Asserts that the log has a line for each entry, in this order, with all of that entry's parts.
#[track_caller]
fn assert_tells(lines: &[String], story: &[&[&str]]) {
    let mut rest = lines.iter();
    for parts in story {
        let is_told = rest.any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(is_told, "no {parts:?} in\n{}", lines.join("\n"));
    }
}

async fn start(cluster: &Cluster, builders: impl IntoIterator<Item = Builder>) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for (number, builder) in builders.into_iter().enumerate() {
        nodes.push(cluster.start_and_join(number, builder).await);
    }
    sleep(5 * SECOND).await;
    nodes
}

fn plain(name: &str) -> Builder {
    with_reader(Config::lan(name))
}

#[tokio::test(start_paused = true)]
async fn a_false_suspicion_can_be_followed_from_the_probe_to_the_refutation() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let _nodes = start(&cluster, ["a", "b", "c"].map(plain)).await;
    log.take(Level::TRACE);

    cluster.network().freeze(addr(2));
    sleep(3 * SECOND).await;
    cluster.network().thaw(addr(2));
    sleep(3 * SECOND).await;

    let lines = take_decisions(&log, Level::DEBUG);
    assert_tells(
        &lines,
        &[
            &["probe failed", r#"node="c""#, "verdict=Suspect", "nacked: true"],
            &["suspecting member", r#"node="c""#, "cause=FailedProbe", "timeout="],
            &["refuting", r#"own="c""#, "accusation=Suspect"],
            &["member is alive", r#"own="a""#, r#"node="c""#, "was=Some(Suspect)"],
        ],
    );
}

#[tokio::test(start_paused = true)]
async fn a_death_is_preceded_by_its_cause() {
    for (shows_crashes, cause) in [(false, "no refutation"), (true, "process has exited")] {
        let (log, _guard) = record_log();
        let cluster = Cluster::in_memory(1);
        cluster.network().set_shows_crashes(shows_crashes);
        let _nodes = start(&cluster, ["a", "b", "c", "d"].map(plain)).await;

        cluster.network().crash(addr(3));
        sleep(30 * SECOND).await;
        let story: [&[&str]; 2] =
            [&[cause, r#"node="d""#], &["member is gone", r#"node="d""#, "state=Dead"]];
        assert_tells(&take_decisions(&log, Level::DEBUG), &story);
    }
}

#[tokio::test(start_paused = true)]
async fn syncs_pulls_fetches_and_waits_give_their_reasons() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let with_state = |name| plain(name).delegate(State::default());
    let nodes = start(&cluster, ["a", "b", "c"].map(with_state)).await;
    log.take(Level::TRACE);

    nodes[0].update_state(StateBatch::new().set("large", vec![0; 5000])).await.unwrap();
    for _ in 0..100 {
        nodes[0].broadcast(vec![0; 60_000]).await.unwrap();
    }
    let lines = take_decisions(&log, Level::DEBUG);
    assert_tells(&lines, &[&["pulling member state", "reason=Notice"]]);
    assert_tells(&lines, &[&["pulling broadcasts", "behind=", "1..=1"]]);
    assert_tells(&lines, &[&["broadcast waits", r#"own="a""#, "send backlog"]]);

    // The cut lasts longer than logs keep a broadcast.
    sleep(5 * SECOND).await;
    cluster.network().partition(&[addr(0), addr(1)], &[addr(2)]);
    nodes[0].broadcast("missed").await.unwrap();
    nodes[0].update_meta("changed").await.unwrap();
    sleep(400 * SECOND).await;
    cluster.network().heal();
    nodes[0].broadcast("later").await.unwrap();
    sleep(60 * SECOND).await;
    nodes[0].broadcast("last").await.unwrap();
    sleep(10 * SECOND).await;
    let lines = take_decisions(&log, Level::DEBUG);
    assert_tells(&lines, &[&["starting push/pull", "reason=Periodic"]]);
    assert_tells(&lines, &[&["fetching state", r#"own="c""#, r#"[(Some("a"), 101..="#]]);

    let late = cluster.start_and_join(3, plain("d")).await;
    cluster.network().partition(&[addr(0), addr(2), addr(3)], &[addr(1)]);
    late.update_meta("changed").await.unwrap();
    sleep(2 * SECOND).await;
    cluster.network().heal();
    sleep(10 * SECOND).await;
    let lines = take_decisions(&log, Level::DEBUG);
    assert_tells(&lines, &[&["starting delta sync", "reason=ViewsDiffer"]]);
}

#[tokio::test(start_paused = true)]
async fn every_line_identifies_its_node_and_none_has_content_or_a_raw_name() {
    const SECRET: &str = "zzzz";
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let names = ["a", "b", "c\n\u{1b}[2J\u{202e}"];
    let nodes = start(&cluster, names.map(|name| with_reader(encrypted(name, &[1])))).await;

    for len in [1, 2000] {
        nodes[2].broadcast(SECRET.repeat(len)).await.unwrap();
        nodes[2].update_state(StateBatch::new().set(SECRET, SECRET.repeat(len))).await.unwrap();
    }
    nodes[2].update_meta(SECRET).await.unwrap();
    sleep(SECOND).await;
    cluster.network().partition(&[addr(0), addr(1)], &[addr(2)]);
    sleep(40 * SECOND).await;
    cluster.network().heal();
    sleep(40 * SECOND).await;

    let lines = take_decisions(&log, Level::TRACE);
    assert_tells(&lines, &[&["sending packet", "len="], &["received packet", "len="]]);
    assert_tells(&lines, &[&["suspecting member", r"c\n\u{1b}[2J\u{202e}"]]);
    let key = key(1).to_base64().to_string();
    for line in lines {
        assert!(line.contains(" own=\""), "{line}");
        for hidden in [SECRET, "122, 122", &key, "\n", "\u{1b}", "\u{202e}"] {
            assert!(!line.contains(hidden), "{line:?}");
        }
    }
}
