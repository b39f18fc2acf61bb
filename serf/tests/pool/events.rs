//! User events.

use memberlist_serf::{Event, SendError};
use tokio::time::sleep;

use crate::net::{Events, GOSSIP_TIME, Net, addr, config, run_push_pulls};

/// Serf: `TestSerf_eventsUser`.
#[tokio::test(start_paused = true)]
async fn each_member_receives_each_event_once() {
    let all = Net::new().pool::<4>().await;
    let subscriptions = all.each_ref().map(Events::of);
    all[1].send_event("deploy", "v7").unwrap();
    sleep(GOSSIP_TIME).await;
    all[2].send_latest("restart", "web").unwrap();
    run_push_pulls(&all.each_ref()).await;
    for mut events in subscriptions {
        let user_event = |event| match event {
            Event::User(event) => Some((event.time, event.name, event.payload)),
            _ => None,
        };
        let received: Vec<_> = events.take().await.into_iter().filter_map(user_event).collect();
        let expected = [(1, "deploy".into(), "v7".into()), (2, "restart".into(), "web".into())];
        assert_eq!(received, expected);
    }
}

/// Serf: `TestSerf_eventsUser_sizeLimit`.
#[tokio::test(start_paused = true)]
async fn name_and_payload_of_an_event_have_up_to_512_bytes() {
    let [first, second] = Net::new().pool().await;
    let mut events = Events::of(&second);
    first.send_event("fits", vec![0; 508]).unwrap();
    let error = first.send_event("over", vec![0; 509]).unwrap_err();
    assert!(matches!(error, SendError::TooLarge { len: 513, limit: 512 }), "{error}");
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await, ["fits"]);
}

/// Serf: `TestSerf_Join_IgnoreOld`.
#[tokio::test(start_paused = true)]
async fn a_new_member_receives_earlier_events_unless_it_ignores_them() {
    for (ignores, expected) in [(false, &["before", "after"][..]), (true, &["after"])] {
        let net = Net::new();
        let [first] = net.pool().await;
        first.send_event("before", "").unwrap();
        let mut config = config(2);
        config.ignore_old_events = ignores;
        let (second, mut events) = net.start_recorded(2, config).await;
        second.join(addr(1)).await.unwrap();
        first.send_event("after", "").unwrap();
        run_push_pulls(&[&first, &second]).await;
        assert_eq!(events.names().await, expected);
    }
}
