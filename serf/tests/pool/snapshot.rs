//! Restarts with a snapshot file.

use std::fs;

use memberlist_serf::{Config, Event, QueryOptions, Serf, Status};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::net::{
    Events, GOSSIP_TIME, Net, Node, SYNC_TIME, addr, config, leave, status, wait, wait_for,
};

/// The snapshot file of the member `n2`.
struct File(TempDir);

impl File {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn config(&self) -> Config {
        let mut config = config(2);
        config.snapshot = Some(self.0.path().join("snapshot"));
        config
    }

    fn read(&self) -> String {
        fs::read_to_string(self.0.path().join("snapshot")).unwrap()
    }
}

/// Starts `n1`, and `n2` with these settings. Both have received an event and a query.
async fn used_pool(net: &Net, config: Config) -> [Node; 2] {
    let [first] = net.pool().await;
    let second = net.join(2, config, 1).await;
    first.send_event("old event", "").unwrap();
    first.query("old query", "", &QueryOptions::default()).unwrap();
    sleep(GOSSIP_TIME).await;
    [first, second]
}

/// Serf: `TestSerf_SnapshotRecovery`.
#[tokio::test(start_paused = true)]
async fn a_removed_member_returns_by_its_snapshot_and_repeats_no_event() {
    let net = Net::new();
    let file = File::new();
    let [first, second] = used_pool(&net, file.config()).await;
    second.shutdown().await;
    wait_for(&[&first], "n2", Status::Failed).await;
    first.force_leave("n2", false).await;
    let (second, mut events) = net.start_recorded(2, file.config()).await;
    sleep(GOSSIP_TIME).await;
    assert_eq!([status(&first, "n2"), status(&second, "n1")], [Some(Status::Alive); 2]);
    assert_eq!(events.names().await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_restart_delivers_only_the_missed_events_although_old_ones_are_ignored() {
    for also_joins in [false, true] {
        let net = Net::new();
        let file = File::new();
        let mut config = file.config();
        config.ignore_old_events = true;
        let [first, second] = used_pool(&net, config.clone()).await;
        // The last write is the regular one, as in a crash.
        drop(second);
        wait_for(&[&first], "n2", Status::Failed).await;
        first.send_event("missed", "").unwrap();
        sleep(SYNC_TIME).await;
        let (second, mut events) = net.start_recorded(2, config).await;
        if also_joins {
            second.join(addr(1)).await.unwrap();
        }
        sleep(GOSSIP_TIME).await;
        assert_eq!(events.names().await, ["missed"], "with a join: {also_joins}");
    }
}

/// Serf: `TestSerf_Leave_SnapshotRecovery`, `TestSnapshotter_leave`.
#[tokio::test(start_paused = true)]
async fn a_leave_resets_the_snapshot_so_a_restart_joins_nobody() {
    let net = Net::new();
    let file = File::new();
    let [first, second] = used_pool(&net, file.config()).await;
    leave(second).await;
    assert_eq!(file.read(), "clock: 0\nevent-clock: 0\nquery-clock: 0\n");
    let second = net.start(2, file.config()).await;
    sleep(SYNC_TIME).await;
    assert_eq!(second.members().len(), 1);
    assert_eq!(status(&first, "n2"), Some(Status::Left));
}

/// Serf: `TestSnapshotter_leave_rejoin`.
#[tokio::test(start_paused = true)]
async fn with_rejoin_after_leave_the_snapshot_keeps_members_and_clocks() {
    let net = Net::new();
    let file = File::new();
    let mut config = file.config();
    config.rejoin_after_leave = true;
    let [first, second] = used_pool(&net, config.clone()).await;
    leave(second).await;
    assert!(file.read().ends_with("event-clock: 1\nquery-clock: 1\n"), "{}", file.read());
    let (second, mut events) = net.start_recorded(2, config).await;
    sleep(GOSSIP_TIME).await;
    assert_eq!([status(&first, "n2"), status(&second, "n1")], [Some(Status::Alive); 2]);
    assert_eq!(events.names().await, [""; 0]);
}

/// Serf: `TestSnapshotter`.
#[tokio::test(start_paused = true)]
async fn the_snapshot_follows_the_alive_members_and_a_restart_continues_its_clocks() {
    let net = Net::new();
    let file = File::new();
    fs::write(file.config().snapshot.unwrap(), "clock: 70\nevent-clock: 30\nquery-clock: 8\n")
        .unwrap();
    let [_first, third] = [net.start(1, config(1)).await, net.join(3, config(3), 1).await];
    let second = net.join(2, file.config(), 1).await;
    let has_third = || file.read().contains("alive: n3 10.0.0.3:7946\n");
    wait("n3 is stored", has_third).await;
    third.shutdown().await;
    wait("n3 is removed", || !has_third()).await;
    let _third = net.join(3, config(3), 1).await;
    wait("n3 is stored again", has_third).await;
    second.send_event("next", "").unwrap();
    second.query("next", "", &QueryOptions::default()).unwrap();
    second.shutdown().await;
    let content = file.read();
    assert!(content.ends_with("event-clock: 31\nquery-clock: 9\n"), "{content}");
    let clock = content.lines().find_map(|line| line.strip_prefix("clock: ")).unwrap();
    assert!(clock.parse::<u64>().unwrap() > 70, "{content}");
}

/// Serf: `TestSnapshotter_forceCompact`.
#[tokio::test(start_paused = true)]
async fn only_the_first_subscriber_after_a_restart_gets_the_events_since_the_start() {
    let net = Net::new();
    let file = File::new();
    let [first, second] = used_pool(&net, file.config()).await;
    assert!(Events::of(&second).names().await.is_empty(), "this was no restart");
    second.shutdown().await;
    first.send_event("missed", "").unwrap();
    sleep(GOSSIP_TIME).await;

    let second = net.start(2, file.config()).await;
    sleep(GOSSIP_TIME).await;
    assert_eq!(Events::of(&second).names().await, ["missed"]);
    assert!(Events::of(&second).names().await.is_empty());
    second.shutdown().await;

    let second = net.start(2, file.config()).await;
    for _ in 0..7 {
        sleep(GOSSIP_TIME * 3).await;
        for _ in 0..300 {
            first.send_event("many", "").unwrap();
        }
    }
    sleep(GOSSIP_TIME * 3).await;
    let events = Events::of(&second).take().await;
    assert!(matches!(events[..3], [Event::Joined(_), Event::Joined(_), Event::Missed(52..)]));
}

#[tokio::test(start_paused = true)]
async fn the_snapshot_does_not_grow_with_events_and_queries() {
    let file = File::new();
    let node = Net::new().start(2, file.config()).await;
    for _ in 0..3 {
        for _ in 0..100 {
            node.send_event("event", "").unwrap();
            node.query("query", "", &QueryOptions::default()).unwrap();
        }
        sleep(GOSSIP_TIME).await;
    }
    let content = file.read();
    assert!(content.ends_with("event-clock: 300\nquery-clock: 300\n"), "{content}");
    assert!(content.lines().count() <= 4, "{content}");
}

/// Serf: `TestSnapshotter_slowDiskNotBlockingEventCh`.
#[tokio::test(start_paused = true)]
async fn events_are_delivered_while_the_snapshot_cannot_be_written() {
    let net = Net::new();
    let file = File::new();
    let [first, second] = used_pool(&net, file.config()).await;
    let mut events = Events::of(&second);
    fs::remove_dir_all(file.0.path()).unwrap();
    for name in ["one", "two"] {
        first.send_event(name, "").unwrap();
        sleep(GOSSIP_TIME).await;
        assert_eq!(events.names().await, [name]);
    }
    fs::create_dir(file.0.path()).unwrap();
    sleep(GOSSIP_TIME).await;
    assert!(file.read().contains("event-clock: 3\n"), "{}", file.read());
}

/// Serf: `TestSnapshotter_blockedUpstreamNotBlockingMemberlist`.
#[tokio::test(start_paused = true)]
async fn a_subscriber_that_does_not_read_blocks_neither_the_member_nor_its_snapshot() {
    let file = File::new();
    let node = Net::new().start(2, file.config()).await;
    let mut events = Events::of(&node);
    for _ in 0..2100 {
        node.send_event("event", "").unwrap();
    }
    wait("the clock is stored", || file.read().contains("event-clock: 2100\n")).await;
    assert!(events.take().await.contains(&Event::Missed(52)));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_member_waits_for_those_of_its_last_run() {
    let net = Net::new();
    let file = File::new();
    fs::write(file.config().snapshot.unwrap(), "alive: n1 10.0.0.1:7946\n").unwrap();
    let second = net.start(2, file.config()).await;
    second.send_event("now", "").unwrap();
    wait("the clock is stored", || file.read().contains("event-clock: 1\n")).await;
    assert!(file.read().contains("alive: n1 "), "{}", file.read());
    let _first = net.start(1, config(1)).await;
    wait_for(&[&second], "n1", Status::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_cannot_be_written_is_reported_at_the_start() {
    let mut config = config(1);
    config.snapshot = Some("/no/such/directory/snapshot".into());
    let error = Serf::start(Net::new().bind(1), config).await.err().unwrap().to_string();
    assert!(error.contains("/no/such/directory/snapshot"), "{error}");
}
