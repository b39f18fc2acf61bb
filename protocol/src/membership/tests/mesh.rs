//! The mesh of partners, over a transport that needs connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;

/// An application whose transport needs a connection for each peer.
pub(super) struct Connected;

impl Application for Connected {
    fn needs_connections(&self) -> bool {
        true
    }
}

/// LAN settings without push/pulls and reconnects. View digests are on, since probes go to partners
/// only with them.
fn config() -> Config {
    Config { delta_sync: true, ..quiet() }
}

/// Returns the state machine of node `i` in a cluster of `n` members.
fn member_of(i: usize, n: usize, now: Instant) -> Membership {
    let node = |i| Arc::new(Node::new(id(i), addr(i), Bytes::new(), Versions::default()));
    let nodes: Vec<Arc<Node>> = (0..n).map(node).collect();
    let app = Box::new(Connected);
    let mut machine =
        Membership::new(quiet(), id(i), addr(i), Bytes::new(), i as u64, now, app).unwrap();
    machine.testing_adopt(&nodes, |_| 1, now);
    machine
}

/// Returns the partners of a node whose members have been the same for a long time.
fn partners_of(machine: &mut Membership, now: Instant) -> BTreeSet<String> {
    machine.select(now).next_partners(usize::MAX);
    let partners = machine.select(now + secs(60)).next_partners(usize::MAX);
    partners.iter().map(NodeId::to_string).collect()
}

/// Returns the partners of each node in a cluster of `n` members.
fn mesh_of(n: usize) -> Vec<BTreeSet<String>> {
    let now = Instant::now();
    (0..n).map(|i| partners_of(&mut member_of(i, n, now), now)).collect()
}

/// Returns a cluster over a transport that needs connections, after a minute.
fn settled(n: usize, seed: u64) -> Net {
    let mut net = Net::connected(n, config(), seed);
    net.run(secs(60));
    net.log.clear();
    net
}

/// Returns the receivers of packets that start with a message of these kinds, for each sender.
fn receivers(net: &Net, kinds: &[MessageKind]) -> Vec<BTreeSet<String>> {
    let mut receivers = vec![BTreeSet::new(); net.hosts.len()];
    for (from, sent) in &net.log {
        if kinds.contains(&sent.kinds()[0]) {
            receivers[*from].insert(sent.to_name().to_owned());
        }
    }
    receivers
}

#[test]
fn nodes_with_the_same_table_agree_on_their_partners() {
    for n in [17, 40, 100] {
        let mesh = mesh_of(n);
        for (i, partners) in mesh.iter().enumerate() {
            assert!((6..=8).contains(&partners.len()), "n{i} of {n}: {partners:?}");
            for (j, theirs) in mesh.iter().enumerate() {
                let is_mutual = partners.contains(&name(j)) == theirs.contains(&name(i));
                assert!(is_mutual, "n{i} and n{j} of {n}");
            }
        }
    }
}

#[test]
fn nine_of_ten_periodic_exchanges_need_no_further_connection() {
    let now = Instant::now();
    let mut machine = member_of(0, 200, now);
    let partners = partners_of(&mut machine, now);
    let to_others = (0..1000).filter(|_| {
        let position = machine.select(now + secs(60)).push_pull().unwrap();
        !partners.contains(machine.members.at(position).id.as_str())
    });
    let count = to_others.count();
    assert!((50..150).contains(&count), "{count} of 1000");
}

#[test]
fn partners_connect_all_members() {
    for n in [17, 18, 33, 64, 150] {
        let mesh = mesh_of(n);
        let mut reached = BTreeSet::from([name(0)]);
        let mut hops = 0;
        while reached.len() < n {
            let next = (0..n).filter(|i| reached.contains(&name(*i))).flat_map(|i| &mesh[i]);
            let next: BTreeSet<String> = next.chain(&reached).cloned().collect();
            assert!(next.len() > reached.len(), "an island of {} among {n}", reached.len());
            reached = next;
            hops += 1;
        }
        assert!(hops <= 5, "{hops} hops in a cluster of {n}");
    }
}

#[test]
#[ignore = "slow"]
fn each_member_is_probed_by_its_partners_only() {
    const N: usize = 40;
    let mut net = settled(N, 1);
    net.run(secs(60));
    let mut probed = BTreeSet::new();
    for (i, receivers) in
        receivers(&net, &[MessageKind::Ping, MessageKind::Ack]).into_iter().enumerate()
    {
        // One of two partners pings the other one. At most one of 128 probes goes to another
        // member.
        assert!((6..=9).contains(&receivers.len()), "n{i}: {receivers:?}");
        probed.extend(receivers);
    }
    assert_eq!(probed.len(), N);
}

