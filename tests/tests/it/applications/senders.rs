//! Which of a node's sends go first, and which don't go out at all.

use memberlist::{Event, Priority, Relation, RequestError, SendError};
use memberlist_tests::cluster::addr;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::site::{SECOND, Site};

#[tokio::test(start_paused = true)]
async fn an_urgent_broadcast_overtakes_the_callers_that_wait() {
    for (bulk, urgent) in [(Priority::Low, Priority::Normal), (Priority::Normal, Priority::High)] {
        let (nodes, mut messages) = Site::lan().three_with_inbox().await;
        let mut callers = JoinSet::new();
        for node in vec![nodes[1].clone(); 3000] {
            callers.spawn(async move {
                node.broadcast_with(vec![0; 1000], Relation::Unique, bulk).await
            });
        }
        sleep(SECOND).await;

        let delivering = async {
            nodes[1].broadcast_with("urgent", Relation::Unique, urgent).await.unwrap();
            while messages.next().await.unwrap().payload != "urgent" {}
        };
        timeout(SECOND, delivering).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_that_lost_its_name_sends_nothing_until_it_has_it_again() {
    for site in Site::both() {
        let ([_reader, _other, old], _messages) = site.three_with_inbox().await;
        let network = site.cluster.network();
        network.partition(&[addr(2)], &[0, 1, 3].map(addr));
        let mut builder = site.builder(2);
        builder.config().seeds = vec![addr(0).to_string()];
        let new = site.start(3, builder).await;
        sleep(240 * SECOND).await;

        let [mut old_events, mut new_events] = [old.subscribe(), new.subscribe()];
        network.heal();
        let (loser, winner) = loop {
            tokio::select! {
                Some(event) = old_events.next() => if let Event::NameLost { .. } = event {
                    break (&old, &new);
                },
                Some(event) = new_events.next() => if let Event::NameLost { .. } = event {
                    break (&new, &old);
                },
                () = sleep(300 * SECOND) => panic!("nobody lost the name"),
            }
        };
        for sent in [
            loser.send("n0", "write").await,
            loser.send_to(addr(0), "write").await,
            loser.send_reliable("n0", "write").await,
            loser.broadcast("write").await,
        ] {
            assert!(matches!(sent, Err(SendError::NameLost)), "{sent:?}");
        }
        let error = loser.request("n0", "write", SECOND).await.unwrap_err();
        assert!(matches!(error, RequestError::NameLost) && !error.may_be_delivered());

        winner.shutdown().await;
        sleep(300 * SECOND).await;
        loser.send_reliable("n0", "write").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_urgent_broadcast_is_not_queued_before_the_value_that_it_replaces() {
    let relations: [fn() -> Relation<_>; 2] =
        [|| Relation::Named("x".into()), || Relation::Invalidating(Box::new(|_| true))];
    for relation in relations {
        let (nodes, _messages) = Site::lan().three_with_inbox().await;
        let mut bulk = JoinSet::new();
        for node in vec![nodes[1].clone(); 1500] {
            bulk.spawn(async move { node.broadcast(vec![0; 1000]).await });
        }

        let mut writers = JoinSet::new();
        for (value, priority) in [("old", Priority::Low), ("new", Priority::High)] {
            sleep(SECOND / 10).await;
            let node = nodes[1].clone();
            writers.spawn(async move {
                node.broadcast_with(value, relation(), priority).await.unwrap();
                value
            });
        }
        assert_eq!(writers.join_all().await, ["old", "new"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_urgent_replacement_does_not_wait_for_endless_bulk_senders() {
    for (senders, priorities) in [(1, &[Priority::Low][..]), (3, &[Priority::Low, Priority::High])]
    {
        let site = Site::lan();
        let mut builder = site.builder(0);
        builder.config().protocol.user_broadcast_bytes_per_second = 100_000;
        let nodes = site.three(builder).await;
        let mut bulk = JoinSet::new();
        for node in vec![nodes[0].clone(); senders] {
            bulk.spawn(async move { while node.broadcast(vec![0; 1000]).await.is_ok() {} });
        }
        sleep(2 * SECOND).await;

        let mut writers = JoinSet::new();
        for &priority in priorities {
            let node = nodes[0].clone();
            let relation = Relation::Named("x".into());
            writers
                .spawn(async move { node.broadcast_with("v", relation, priority).await.unwrap() });
            sleep(SECOND / 10).await;
        }
        timeout(SECOND, writers.join_all()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn endless_senders_do_not_starve_a_lower_priority() {
    for (bulk, lower) in [(Priority::Normal, Priority::Low), (Priority::High, Priority::Normal)] {
        let (nodes, _messages) = Site::lan().three_with_inbox().await;
        let mut senders = JoinSet::new();
        for node in vec![nodes[1].clone(); 3] {
            senders.spawn(async move {
                while node.broadcast_with(vec![0; 1000], Relation::Unique, bulk).await.is_ok() {}
            });
        }
        sleep(2 * SECOND).await;
        let waiting = nodes[1].broadcast_with("waiting", Relation::Unique, lower);
        timeout(SECOND, waiting).await.unwrap().unwrap();
    }
}
