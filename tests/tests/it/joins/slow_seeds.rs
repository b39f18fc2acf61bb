//! A seed or name server that stays silent delays no other seed.

use std::time::Duration;

use hickory_proto::rr::RecordType;
use memberlist::transport::conformance::pace_paused_clock;
use memberlist::{Builder, Config, Delegate, Node, Refusal};
use memberlist_tests::cluster::addr;
use memberlist_tests::{Cluster, TestNode, agree};
use tokio::time::{Instant, sleep};

use super::seeds::{NameServer, delayed_server, node_using, service_with};

const SECOND: Duration = Duration::from_secs(1);

async fn start(cluster: &Cluster, number: usize, seeds: &[usize]) -> TestNode {
    let mut config = Config::lan(format!("n{number}"));
    config.seeds = seeds.iter().map(|seed| addr(*seed).to_string()).collect();
    config.seed_check_interval = Duration::ZERO;
    config.protocol.stream_timeout = 60 * SECOND;
    cluster.start_at(addr(number), Builder::new(config)).await
}

#[tokio::test(start_paused = true)]
async fn a_silent_seed_does_not_delay_the_retries_of_another() {
    let cluster = Cluster::in_memory(1);
    let _silent = cluster.network().bind(addr(1)).unwrap();
    let node = start(&cluster, 0, &[1, 2]).await;
    sleep(5 * SECOND).await;

    let _seed = start(&cluster, 2, &[]).await;
    node.wait_for_members(2, 5 * SECOND).await.unwrap();
    let results = node.seed_results().await.unwrap();
    assert_eq!(Vec::from_iter(results.iter().map(|seed| seed.is_joined())), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_successful_retry_also_joins_the_other_seeds() {
    for seed in 0..5 {
        let cluster = Cluster::in_memory(seed);
        let node = start(&cluster, 0, &[1, 2, 3]).await;
        sleep(100 * SECOND).await;

        let mut seeds = Vec::new();
        for number in 1..=3 {
            seeds.push(start(&cluster, number, &[]).await);
        }
        node.wait_for_members(2, 40 * SECOND).await.unwrap();
        node.wait_for_members(4, SECOND).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn seeds_that_respond_but_are_not_admitted_get_a_backoff() {
    struct AdmitsNobody;
    impl Delegate for AdmitsNobody {
        fn admit_alive(&self, node: &Node) -> Result<(), Refusal> {
            if node.id == "n0" { Ok(()) } else { Err(Refusal("too old".into())) }
        }
    }

    let cluster = Cluster::in_memory(1);
    crate::transports::quic_links::set_round_trip(&cluster, SECOND / 100);
    let _seeds = [start(&cluster, 1, &[]).await, start(&cluster, 2, &[]).await];
    let mut builder = Builder::new(Config::lan("n0")).delegate(AdmitsNobody);
    builder.config().seeds = vec![addr(1).to_string(), addr(2).to_string()];
    let _node = cluster.start_at(addr(0), builder).await;
    sleep(30 * SECOND).await;
    let streams = cluster.network().stats().streams_opened;
    assert!(streams < 100, "{streams}");
}

#[tokio::test]
async fn a_silent_name_server_delays_neither_retries_nor_checks_of_an_address() {
    let silent = delayed_server(&NameServer::start().await, Duration::ZERO, |_, _| true).await;
    let cluster = Cluster::in_memory(1);
    let start = async |number: usize, seeds: &[String]| {
        let mut config = Config::local(format!("n{number}"));
        config.dns.servers = vec![silent.addr];
        config.dns.timeout = 3600 * SECOND;
        config.seeds = seeds.to_vec();
        config.seed_check_interval = SECOND;
        cluster.start_at(addr(number), Builder::new(config)).await
    };
    let node = start(0, &["silent.example".into(), addr(1).to_string(), addr(2).to_string()]).await;
    let refusals = || cluster.network().stats().streams_refused;
    memberlist_tests::until("both addresses have refused", || refusals() >= 2).await;

    let by_retry = start(1, &[]).await;
    agree(&[&node, &by_retry]).await;
    let by_check = start(2, &[]).await;
    agree(&[&node, &by_retry, &by_check]).await;
}

#[tokio::test(start_paused = true)]
async fn silent_targets_of_many_priorities_cost_two_timeouts() {
    pace_paused_clock();
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    server.set_ips("seed.example", [seed.addr().ip()]);
    let mut targets = Vec::from_iter((0..9).map(|it| service_with(it, &format!("silent{it}"), 7)));
    targets.push(service_with(9, "seed.example", seed.addr().port()));
    server.set("_memberlist._udp.example", RecordType::SRV, targets);

    let is_silent = |name: &str, _| name.starts_with("silent");
    let server = delayed_server(&server, Duration::ZERO, is_silent).await;
    let node = node_using("node", &server, |config| config.dns.timeout = 2 * SECOND).await;
    let began = Instant::now();
    node.join("_memberlist._udp.example").await.unwrap();
    assert!(began.elapsed() < 8 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn seeds_with_one_name_share_a_lookup() {
    pace_paused_clock();
    let server = NameServer::start().await;
    let (asked, queries) = std::sync::mpsc::channel();
    let slow = delayed_server(&server, SECOND / 10, move |_, kind| asked.send(kind).is_err()).await;
    let node = node_using("node", &slow, |_| {}).await;
    node.join(["host.example:1", "host.example:2", "host.example:3"]).await.unwrap_err();
    assert_eq!(queries.try_iter().filter(|kind| *kind == RecordType::A).count(), 1);
}
