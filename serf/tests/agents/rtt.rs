//! Round trips that members estimate by their coordinates, beside the true ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memberlist::net::{NetConfig, NetTransport};
use memberlist_serf::{Config, Serf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::nodes::{Agent, Member, free_addr, wait};

/// The places of the nodes on a map. The distance is the round trip in milliseconds.
const PLACES: [(f64, f64); 6] =
    [(0.0, 0.0), (120.0, 0.0), (0.0, 90.0), (240.0, 180.0), (60.0, 270.0), (210.0, 30.0)];
/// The longest time until the estimates fit. Serf pings one member a second.
const SETTLED: Duration = Duration::from_secs(400);

fn true_rtt(one: usize, other: usize) -> f64 {
    let ((x, y), (to_x, to_y)) = (PLACES[one], PLACES[other]);
    f64::hypot(x - to_x, y - to_y)
}

/// Forwards packets and streams to a node. Packets take half of the round trip between the two
/// nodes.
async fn delay(at: SocketAddr, to: usize, nodes: BTreeMap<SocketAddr, usize>) {
    let addr = *nodes.iter().find(|(_, node)| **node == to).unwrap().0;
    let (packets, streams) =
        (Arc::new(UdpSocket::bind(at).await.unwrap()), TcpListener::bind(at).await.unwrap());
    tokio::spawn(async move {
        while let Ok((mut from, _)) = streams.accept().await {
            tokio::spawn(async move {
                if let Ok(mut to) = TcpStream::connect(addr).await {
                    let _ = tokio::io::copy_bidirectional(&mut from, &mut to).await;
                }
            });
        }
    });
    tokio::spawn(async move {
        let mut packet = vec![0; 65_536];
        while let Ok((len, from)) = packets.recv_from(&mut packet).await {
            let one_way = nodes.get(&from).map_or(0.0, |from| true_rtt(*from, to) / 2.0);
            let (packet, packets) = (packet[..len].to_vec(), Arc::clone(&packets));
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs_f64(one_way / 1e3)).await;
                let _ = packets.send_to(&packet, addr).await;
            });
        }
    });
}

async fn start_member(name: &str, bind: SocketAddr, advertise: SocketAddr) -> Member {
    let mut net = NetConfig::new(bind);
    net.advertise_addr = Some(advertise);
    let mut config = Config::new(name);
    // The acks come from the forwarding address.
    config.memberlist.protocol.verify_ack_source = false;
    Member::of(Serf::start(NetTransport::bind(net).unwrap(), config).await.unwrap())
}

/// Returns the round trip that an agent prints.
fn printed_rtt(agent: &Agent, other: &str) -> Option<f64> {
    let text = agent.run("rtt", &[other]);
    text.split("rtt: ").nth(1)?.split(' ').next()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Serf, and takes some minutes"]
async fn estimated_round_trips_are_within_a_fifth() {
    let dir = tempfile::tempdir().unwrap();
    let (binds, shown) = ([(); 6].map(|()| free_addr()), [(); 6].map(|()| free_addr()));
    let nodes: BTreeMap<_, _> = binds.iter().enumerate().map(|(i, addr)| (*addr, i)).collect();
    for (i, addr) in shown.iter().enumerate() {
        delay(*addr, i, nodes.clone()).await;
    }
    let (mut agents, mut members) = (Vec::new(), Vec::new());
    for i in 0..3 {
        let flags = [format!("-advertise={}", shown[i])];
        let agent = Agent::start_at(&format!("n{i}"), dir.path(), None, binds[i], &flags);
        wait("an agent starts", || agent.status(&agent.name).is_some()).await;
        agent.run("join", &[&shown[0].to_string()]);
        agents.push(agent);
    }
    for i in 3..6 {
        let member = start_member(&format!("n{i}"), binds[i], shown[i]).await;
        member.serf.join(shown[0]).await.unwrap();
        members.push(member);
    }
    let start = Instant::now();
    loop {
        let mut errors = Vec::new();
        for (one, other) in (0..6).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let is_off = |rtt: Option<f64>| {
                let rtt = rtt.unwrap_or_default();
                let error = (rtt - true_rtt(one, other)).abs() / true_rtt(one, other);
                (error > 0.2)
                    .then(|| format!("{one}-{other}: {rtt:.1} of {:.1}", true_rtt(one, other)))
            };
            let rust = members[0].serf.rtt(&format!("n{one}"), &format!("n{other}"));
            errors.extend(is_off(rust.map(|rtt| rtt.as_secs_f64() * 1e3)));
            if other < 3 {
                errors.extend(
                    is_off(printed_rtt(&agents[other], &format!("n{one}")))
                        .map(|e| format!("serf {e}")),
                );
            }
        }
        if errors.is_empty() {
            return;
        }
        assert!(start.elapsed() < SETTLED, "{errors:?}");
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}