#[test]
fn a_node_with_another_view_probes_all_members() {
    const N: usize = 40;
    let mut one = SingleNode::with_app(config(), Connected);
    one.add_members(1..N);
    one.healthy = true;
    let mut probed_in = |seconds: usize, differs: bool| {
        one.sent();
        for i in 0..seconds {
            let own = one.machine.testing_view();
            one.machine.receive_digest(&id(1 + i % 2), own ^ u64::from(differs), one.now);
            one.advance(secs(1));
        }
        let pings = one.sent_first(MessageKind::Ping);
        pings.iter().map(|ping| ping.to_name().to_owned()).collect::<BTreeSet<String>>().len()
    };
    assert!(probed_in(30, false) <= 10);
    probed_in(10, true);
    assert_eq!(probed_in(2 * N, true), N - 1);
    assert!(probed_in(30, false) <= 10);
}

/// Further connections would delay the joins.
#[test]
fn different_views_are_expected_while_members_join() {
    const N: usize = 40;
    let mut one = SingleNode::with_app(config(), Connected);
    one.add_members(1..N);
    one.healthy = true;
    one.advance(secs(20));
    one.sent();
    for i in N..N + 30 {
        one.add_members([i]);
        let own = one.machine.testing_view();
        one.machine.receive_digest(&id(1), !own, one.now);
        one.advance(secs(1));
    }
    let pings = one.sent_first(MessageKind::Ping);
    let probed: BTreeSet<_> = pings.iter().map(|ping| ping.to_name().to_owned()).collect();
    assert!(probed.len() <= 14, "{probed:?}");
}

#[test]
fn updates_reach_all_members_over_few_connections() {
    const N: usize = 40;
    let mut net = settled(N, 2);
    let began = net.now;
    net.call(7, |machine, now| machine.update_meta(Bytes::from_static(b"new"), now)).unwrap();
    let has_update = |host: &net::Host| host.machine.member("n7").unwrap().node.meta == "new";
    assert!(net.until(secs(2), |net| net.hosts.iter().all(has_update)).is_some());
    net.run(secs(5));
    let connections: BTreeSet<(usize, String)> = (net.log.iter())
        .filter(|(_, sent)| sent.at >= began - net.began)
        .map(|(from, sent)| (*from, sent.to_name().to_owned()))
        .collect();
    // Eight partners, and now and then a random other member.
    assert!(connections.len() <= 12 * N, "{}", connections.len());
}

#[test]
fn nodes_start_gossip_on_different_rings() {
    const N: usize = 40;
    let now = Instant::now();
    let starts_with_first_ring = |i: &usize| {
        let mut machine = member_of(*i, N, now);
        partners_of(&mut machine, now);
        let later = now + secs(60);
        let next = machine.select(later).next_partners(1);
        let chosen = machine.select(later).gossip(1, |_| true);
        machine.members.at(chosen[0]).node.id == next[0]
    };
    let same = (0..N).filter(starts_with_first_ring).count();
    assert!(same < N / 4, "{same} of {N} nodes start with the next member on the first ring");
}

#[test]
fn small_clusters_have_no_mesh() {
    for (n, expected) in [(2, 1), (16, 15)] {
        let mut net = settled(n, 3);
        assert!(!net.hosts[0].machine.select(net.now).has_mesh());
        // Each fifth round continues the round robin.
        net.run(secs(5 * 2 * n as u64));
        let pinged = receivers(&net, &[MessageKind::Ping]);
        assert!(pinged.iter().all(|receivers| receivers.len() == expected), "{pinged:?}");
    }
}

#[test]
fn without_connections_all_members_are_probed_in_turn() {
    const N: usize = 40;
    let mut one = SingleNode::with_members(as_published(quiet()), N - 1);
    one.healthy = true;
    assert!(!one.machine.select(one.now).has_mesh());
    let probed: BTreeSet<String> = (1..N).map(|_| one.next_ping().to_name().to_owned()).collect();
    assert_eq!(probed.len(), N - 1);
}

#[test]
fn relays_have_a_connection_to_the_member() {
    const N: usize = 60;
    let now = Instant::now();
    let mesh = mesh_of(N);
    let mut machine = member_of(0, N, now);
    partners_of(&mut machine, now);
    for member in 1..N {
        let relays = machine.select(now + secs(60)).relays(&id(member), 3, false);
        let relays: Vec<String> =
            relays.iter().map(|at| machine.members.at(*at).node.id.to_string()).collect();
        assert_eq!(relays.len(), 3);
        assert!(!relays.contains(&name(0)) && !relays.contains(&name(member)));
        // Partners of both nodes come first. Without any, the first relay is a partner of the
        // member.
        let common = mesh[0].intersection(&mesh[member]).count().clamp(1, 3);
        let connected = relays.iter().filter(|relay| mesh[member].contains(*relay)).count();
        assert_eq!(connected, common, "relays to n{member}: {relays:?}");
        assert!(mesh[member].contains(&relays[0]));

        let fewer = machine.select(now + secs(60)).relays(&id(member), 3, true);
        assert_eq!(fewer.len(), common.max(2), "relays to n{member}");
    }
}

