//! Requests to a distant member that leaves and shuts down, in virtual time.

use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Bytes, Config, Encryption, IncomingRequests, RequestError};
use memberlist_tests::TestNode;
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{key, keyring, keys};
use tokio::time::{Instant, sleep, timeout};

use super::distance::{Distant, Over};
use crate::applications::requests::noise;

const SECOND: Duration = Duration::from_secs(1);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
const QUEUE_CAPACITY: usize = 4;

/// A server, and a cluster whose node `n0` calls it.
struct Service {
    distant: Distant,
    server: TestNode,
}

impl Service {
    async fn start(over: Over) -> (Self, IncomingRequests) {
        let distant = Distant::pair(over).await;
        let mut config = Config::wan("server");
        config.encryption = Some(Encryption::new(keyring(&[1])));
        config.message_capacity = QUEUE_CAPACITY;
        let (builder, requests) = Builder::new(config).requests();

        let server = distant.cluster.start_over(over.bind(&distant.cluster, 2), builder).await;
        server.join(addr(0)).await.unwrap();
        sleep(5 * SECOND).await;
        (Self { distant, server }, requests)
    }

    async fn ask(&self) -> Result<Bytes, RequestError> {
        self.distant.nodes[0].request("server", "work", 200 * SECOND).await
    }

    /// Stops the server after the requests have arrived. Returns the duration of `shutdown`.
    async fn stop(&self, leave_timeout: Duration) -> Duration {
        sleep(SECOND).await;
        self.server.leave(leave_timeout).await.unwrap();
        let began = Instant::now();
        self.server.shutdown().await;
        began.elapsed()
    }
}

