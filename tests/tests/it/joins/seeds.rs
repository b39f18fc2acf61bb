//! Nodes that join their seeds on their own, and names that are resolved by DNS.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use memberlist::net::{NetConfig, NetTransport};
use memberlist::transport::conformance::pace_paused_clock;
use memberlist::{Builder, Config, JoinError, NodeState, SeedResult};
use memberlist_tests::cluster::{host, own_loopback, start_net};
use memberlist_tests::wait::until_async;
use memberlist_tests::{Cluster, Setup, TestNode, agree, quick, until, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

type Records = BTreeMap<(String, RecordType), Vec<RData>>;

/// A name server for tests. It sends answers that do not fit a packet over TCP only.
#[derive(Clone)]
pub(super) struct NameServer {
    pub(super) addr: SocketAddr,
    records: Arc<Mutex<Records>>,
    /// The number of queries over UDP and over TCP.
    queries: Arc<Mutex<(usize, usize)>>,
}

impl NameServer {
    pub(super) async fn start() -> Self {
        let udp = UdpSocket::bind((own_loopback(), 0)).await.unwrap();
        let addr = udp.local_addr().unwrap();
        let tcp = TcpListener::bind(addr).await.unwrap();
        let server = Self { addr, records: Arc::default(), queries: Arc::default() };
        tokio::spawn(server.clone().serve_udp(udp));
        tokio::spawn(server.clone().serve_tcp(tcp));
        server
    }

    pub(super) fn set(&self, name: &str, kind: RecordType, data: Vec<RData>) {
        self.records.lock().unwrap().insert((format!("{name}."), kind), data);
    }

    pub(super) fn set_ips(&self, name: &str, ips: impl IntoIterator<Item = IpAddr>) {
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for ip in ips {
            match ip {
                IpAddr::V4(ip) => v4.push(RData::A(A(ip))),
                IpAddr::V6(ip) => v6.push(RData::AAAA(AAAA(ip))),
            }
        }
        self.set(name, RecordType::A, v4);
        self.set(name, RecordType::AAAA, v6);
    }

    pub(super) fn queries(&self) -> (usize, usize) {
        *self.queries.lock().unwrap()
    }

    fn answer(&self, query_bytes: &[u8], limit: usize) -> Vec<u8> {
        let request = Message::from_vec(query_bytes).unwrap();
        let query = request.queries[0].clone();
        let key = (query.name().to_lowercase().to_utf8(), query.query_type());
        let found = self.records.lock().unwrap().get(&key).cloned();
        let mut answer = request.into_response();
        answer.metadata.authoritative = true;
        if found.is_none() {
            answer.metadata.response_code = match key.0.split('.').next() {
                Some("broken") => ResponseCode::ServFail,
                Some("refused") => ResponseCode::Refused,
                _ => ResponseCode::NXDomain,
            };
        }
        for data in found.into_iter().flatten() {
            answer.add_answer(Record::from_rdata(query.name().clone(), 60, data));
        }
        let bytes = answer.to_vec().unwrap();
        if bytes.len() <= limit {
            return bytes;
        }
        answer.truncate().to_vec().unwrap()
    }

    async fn serve_udp(self, socket: UdpSocket) {
        let mut buf = [0; 4096];
        while let Ok((len, from)) = socket.recv_from(&mut buf).await {
            self.queries.lock().unwrap().0 += 1;
            let answer = self.answer(&buf[..len], 512);
            socket.send_to(&answer, from).await.unwrap();
        }
    }

    async fn serve_tcp(self, listener: TcpListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            let server = self.clone();
            tokio::spawn(async move {
                while let Ok(len) = stream.read_u16().await {
                    let mut query_bytes = vec![0; len.into()];
                    stream.read_exact(&mut query_bytes).await.unwrap();
                    server.queries.lock().unwrap().1 += 1;
                    let answer = server.answer(&query_bytes, 65_535);
                    stream.write_u16(answer.len() as u16).await.unwrap();
                    stream.write_all(&answer).await.unwrap();
                }
            });
        }
    }
}

