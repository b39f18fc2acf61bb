//! Clusters of several zones.

use std::collections::BTreeSet;

use super::net::Net;
use super::*;
use crate::membership::peers::SUCCESSORS;

const ZONES: usize = 3;

/// Returns whether two nodes are in different zones.
fn crosses(from: usize, to: usize) -> bool {
    from % ZONES != to % ZONES
}

/// Returns the receiver of a packet.
fn receiver(sent: &Sent) -> usize {
    (0..200).find(|i| addr(*i) == sent.to.addr).unwrap()
}

/// Returns the numbers of packets to the own zone and to other zones that start with this kind of
/// message.
fn counts(net: &Net, kind: MessageKind) -> (usize, usize) {
    let sent = net.log.iter().filter(|(_, sent)| sent.kinds()[0] == kind);
    let (far, near): (Vec<bool>, Vec<bool>) =
        sent.map(|(from, sent)| crosses(*from, receiver(sent))).partition(|crosses| *crosses);
    (near.len(), far.len())
}

#[test]
fn a_member_shows_its_zone() {
    let net = Net::zoned(4, ZONES, quiet(), 1);
    let member = net.hosts[0].machine.member("n2").unwrap();
    assert_eq!(member.zone(), Some("z2"));
}

#[test]
fn the_author_sends_an_update_to_each_other_zone_at_once() {
    let mut net = Net::zoned(60, ZONES, quiet(), 1);
    net.call(0, |machine, now| machine.update_meta("new".into(), now).unwrap());
    let eager = net.until(ms(1), |_| false);
    assert_eq!(eager, None);
    let receivers: Vec<usize> = net.log.iter().map(|(_, sent)| receiver(sent)).collect();
    let in_zone = |zone| receivers.iter().filter(|to| *to % ZONES == zone).count();
    assert_eq!([in_zone(0), in_zone(1), in_zone(2)], [3, 2, 2]);
    let has_it = |host: &super::net::Host| host.machine.member("n0").unwrap().node.meta == "new";
    assert!(net.until(ms(400), |net| net.hosts.iter().all(has_it)).is_some());
    let (near, far) = counts(&net, MessageKind::Alive);
    assert!(far * 10 < near, "{near} packets stayed in their zone, {far} did not");
}

#[test]
fn suspicions_and_refutations_go_to_all_zones_in_each_round() {
    let mut one = Net::zoned(30, ZONES, quiet(), 2);
    one.call(0, |machine, now| {
        let suspicion = Suspect { incarnation: 1, node: "n1", from: "n0" };
        machine.testing_suspect(&suspicion, now);
    });
    let refuted = |net: &Net| {
        let lists_it =
            |host: &super::net::Host| host.machine.member("n1").is_some_and(|m| m.incarnation == 2);
        net.hosts.iter().all(lists_it)
    };
    assert!(one.until(ms(600), refuted).is_some());
}

#[test]
#[ignore = "slow"]
fn a_tenth_of_the_probes_goes_to_other_zones() {
    let mut net = Net::zoned(60, ZONES, quiet(), 3);
    net.run(secs(100));
    let (near, far) = counts(&net, MessageKind::Ping);
    assert!((400..800).contains(&far), "{far} of {}", near + far);
}

#[test]
#[ignore = "slow"]
fn small_zones_take_no_probes_from_the_members_of_other_zones() {
    // The zone of n0 has three members, and each other zone has two.
    let mut net = Net::zoned(45, 22, as_published(quiet()), 3);
    net.run(secs(200));
    let mut probes = [0; 45];
    for (_, sent) in net.log.iter().filter(|(_, sent)| sent.kinds()[0] == MessageKind::Ping) {
        probes[receiver(sent)] += 1;
    }
    assert!(probes.iter().all(|count| (150..260).contains(count)), "{probes:?}");
}

#[test]
fn all_members_are_probed_alike_after_a_failed_probe_into_another_zone() {
    let mut net = Net::zoned(30, ZONES, quiet(), 4);
    let chance =
        |net: &mut Net| net.hosts[0].machine.select(net.now).crossing_probe_chances().to_large_zone;
    assert!(chance(&mut net) < 0.1);
    net.call(0, |machine, now| machine.select(now).note_failed_probe(&id(3)));
    assert!(chance(&mut net) < 0.1, "n3 is in the same zone");
    net.call(0, |machine, now| machine.select(now).note_failed_probe(&id(1)));
    assert_eq!(chance(&mut net), 1.0);
    net.run(secs(10));
    assert!(chance(&mut net) < 0.1);
}

#[test]
fn relays_are_near_the_probed_member_or_in_different_zones() {
    let mut net = Net::zoned(30, ZONES, quiet(), 5);
    let mut zones = |target: usize| {
        let machine = &mut net.hosts[0].machine;
        let relays = machine.select(net.now).relays(&id(target), 3, false);
        let mut zones: Vec<String> = relays
            .iter()
            .map(|at| machine.members.at(*at).node.zone().unwrap().to_owned())
            .collect();
        zones.sort();
        zones
    };
    assert_eq!(zones(3), ["z0", "z0", "z0"]);
    assert_eq!(zones(1), ["z0", "z1", "z2"]);
}