fn answer_in_turn(mut requests: IncomingRequests, work: Duration) {
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            sleep(work).await;
            request.respond("done");
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_a_running_handler() {
    for over in [Over::Memory, Over::Quic] {
        let (service, requests) = Service::start(over).await;
        answer_in_turn(requests, 5 * SECOND);
        let (answer, _) = tokio::join!(service.ask(), service.stop(LEAVE_TIMEOUT));
        assert_eq!(answer.unwrap(), "done", "{over:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_request_of_a_backlog_is_answered_or_safe_to_repeat() {
    for over in [Over::Memory, Over::Quic] {
        let (service, requests) = Service::start(over).await;
        answer_in_turn(requests, 2 * SECOND);
        let asking = join_all((0..5 * QUEUE_CAPACITY).map(|_| service.ask()));
        let (results, _) = tokio::join!(asking, service.stop(LEAVE_TIMEOUT));

        let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        assert!(errors.iter().all(|error| *error == RequestError::NoHandler), "{errors:?}");
        assert!(errors[0].to_string().contains("shutting down"), "{}", errors[0]);
    }
}

#[tokio::test(start_paused = true)]
async fn unread_requests_are_rejected_within_a_round_trip() {
    let (service, _requests) = Service::start(Over::Memory).await;
    let (result, took) = tokio::join!(service.ask(), service.stop(LEAVE_TIMEOUT));
    assert_eq!(result, Err(RequestError::NoHandler));
    assert!(took < SECOND / 5, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_delays_a_shutdown_only_up_to_the_limit() {
    for (leave_timeout, limit) in [(6 * SECOND, 3 * SECOND), (Duration::MAX, 5 * SECOND)] {
        let (service, requests) = Service::start(Over::Memory).await;
        answer_in_turn(requests, 100 * SECOND);
        let (result, took) = tokio::join!(service.ask(), service.stop(leave_timeout));

        assert_eq!(took, limit);
        let error = result.unwrap_err();
        assert!(error.may_be_delivered() && !error.to_string().contains("label"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_does_not_wait_for_an_abandoned_request() {
    let (service, mut requests) = Service::start(Over::Memory).await;
    let (_, _held) = tokio::join!(timeout(SECOND, service.ask()), requests.next());
    assert_eq!(service.stop(LEAVE_TIMEOUT).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_returned_shuts_down_at_once() {
    let (service, mut requests) = Service::start(Over::Memory).await;
    let stopping = async {
        let _held = requests.next().await;
        service.server.leave(LEAVE_TIMEOUT).await.unwrap();
        service.server.join(addr(0)).await.unwrap();
        timeout(SECOND / 10, service.server.shutdown()).await
    };
    tokio::join!(service.ask(), stopping).1.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_shutdown_still_stops_the_node() {
    let (service, mut requests) = Service::start(Over::Memory).await;
    let stopping = async {
        let _held = requests.next().await;
        service.server.leave(LEAVE_TIMEOUT).await.unwrap();
        timeout(SECOND, service.server.shutdown()).await.unwrap_err();
        timeout(SECOND / 10, service.server.wait_for_shutdown()).await
    };
    tokio::join!(service.ask(), stopping).1.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_answers_after_a_rotation_that_it_has_missed() {
    for over in [Over::Memory, Over::Quic] {
        let (service, mut requests) = Service::start(over).await;
        let stopping = async {
            let request = requests.next().await.unwrap();
            service.server.leave(LEAVE_TIMEOUT).await.unwrap();
            let caller = keys(&service.distant.nodes[0]);
            caller.with_grace(600 * SECOND).rotate_to(key(2)).await.unwrap();

            // The caller's keepalives have the new key now.
            sleep(15 * SECOND).await;
            request.respond("done");
            service.server.leave(LEAVE_TIMEOUT).await.unwrap();
            service.server.shutdown().await;
        };
        let (taken, queued, ()) = tokio::join!(biased; service.ask(), service.ask(), stopping);
        assert_eq!((taken, queued), (Ok("done".into()), Err(RequestError::NoHandler)), "{over:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_undelivered_answer_fails_a_leave_unless_its_sender_has_left() {
    for has_left in [false, true] {
        let (service, mut requests) = Service::start(Over::Memory).await;
        let stopping = async {
            let request = requests.next().await.unwrap();
            if has_left {
                service.distant.nodes[0].leave(LEAVE_TIMEOUT).await.unwrap();
            }
            service.distant.cluster.network().partition(&[addr(0)], &[addr(2)]);
            request.respond("done");
            service.server.leave(LEAVE_TIMEOUT).await
        };
        let (_, left) = tokio::join!(service.ask(), stopping);
        assert_eq!(left.is_ok(), has_left, "{left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_vanished_caller_delays_a_shutdown_by_at_most_a_second() {
    for over in [Over::Memory, Over::Quic] {
        for is_answered in [false, true] {
            let (service, mut requests) = Service::start(over).await;
            let stopping = async {
                let request = requests.next().await.unwrap();
                service.distant.cluster.network().vanish(addr(0));
                if is_answered {
                    request.respond("done");
                } else {
                    drop(request);
                }

                let left = service.server.leave(LEAVE_TIMEOUT).await;
                assert_eq!(left.is_err(), is_answered, "{left:?}");
                let began = Instant::now();
                service.server.shutdown().await;
                began.elapsed()
            };

            let (_, took) = tokio::join!(timeout(60 * SECOND, service.ask()), stopping);
            // QUIC also waits until its close message is sent.
            let closing = if over == Over::Quic { SECOND / 100 } else { Duration::ZERO };
            assert!(took <= SECOND + closing, "{over:?}, answered: {is_answered}: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_a_recent_answer_that_travels_slowly() {
    let (service, mut requests) = Service::start(Over::Memory).await;
    let stopping = async {
        let request = requests.next().await.unwrap();
        service.server.leave(LEAVE_TIMEOUT).await.unwrap();
        let slow = LinkConfig { delay: 3 * SECOND, ..LinkConfig::default() };
        service.distant.cluster.network().set_link(addr(2), addr(0), slow);

        request.respond("done");
        let began = Instant::now();
        service.server.shutdown().await;
        began.elapsed()
    };

    let (answer, took) = tokio::join!(service.ask(), stopping);
    assert_eq!(answer.unwrap(), "done");
    assert!(took >= 3 * SECOND, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_a_large_answer_that_outlasts_the_leave() {
    const BYTES_PER_SECOND: usize = 100_000;

    let (service, mut requests) = Service::start(Over::Memory).await;
    service.distant.cluster.network().set_bandwidth(addr(2), Some(BYTES_PER_SECOND as u64));
    let stopping = async {
        requests.next().await.unwrap().respond(noise(1, 13 * BYTES_PER_SECOND));
        service.server.leave(LEAVE_TIMEOUT).await.unwrap_err();
        service.server.shutdown().await;
    };

    let (answer, ()) = tokio::join!(service.ask(), stopping);
    assert_eq!(answer.unwrap().len(), 13 * BYTES_PER_SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_answers_that_the_transport_has_buffered() {
    const BYTES_PER_SECOND: usize = 20_000;
    const TOTAL_BYTES: usize = 12 * BYTES_PER_SECOND;

    for (over, count) in [(Over::Memory, 1), (Over::Quic, 1), (Over::Quic, QUEUE_CAPACITY)] {
        let (service, mut requests) = Service::start(over).await;
        service.distant.cluster.network().set_bandwidth(addr(2), Some(BYTES_PER_SECOND as u64));
        let stopping = async {
            for _ in 0..count {
                requests.next().await.unwrap().respond(noise(1, TOTAL_BYTES / count));
            }
            service.server.leave(LEAVE_TIMEOUT).await.unwrap_err();
            service.server.shutdown().await;
        };

        let (answers, ()) = tokio::join!(join_all((0..count).map(|_| service.ask())), stopping);
        let lost = answers.iter().filter(|answer| answer.is_err()).count();
        assert_eq!(lost, 0, "{over:?}, {count} answers");
    }
}