/// Starts a node over UDP and TCP that uses this name server.
pub(super) async fn node_using(
    name: &str,
    server: &NameServer,
    change: impl FnOnce(&mut Config),
) -> TestNode {
    let mut config = quick(name);
    config.dns.servers = vec![server.addr];
    change(&mut config);
    let net = NetConfig::new(SocketAddr::new(own_loopback(), 0));
    start_net(net, Builder::new(config)).await
}

fn service(target: &str, port: u16) -> RData {
    service_with(0, target, port)
}

pub(super) fn service_with(priority: u16, target: &str, port: u16) -> RData {
    RData::SRV(SRV::new(priority, 0, port, Name::from_str_relaxed(format!("{target}.")).unwrap()))
}

/// Returns the text of a seed's error after a failed join.
fn seed_error(result: Result<Vec<SeedResult>, JoinError>) -> String {
    match result {
        Err(JoinError::NoneReached(results)) => results[0].error.as_ref().unwrap().to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn every_address_of_a_name_is_tried() {
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    let nowhere = [IpAddr::V4(Ipv4Addr::new(127, 255, 255, 254)), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    server.set_ips("seed.example", nowhere.into_iter().chain([seed.addr().ip()]));
    let node = node_using("node", &server, |_| {}).await;
    let results = node.join([format!("seed.example:{}", seed.addr().port())]).await.unwrap();
    let mut tried: Vec<IpAddr> = results[0].attempts.iter().map(|a| a.addr.ip()).collect();
    tried.sort();
    assert_eq!(tried.len(), 3, "{results:?}");
    agree(&[&seed, &node]).await;
}

#[tokio::test]
async fn service_records_provide_ports_and_targets() {
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    server.set_ips("one.example", [seed.addr().ip()]);
    server.set(
        "_memberlist._udp.example",
        RecordType::SRV,
        vec![service("one.example", seed.addr().port()), service("gone.example", 7)],
    );
    let node = node_using("node", &server, |_| {}).await;
    node.join(["_memberlist._udp.example"]).await.unwrap();
    agree(&[&seed, &node]).await;
}

#[tokio::test]
async fn names_can_have_underscores() {
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    let port = seed.addr().port();
    server.set_ips("my_host.example", [seed.addr().ip()]);
    server.set("my_app.example", RecordType::SRV, vec![service("my_host.example", port)]);

    let node = node_using("node", &server, |_| {}).await;
    node.join(format!("my_host.example:{port}")).await.unwrap();
    node.join("dnssrv+my_app.example").await.unwrap();
}

#[tokio::test]
async fn seeds_can_have_prefixes_and_commas() {
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    let port = seed.addr().port();
    server.set_ips("one.example", [seed.addr().ip()]);
    for name in ["_memberlist._udp.example", "headless.example"] {
        server.set(name, RecordType::SRV, vec![service("one.example", port)]);
    }
    let list =
        format!("dns+one.example:{port}, dnssrv+_memberlist._udp.example,dnssrv+headless.example");

    let node = node_using("node", &server, |config| config.seeds = vec![list.clone()]).await;
    for results in [node.seed_results().await.unwrap(), node.join(&list).await.unwrap()] {
        assert!(results.len() == 3 && results.iter().all(SeedResult::is_joined), "{results:?}");
    }
    let error = seed_error(node.join("one.example;two.example").await);
    assert!(error.contains("commas"), "{error}");
}

#[tokio::test]
async fn large_dns_answers_are_requested_over_tcp() {
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    let many = (0..200).map(|i| IpAddr::V4(Ipv4Addr::new(127, 254, 254, i)));
    server.set_ips("many.example", many.chain([seed.addr().ip()]));
    let node = node_using("node", &server, |config| config.join_concurrency = 256).await;
    let results = node.join([format!("many.example:{}", seed.addr().port())]).await.unwrap();
    assert_eq!(results[0].attempts.len(), 201);
    assert!(server.queries().1 >= 1, "{:?}", server.queries());
}

#[tokio::test]
async fn unknown_names_failing_and_silent_servers_are_reported() {
    let server = NameServer::start().await;
    let node = node_using("node", &server, |_| {}).await;
    let error = seed_error(node.join(["nobody.example"]).await);
    assert!(error.contains("nobody.example") && error.contains("does not exist"), "{error}");
    let error = seed_error(node.join(["broken.example"]).await);
    assert!(error.contains("the name server answered with an error"), "{error}");
    let silent = UdpSocket::bind((own_loopback(), 0)).await.unwrap();
    let silent_server = NameServer { addr: silent.local_addr().unwrap(), ..server };
    let node =
        node_using("other", &silent_server, |c| c.dns.timeout = Duration::from_millis(300)).await;
    let error = seed_error(node.join(["seed.example"]).await);
    // The timeout of the resolver and that of the whole lookup can end in either order.
    let is_timeout = error.contains("in time") || error.contains("no answer within 300ms");
    assert!(error.contains("seed.example") && is_timeout, "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_first_node_joins_when_the_name_of_the_cluster_gets_an_address() {
    pace_paused_clock();
    let server = NameServer::start().await;
    let ip = own_loopback();
    let port = NetTransport::bind_addr(SocketAddr::new(ip, 0)).unwrap().local_addrs()[0].port();
    let first = node_using("first", &server, |config| {
        config.seeds = vec![format!("cluster.example:{port}")];
        config.seed_retry_interval = Duration::from_secs(1);
        config.seed_check_interval = Duration::ZERO;
    })
    .await;
    until("the first queries", || server.queries().0 >= 2).await;
    assert_eq!(first.member_count(), 1);
    let net = NetConfig::new(SocketAddr::new(ip, port));
    let second = start_net(net, Builder::new(quick("second"))).await;
    server.set_ips("cluster.example", [ip]);
    agree(&[&first, &second]).await;
    // Without seed checks, a node with other members sends no more queries.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let queries = server.queries();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(server.queries(), queries);
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_its_seeds_while_it_is_alone_and_has_not_left() {
    let cluster = Cluster::in_memory(7);
    let mut config = quick("a");
    config.seeds = vec!["10.0.0.2".to_owned(), "10.0.0.1".to_owned()];
    let a = cluster.start_at(host(1), Builder::new(config)).await;
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert_eq!(a.member_count(), 1, "the node does not join itself");
    let b = cluster.start_at(host(2), Builder::new(quick("b"))).await;
    agree(&[&a, &b]).await;
    // The node is alone again, and joins again.
    b.shutdown().await;
    until("b is dead", || a.member_count() == 1).await;
    let b = cluster.start_at(host(2), Builder::new(quick("b2"))).await;
    until("a has joined the new node", || b.member_count() == 2).await;

    a.leave(Duration::from_secs(30)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(200)).await;
    assert_eq!(b.member_count(), 1, "a node that has left does not join its seeds");
    drop(a);
    until("its address is free", || cluster.network().bind(host(1)).is_ok()).await;
}

#[tokio::test]
async fn invalid_seeds_are_rejected_at_the_start() {
    let mut config = quick("a");
    config.seeds = vec!["10.0.0.1:x".to_owned()];
    let cluster = Cluster::new(Setup::Memory);
    let started = cluster.try_start(Builder::new(config), cluster.transport()).await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("`seeds`"), "{error}");
}

/// Returns a name server with the same records. It answers after a pause, and ignores the queries
/// for which `silent` returns true.
pub(super) async fn delayed_server(
    server: &NameServer,
    pause: Duration,
    silent: impl Fn(&str, RecordType) -> bool + Send + 'static,
) -> NameServer {
    let udp = UdpSocket::bind((own_loopback(), 0)).await.unwrap();
    let delayed_server = NameServer { addr: udp.local_addr().unwrap(), ..server.clone() };
    let server = server.clone();
    tokio::spawn(async move {
        let mut buf = [0; 4096];
        while let Ok((len, from)) = udp.recv_from(&mut buf).await {
            let query = Message::from_vec(&buf[..len]).unwrap().queries[0].clone();
            if !silent(&query.name().to_lowercase().to_utf8(), query.query_type()) {
                tokio::time::sleep(pause).await;
                udp.send_to(&server.answer(&buf[..len], 4096), from).await.unwrap();
            }
        }
    });
    delayed_server
}

/// glibc waits 5 s too. A timeout would skip the rest of the search list.
#[tokio::test(start_paused = true)]
async fn a_response_after_three_seconds_is_no_timeout() {
    pace_paused_clock();
    let server = NameServer::start().await;
    let slow = delayed_server(&server, Duration::from_secs(3), |_, _| false).await;
    let node = node_using("node", &slow, |_| {}).await;
    let error = seed_error(node.join(["_memberlist._udp.example"]).await);
    assert!(error.contains("does not exist"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_during_a_lookup_does_not_join() {
    pace_paused_clock();
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    server.set_ips("one.example", [seed.addr().ip()]);
    let late = delayed_server(&server, Duration::from_millis(500), |_, _| false).await;
    let node = node_using("node", &late, |config| {
        config.seeds = vec![format!("one.example:{}", seed.addr().port())];
    })
    .await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    node.leave(Duration::from_secs(5)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(node.local_member().unwrap().state, NodeState::Left);
    assert_eq!(seed.member_count(), 1);
    node.join([seed.addr().to_string()]).await.unwrap();
    agree(&[&seed, &node]).await;
}

#[tokio::test(start_paused = true)]
async fn an_unresolved_target_of_a_service_does_not_block_the_others() {
    pace_paused_clock();
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    server.set_ips("one.example", [seed.addr().ip()]);
    let targets = vec![service("a.dead.example", 7), service("one.example", seed.addr().port())];
    server.set("_memberlist._udp.example", RecordType::SRV, targets);
    let dead = |name: &str, _| name.ends_with(".dead.example.");
    let partly = delayed_server(&server, Duration::ZERO, dead).await;
    let node = node_using("node", &partly, |c| c.dns.timeout = Duration::from_secs(2)).await;
    node.join(["_memberlist._udp.example"]).await.unwrap();
}

#[tokio::test]
async fn services_of_a_higher_priority_value_are_a_fallback() {
    let server = NameServer::start().await;
    let preferred = node_using("preferred", &server, |_| {}).await;
    let fallback = node_using("fallback", &server, |_| {}).await;
    server.set_ips("preferred.example", [preferred.addr().ip()]);
    server.set_ips("fallback.example", [fallback.addr().ip()]);
    let targets = vec![
        service_with(20, "fallback.example", fallback.addr().port()),
        service_with(10, "preferred.example", preferred.addr().port()),
        service_with(5, "unknown.example", 7),
    ];
    server.set("_memberlist._udp.example", RecordType::SRV, targets);
    let a = node_using("a", &server, |_| {}).await;
    let results = a.join(["_memberlist._udp.example"]).await.unwrap();
    assert_eq!(results[0].attempts.len(), 1, "{results:?}");
    assert_eq!(results[0].attempts[0].addr, preferred.addr());
    preferred.shutdown().await;
    let b = node_using("b", &server, |_| {}).await;
    b.join(["_memberlist._udp.example"]).await.unwrap();
    agree(&[&fallback, &b]).await;
}

#[tokio::test]
async fn a_service_that_is_not_offered_is_an_error() {
    let server = NameServer::start().await;
    let none = RData::SRV(SRV::new(0, 0, 0, Name::root()));
    server.set("_memberlist._udp.example", RecordType::SRV, vec![none]);
    let node = node_using("node", &server, |_| {}).await;
    let error = seed_error(node.join(["_memberlist._udp.example"]).await);
    assert!(error.contains("service is not available"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_join_by_the_name_of_a_large_cluster_takes_few_streams() {
    const MEMBERS: u8 = 60;
    pace_paused_clock();
    let server = NameServer::start().await;
    let cluster = Cluster::in_memory(8);
    let start = async |number: u8| {
        let mut config = quick(&format!("n{number}"));
        config.dns.servers = vec![server.addr];
        cluster.start_at(host(number), Builder::new(config)).await
    };
    let mut nodes = Vec::new();
    for number in 1..=MEMBERS {
        nodes.push(start(number).await);
    }
    for node in &nodes[1..] {
        node.join(["10.0.0.1"]).await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    server.set_ips("cluster.example", (1..=MEMBERS).map(|host| IpAddr::from([10, 0, 0, host])));
    let node = start(MEMBERS + 1).await;
    let results = node.join(["cluster.example"]).await.unwrap();
    // Three addresses are contacted at first, and more only after half a second without an answer.
    assert!(results[0].attempts.len() <= 12, "{} addresses", results[0].attempts.len());
}

#[tokio::test(start_paused = true)]
async fn a_join_takes_few_streams_if_members_advertise_other_addresses() {
    const MEMBERS: usize = 30;
    pace_paused_clock();
    let server = NameServer::start().await;
    let advertised = own_loopback();
    let mut nodes = Vec::new();
    for i in 0..MEMBERS {
        // The node is reachable at every loopback address.
        let mut net = NetConfig::new("0.0.0.0:0".parse().unwrap());
        net.advertise_addr = Some(SocketAddr::new(advertised, 0));
        nodes.push(start_net(net, Builder::new(quick(&format!("n{i}")))).await);
    }
    for node in &nodes[1..] {
        node.join([nodes[0].addr().to_string()]).await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    server.set_ips("outside.example", [own_loopback()]);
    let targets = nodes.iter().map(|node| service("outside.example", node.addr().port()));
    server.set("_memberlist._udp.example", RecordType::SRV, targets.collect());
    let node = node_using("node", &server, |_| {}).await;
    let results = node.join(["_memberlist._udp.example"]).await.unwrap();
    assert!(results[0].attempts.len() <= 20, "{} addresses", results[0].attempts.len());
}

#[tokio::test]
async fn a_join_ends_when_the_node_is_shut_down_during_a_lookup() {
    let silent = UdpSocket::bind((own_loopback(), 0)).await.unwrap();
    let mut config = quick("node");
    config.dns.servers = vec![silent.local_addr().unwrap()];
    config.dns.timeout = Duration::from_secs(3600);
    let net = NetConfig::new(SocketAddr::new(own_loopback(), 0));
    let node = start_net(net, Builder::new(config)).await;
    let joining = tokio::spawn({
        let node = node.clone();
        async move { node.join(["seed.example"]).await }
    });
    silent.recv_from(&mut [0; 512]).await.unwrap();
    node.shutdown().await;
    let joined = within("the join ends", joining).await.unwrap();
    assert!(matches!(joined, Err(JoinError::Closed(_))), "{joined:?}");
}

#[tokio::test]
async fn ipv4_addresses_are_used_if_the_ipv6_query_gets_no_answer() {
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    server.set_ips("one.example", [seed.addr().ip()]);
    let partly = delayed_server(&server, Duration::ZERO, |_, kind| kind == RecordType::AAAA).await;
    // A query without an answer takes three quarters of an hour.
    let node = node_using("node", &partly, |c| c.dns.timeout = Duration::from_secs(3600)).await;
    let seeds = [format!("one.example:{}", seed.addr().port())];
    within("the join ends", node.join(seeds)).await.unwrap();
}

#[tokio::test]
async fn a_silent_seed_does_not_keep_a_dropped_node_running() {
    let server = NameServer::start().await;
    let silent = TcpListener::bind((own_loopback(), 0)).await.unwrap();
    let seed = silent.local_addr().unwrap().to_string();
    let node = node_using("node", &server, |config| {
        config.seeds = vec![seed];
        config.protocol.stream_timeout = Duration::from_secs(30);
    })
    .await;
    let own = node.addr();
    tokio::time::sleep(Duration::from_millis(300)).await;
    drop(node);
    let free = async {
        while std::net::UdpSocket::bind(own).is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), free).await.expect("its port is free");
}

#[tokio::test]
async fn a_fallback_server_gets_no_query_that_the_first_one_answers() {
    let internal = NameServer::start().await;
    let fallback = NameServer::start().await;
    let seed = node_using("seed", &internal, |_| {}).await;
    internal.set_ips("one.example", [seed.addr().ip()]);
    let target = service("one.example", seed.addr().port());
    internal.set("_memberlist._udp.example", RecordType::SRV, vec![target]);
    let slower = delayed_server(&internal, Duration::from_millis(20), |_, _| false).await;
    let node = node_using("node", &slower, |config| {
        config.dns.servers.push(fallback.addr);
        config.dns.timeout = Duration::from_secs(3600);
    })
    .await;
    node.join(["_memberlist._udp.example"]).await.unwrap();
    assert!(seed_error(node.join(["nobody.example"]).await).contains("does not exist"));
    assert_eq!(fallback.queries(), (0, 0));
}

#[tokio::test]
async fn the_next_server_is_queried_if_one_fails_refuses_or_is_silent() {
    let failing = NameServer::start().await;
    let working = NameServer::start().await;
    let silent = delayed_server(&working, Duration::ZERO, |_, _| true).await;
    let seed = node_using("seed", &working, |_| {}).await;
    for (first, name) in [(&failing, "broken"), (&failing, "refused"), (&silent, "one")] {
        working.set_ips(&format!("{name}.example"), [seed.addr().ip()]);
        let node = node_using(name, first, |config| config.dns.servers.push(working.addr)).await;
        node.join([format!("{name}.example:{}", seed.addr().port())]).await.unwrap();
    }
}

#[tokio::test]
async fn a_complete_cluster_does_not_join_its_members_by_their_other_ip_version() {
    let v4 = |host: u8| IpAddr::from([10, 0, 0, host]);
    let v6 = |host: u8| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, u16::from(host)]);
    for advertised in [v4, v6] {
        let server = NameServer::start().await;
        server.set_ips("cluster.example", (1..=3).flat_map(|host| [v4(host), v6(host)]));
        let cluster = Cluster::in_memory(9);
        let mut nodes = Vec::new();
        for host in 1..=3 {
            let mut config = Config::wan(format!("n{host}"));
            config.dns.servers = vec![server.addr];
            config.seed_check_interval = Duration::from_secs(1);
            config.protocol.push_pull_interval = Duration::ZERO;
            let at = SocketAddr::new(advertised(host), 7946);
            nodes.push(cluster.start_at(at, Builder::new(config)).await);
        }
        for node in &nodes[1..] {
            node.join(nodes[0].addr()).await.unwrap();
        }
        agree(&nodes.iter().collect::<Vec<_>>()).await;
        nodes[2].set_seeds("cluster.example").unwrap();
        nodes[2].seed_results().await.unwrap();
        let before = nodes[2].stats().await.unwrap().push_pulls;
        let queries = server.queries().0;
        // Each check begins with two queries.
        until("a check has ended", || server.queries().0 > queries + 2).await;
        assert_eq!(nodes[2].stats().await.unwrap().push_pulls, before);
    }
}

/// A container's name stops resolving when the container exits.
#[tokio::test(start_paused = true)]
async fn a_failed_lookup_of_a_seed_that_has_left_is_not_reported() {
    pace_paused_clock();
    let server = NameServer::start().await;
    let seed = node_using("seed", &server, |_| {}).await;
    server.set_ips("left.test", [seed.addr().ip()]);
    let node = node_using("node", &server, |config| {
        config.seeds = vec![format!("left.test:{}", seed.addr().port()), "unknown.test".into()];
        config.seed_retry_interval = Duration::from_secs(1);
    })
    .await;
    agree(&[&seed, &node]).await;

    server.set_ips("left.test", []);
    seed.leave(memberlist_tests::MAX_WAIT).await.unwrap();
    let health = async || node.health().await.unwrap().to_string();
    until_async("a finding", || async { health().await.contains("unknown.test") }).await;
    let health = health().await;
    assert!(!health.contains("left.test"), "{health}");
}