#[test]
fn zones_rest_while_too_many_members_name_none() {
    let mut net = Net::zoned(40, ZONES, quiet(), 6);
    let is_active = |net: &Net| net.hosts[0].machine.active_zone().is_some();
    assert!(is_active(&net));
    for i in 100..102 {
        net.call(0, |machine, now| machine.testing_alive(&alive(&name(i), i, 1), now));
    }
    assert!(is_active(&net), "2 of 42 name no zone");
    net.call(0, |machine, now| machine.testing_alive(&alive("n102", 102, 1), now));
    assert!(!is_active(&net), "3 of 43 name no zone");
    let health = net.hosts[0].machine.health(net.now).to_string();
    assert!(health.contains("3 of 43 members have no zone"), "{health}");
}

#[test]
fn a_node_without_neighbours_treats_all_members_alike() {
    let mut net = Net::zoned(3, ZONES, quiet(), 7);
    net.run(quiet().gossip_to_the_dead_time);
    assert!(net.hosts[0].machine.active_zone().is_none());
    let health = net.hosts[0].machine.health(net.now).to_string();
    assert!(health.contains("no other member is in the zone"), "{health}");
}

#[test]
fn zones_pass_nodes_that_drop_them() {
    // Node 0 strips the extension field, as Go nodes do, and all others join through it.
    let mut net = Net::separate_with_zones(12, ZONES, Config { delta_sync: true, ..quiet() }, 8);
    net.without_extensions = vec![0];
    net.restart(0);
    for i in 1..12 {
        net.call(i, |machine, _| machine.join(peer(0)));
        net.run(ms(300));
    }
    let zones = |host: &super::net::Host| {
        let live = host.machine.members().filter(|member| member.zone().is_some()).count();
        live == 11
    };
    // A round of the round robin takes 55 s.
    let took = net.until(secs(120), |net| net.hosts[1..].iter().all(zones));
    assert!(took.is_some());
}

/// An application that supplies its broadcasts itself, each one once.
pub(super) struct Supplier(pub(super) Vec<Bytes>);

impl Application for Supplier {
    fn has_user_broadcasts(&mut self) -> bool {
        !self.0.is_empty()
    }

    fn user_broadcasts(&mut self, _: usize, _: usize) -> Vec<Bytes> {
        std::mem::take(&mut self.0)
    }
}

#[test]
fn broadcasts_of_the_application_go_to_other_zones() {
    let nodes: Vec<_> = Net::zoned(60, ZONES, quiet(), 9).hosts;
    let nodes: Vec<_> = nodes.iter().map(|host| host.machine.own().node).collect();
    let zones_reached = |is_received: bool| {
        let now = Instant::now();
        let config = Config { zone: "z0".to_owned(), ..quiet() };
        let app = Box::new(Supplier(vec![Bytes::from_static(b"news")]));
        let mut machine =
            Membership::new(config, id(0), addr(0), Bytes::new(), 1, now, app).unwrap();
        machine.testing_adopt(&nodes, |_| 1, now);
        machine.testing_clear();
        if is_received {
            machine.note_user_message(b"news");
        }
        machine.user_broadcasts_available(now);
        let mut reached = BTreeSet::new();
        for step in 0..300 {
            machine.handle_timeout(now + ms(step));
            for sent in take_packets(&mut machine, ms(step), ROOM) {
                if sent.kinds().contains(&MessageKind::User) {
                    reached.insert(receiver(&sent) % ZONES);
                }
            }
        }
        reached
    };
    assert_eq!(zones_reached(false), BTreeSet::from([0, 1, 2]));
    assert_eq!(zones_reached(true), BTreeSet::from([0]), "others have sent it to the other zones");
}

#[test]
fn only_a_node_that_stays_alone_in_its_zone_reports_that() {
    let mut net = Net::zoned(5, ZONES, quiet(), 1);
    let findings = |net: &mut Net, i| net.call(i, |machine, now| machine.health(now).findings);
    assert_eq!(findings(&mut net, 2), []);

    net.run(secs(31));
    assert_eq!(findings(&mut net, 2), [crate::Finding::AloneInZone("z2".into())]);

    // The other member of this zone may only restart.
    net.call(3, |machine, now| machine.leave(now));
    net.run(secs(5));
    assert_eq!(findings(&mut net, 0), []);
}

/// Members without a zone are on the ring of each zone, but do not forward along these rings.
///
/// For example, n11 and n12 without a zone are both predecessors of n15, but their successors end
/// at n14. Links from other zones reach two members of a zone in any case, so the test has three
/// such gaps in the same zone.
#[test]
fn members_without_a_zone_interrupt_no_broadcast() {
    for without_zone in [[11, 12], [23, 24], [32, 33]] {
        // Random receivers would hide a gap.
        let config = Config { gossip_nodes: 0, ..quiet() };
        let mut net = Net::separate_with_zones(0, ZONES, config, 10);
        net.without_extensions = without_zone.to_vec();
        net.add_hosts(60);
        let mut net = net.adopt_all();
        assert!(net.hosts[0].machine.active_zone().is_some());

        let mut missing: BTreeSet<usize> = (1..60).collect();
        let mut senders = vec![0];
        while let Some(sender) = senders.pop() {
            let machine = &mut net.hosts[sender].machine;
            let receivers = machine.select(net.now).broadcast(SUCCESSORS);
            for position in receivers.now {
                let to = (0..60).find(|i| addr(*i) == machine.peer_at(position).addr).unwrap();
                if missing.remove(&to) {
                    senders.push(to);
                }
            }
        }
        assert!(missing.is_empty(), "{missing:?} are missing if {without_zone:?} have no zone");
    }
}