/// Returns the number of relays that each probe of a member has asked, in the order of the pings.
fn relay_counts(net: &Net, member: usize) -> Vec<usize> {
    let mut pings: Vec<(usize, usize)> = Vec::new();
    for (from, sent) in &net.log {
        let kinds = sent.kinds();
        if kinds.contains(&MessageKind::Ping) && sent.to_name() == name(member) {
            pings.push((*from, 0));
        } else if kinds.contains(&MessageKind::IndirectPing) {
            pings.iter_mut().rfind(|(sender, _)| sender == from).unwrap().1 += 1;
        }
    }
    pings.into_iter().map(|(_, relays)| relays).filter(|relays| *relays > 0).collect()
}

#[test]
#[ignore = "slow"]
fn only_the_first_probes_of_a_silent_member_ask_fewer_relays() {
    let mut first_counts = Vec::new();
    for member in 0..6 {
        let mut net = settled(40, 1);
        net.crash(member);
        net.run(secs(10));
        let counts = relay_counts(&net, member);
        assert_eq!(counts.last(), Some(&3), "n{member}: {counts:?}");
        first_counts.push(counts[0]);
    }
    assert_eq!(first_counts.iter().min(), Some(&2));
}

#[test]
fn a_dead_partner_is_replaced() {
    let now = Instant::now();
    let mut machine = member_of(0, 40, now);
    let before = partners_of(&mut machine, now);
    let crashed = before.first().unwrap().clone();
    let died_at = now + secs(61);
    machine.proven_dead(&Dead { incarnation: 1, node: &crashed, from: "n0" }, None, died_at);
    machine.select(died_at).next_partners(usize::MAX);
    let after = machine.select(died_at + secs(3)).next_partners(usize::MAX);
    let after: BTreeSet<String> = after.iter().map(NodeId::to_string).collect();
    assert!(!after.contains(&crashed));
    assert!(after.len() >= before.len());
    assert!(before.iter().all(|name| *name == crashed || after.contains(name)));
}

#[test]
fn broadcasts_go_to_a_new_member_before_it_becomes_a_partner() {
    const N: usize = 40;
    let now = Instant::now();
    let joined_at = now + secs(61);
    let joiner = Node::new(id(N), addr(N), Bytes::new(), Versions::default());
    let mut predecessors = 0;
    for i in 0..N {
        let mut machine = member_of(i, N, now);
        partners_of(&mut machine, now);
        machine.select(now + secs(60)).broadcast(2);
        machine.alive(&Alive::of(&joiner, 1), &[], joined_at);
        let chosen = machine.select(joined_at).broadcast(2).now;
        let is_chosen = chosen.iter().any(|at| machine.members.at(*at).id == id(N));
        if machine.select(joined_at + secs(3)).next_partners(2).contains(&id(N)) {
            assert!(is_chosen, "n{i} omits its new successor");
            predecessors += 1;
        }
    }
    assert_eq!(predecessors, 2);
}

#[test]
fn a_crashed_partner_is_detected_and_replaced() {
    const N: usize = 30;
    let mut net = settled(N, 4);
    net.crash(5);
    let others: Vec<usize> = (0..N).filter(|i| *i != 5).collect();
    assert!(net.until(secs(60), |net| net.agree_on(&others)).is_some());
    net.run(secs(5));
    net.log.clear();
    net.run(secs(5 * 12));
    let pinged = receivers(&net, &[MessageKind::Ping]);
    assert!(pinged.iter().all(|receivers| !receivers.contains("n5")));
    // Of two partners, only one needs to ping the other.
    assert!(others.iter().all(|i| pinged[*i].len() >= 4), "{pinged:?}");
}

/// The first partners form no ring, so a member may have no other way to get the broadcast soon.
#[test]
fn in_a_join_burst_a_broadcast_uses_all_open_connections() {
    let now = Instant::now();
    let mut machine = member_of(0, 100, now);
    (1..=8).for_each(|i| machine.topology.note_contact(&id(i), now));
    let mut receivers = |now| -> BTreeSet<NodeId> {
        let chosen = machine.select(now).broadcast(2).now;
        chosen.into_iter().map(|at| machine.members.at(at).id.clone()).collect()
    };
    let in_burst = receivers(now);
    assert!((1..=8).all(|i| in_burst.contains(&id(i))) && in_burst.len() <= 11, "{in_burst:?}");
    assert!(receivers(now + secs(5)).len() <= 6);
}
