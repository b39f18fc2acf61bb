//! User events that a member sends before it has its pool's clock.

use std::time::Duration;

use memberlist::LeaveError;
use memberlist_serf::SendError;
use tokio::time::{Instant, sleep};

use crate::events::send_events;
use crate::net::{BOUND, Events, GOSSIP_TIME, Net, Node, addr, config};

#[tokio::test(start_paused = true)]
async fn a_member_whose_seeds_are_down_still_gets_its_own_event() {
    let mut config = config(1);
    config.memberlist.seeds = vec![addr(9).to_string()];
    let net = Net::new();
    let _silent = net.bind(9);
    let (node, mut events) = net.start_recorded(1, config).await;
    node.send_event("early", "").unwrap();
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await, ["early"]);
    sleep(BOUND).await;
    assert!(events.names().await.is_empty(), "the end of the attempt repeats nothing");
}

async fn start_with_seeds(net: &Net, seeds: &[u8]) -> Node {
    let mut config = config(5);
    config.memberlist.seeds = seeds.iter().map(|host| addr(*host).to_string()).collect();
    net.start(5, config).await
}

#[tokio::test(start_paused = true)]
async fn events_from_while_the_seeds_are_down_reach_an_old_pool() {
    let net = Net::new();
    let job = start_with_seeds(&net, &[9]).await;
    let mut own = Events::of(&job);
    job.send_event("up", "").unwrap();
    assert_eq!(own.names().await, ["up"]);
    sleep(Duration::from_secs(20)).await;

    let seed = net.start(9, config(9)).await;
    send_events(&seed, 600, 0);
    let mut events = Events::of(&seed);
    sleep(BOUND).await;
    assert_eq!(events.names().await, ["up"]);
    assert!(!own.names().await.contains(&"up".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn events_beyond_the_limits_of_the_hold_are_old_for_a_later_joiner() {
    for (seconds, held) in [(58, 700..1200), (62, 0..0)] {
        let net = Net::new();
        let founder = start_with_seeds(&net, &[9]).await;
        let mut own = Events::of(&founder);
        send_events(&founder, 1200, 0);
        assert_eq!(own.names().await.len(), 1200);
        sleep(Duration::from_secs(seconds)).await;

        let mut config = config(2);
        config.ignore_old_events = true;
        let (joiner, mut events) = net.start_recorded(2, config).await;
        joiner.join(addr(5)).await.unwrap();
        sleep(BOUND).await;
        let mut numbers: Vec<u32> =
            events.names().await.iter().map(|name| name.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, held.collect::<Vec<_>>(), "after {seconds} s");
        assert!(own.names().await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_attempt_at_the_seeds_limits_a_burst() {
    let net = Net::new();
    let _silent = net.bind(9);
    let founder = start_with_seeds(&net, &[9]).await;
    send_events(&founder, 10_000, 0);
    assert!(matches!(founder.send_event("more", ""), Err(SendError::Busy)));
    founder.memberlist().seed_results().await.unwrap();
    sleep(Duration::from_millis(10)).await;
    send_events(&founder, 10_001, 0);

    // The expired events don't count against those that follow the first peer.
    sleep(BOUND).await;
    send_events(&founder, 300, 0);
    let _peer = net.join(2, config(2), 5).await;
    sleep(Duration::from_millis(10)).await;
    send_events(&founder, 200, 0);
}

#[tokio::test(start_paused = true)]
async fn a_leave_fails_if_an_expired_event_has_reached_nobody() {
    let lone = start_with_seeds(&Net::new(), &[9]).await;
    send_events(&lone, 1, 0);
    sleep(BOUND).await;
    let left = lone.leave(GOSSIP_TIME).await;
    assert!(matches!(left, Err(LeaveError::BroadcastsUnsent { unsent: 1, .. })), "{left:?}");
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_its_own_seed_keeps_no_backlog_for_its_first_peer() {
    let net = Net::new();
    let founder = start_with_seeds(&net, &[5]).await;
    send_events(&founder, 2000, 0);
    sleep(GOSSIP_TIME).await;

    let mut config = config(2);
    config.ignore_old_events = true;
    let (joiner, mut events) = net.start_recorded(2, config).await;
    joiner.join(addr(5)).await.unwrap();
    founder.send_event("new", "").unwrap();
    sleep(BOUND).await;
    assert_eq!(events.names().await, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_first_join_loses_no_event() {
    let net = Net::new();
    let all = net.pool::<3>().await;
    sleep(GOSSIP_TIME).await;
    send_events(&all[0], 400, 1);
    sleep(BOUND).await;
    send_events(&all[0], 400, 1);
    sleep(BOUND).await;
    let mut events = Events::of(&all[2]);

    net.0.partition(&[addr(5)], &[addr(1)]);
    let job = start_with_seeds(&net, &[1]).await;
    send_events(&job, 600, 100);
    sleep(GOSSIP_TIME).await;
    net.0.heal();
    job.leave(Duration::from_secs(20)).await.unwrap();
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await.len(), 600);
}

#[tokio::test(start_paused = true)]
async fn the_first_event_of_a_pool_waits_only_for_the_join() {
    for (seeds, time) in [(&[1][..], Duration::from_millis(500)), (&[1, 9], GOSSIP_TIME)] {
        let net = Net::new();
        let all = net.pool::<3>().await;
        let mut events = Events::of(&all[0]);
        let _silent = net.bind(9);
        let job = start_with_seeds(&net, seeds).await;
        job.send_event("done", "").unwrap();
        sleep(time).await;
        job.shutdown().await;
        assert_eq!(events.names().await, ["done"], "seeds {seeds:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leave_waits_for_no_join_that_cannot_come() {
    let own_seed = start_with_seeds(&Net::new(), &[5]).await;
    own_seed.send_event("early", "").unwrap();
    own_seed.leave(Duration::from_secs(1)).await.unwrap();

    let net = Net::new();
    let _silent = net.bind(9);
    let stopped = start_with_seeds(&net, &[9]).await;
    stopped.send_event("early", "").unwrap();
    stopped.shutdown().await;
    let began = Instant::now();
    assert!(matches!(stopped.leave(BOUND).await, Err(LeaveError::Closed(_))));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_dropped_during_its_first_join_frees_its_address() {
    let net = Net::new();
    let _silent = net.bind(9);
    drop(start_with_seeds(&net, &[9]).await);
    sleep(Duration::from_millis(100)).await;
    assert!(net.0.bind(addr(5)).is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_event_waits_for_a_join_that_follows_a_refused_seed() {
    let net = Net::new();
    let [first, _second] = net.pool().await;
    send_events(&first, 5, 1);
    let mut late = config(3);
    late.ignore_old_events = true;
    let late = net.join(3, late, 1).await;
    let mut events = Events::of(&late);

    let job = start_with_seeds(&net, &[9]).await;
    job.memberlist().seed_results().await.unwrap();
    job.send_event("done", "").unwrap();
    job.join(addr(1)).await.unwrap();
    job.leave(BOUND).await.unwrap();
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await, ["done"]);
}

#[tokio::test(start_paused = true)]
async fn a_join_ends_the_wait_for_a_silent_seed() {
    let net = Net::new();
    let all = net.pool::<3>().await;
    let mut events = Events::of(&all[0]);
    let _silent = net.bind(9);
    let job = start_with_seeds(&net, &[9]).await;
    job.join(addr(1)).await.unwrap();
    job.send_event("done", "").unwrap();
    sleep(Duration::from_millis(500)).await;
    job.shutdown().await;
    assert_eq!(events.names().await, ["done"]);
}

#[tokio::test(start_paused = true)]
async fn the_founder_of_a_pool_sends_events_as_soon_as_it_has_a_peer() {
    for is_sent_alone in [false, true] {
        let net = Net::new();
        let founder = start_with_seeds(&net, &[5, 9]).await;
        let mut own = Events::of(&founder);
        founder.memberlist().seed_results().await.unwrap();
        if is_sent_alone {
            founder.send_event("done", "").unwrap();
            sleep(Duration::from_millis(10)).await;
            assert_eq!(own.names().await, ["done"]);
        }

        let (peer, mut events) = net.start_recorded(2, config(2)).await;
        peer.join(addr(5)).await.unwrap();
        if !is_sent_alone {
            founder.send_event("done", "").unwrap();
        }
        sleep(Duration::from_millis(500)).await;
        founder.shutdown().await;
        assert_eq!(events.names().await, ["done"], "sent alone: {is_sent_alone}");
        assert_eq!(own.names().await.len(), usize::from(!is_sent_alone));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_joins_itself_still_waits_for_the_clock_of_its_pool() {
    let net = Net::new();
    let [first, _second] = net.pool().await;
    send_events(&first, 5, 1);
    let mut late = config(3);
    late.ignore_old_events = true;
    let late = net.join(3, late, 1).await;
    let mut events = Events::of(&late);

    net.0.partition(&[addr(5)], &[addr(1)]);
    let job = start_with_seeds(&net, &[1]).await;
    job.send_event("done", "").unwrap();
    job.join(addr(5)).await.unwrap();
    net.0.heal();
    job.leave(BOUND).await.unwrap();
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await, ["done"]);
}
