//! Changes of the own address, and addresses that cannot work.

use super::admission::join_of;
use super::*;
use crate::error::ExchangeError;
use crate::membership::{AddressFault, Finding};
use crate::{Extensions, Rejection};

const NEW: &str = "10.9.9.9:7946";

fn new_addr() -> SocketAddr {
    NEW.parse().unwrap()
}

/// Announces a member at the new address, with these former addresses.
fn moved(one: &mut SingleNode, node: &str, incarnation: u32, former: &[SocketAddr]) {
    let extensions = Extensions::own(former, false, "", crate::RunId::new(1), None);
    let announced = Alive { addr: new_addr(), ..alive(node, 1, incarnation) };
    one.receive(2, &[Message::announcement(announced, extensions.as_bytes())]);
}

#[test]
fn a_live_member_moves_if_it_names_its_former_address() {
    let mut one = SingleNode::with_members(quiet(), 3);
    moved(&mut one, "n1", 2, &[addr(1)]);
    let member = one.machine.member("n1").unwrap();
    assert_eq!((member.addr(), member.state), (new_addr(), NodeState::Alive));
    assert!(one.events().iter().any(|event| matches!(event, Event::Updated(_))));
}

#[test]
fn another_process_cannot_take_the_name_of_a_live_member() {
    for (incarnation, former) in [(2, vec![]), (2, vec![addr(2)]), (1, vec![addr(1)])] {
        let mut one = SingleNode::with_members(quiet(), 3);
        moved(&mut one, "n1", incarnation, &former);
        assert_eq!(one.machine.member("n1").unwrap().addr(), addr(1), "{former:?}");
        assert_eq!(one.drops(DropReason::AddressConflict), 1);
    }
}

#[test]
fn a_node_announces_its_new_address() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.machine.set_advertise_addr(new_addr(), one.now);
    let own = one.machine.own();
    assert_eq!((own.addr(), own.incarnation), (new_addr(), 2));
    assert!(own.node.extensions.lists_former_addr(addr(0)));
    // After the return, the present address is not in the list of former ones.
    one.machine.set_advertise_addr(addr(0), one.now);
    let own = one.machine.own();
    assert!(
        own.node.extensions.lists_former_addr(new_addr())
            && !own.node.extensions.lists_former_addr(addr(0))
    );
    for unusable in ["0.0.0.0:7946", "10.9.9.9:0", "224.0.0.1:7946"] {
        one.machine.set_advertise_addr(unusable.parse().unwrap(), one.now);
        assert_eq!(one.machine.own().addr(), addr(0));
    }
}

/// One packet must not move the name of a live node to another address.
#[test]
fn a_node_takes_its_name_back() {
    let mut victim = SingleNode::with_members(quiet(), 3);
    let mut member = SingleNode::with_members(quiet(), 3);
    let claim = Alive { addr: new_addr(), ..alive("n0", 0, 5) };
    let extensions = Extensions::own(&[addr(0)], false, "", crate::RunId::new(1), None);
    let claim = Message::announcement(claim, extensions.as_bytes());
    victim.receive(2, &[claim]);
    let own = victim.machine.own();
    assert_eq!((own.addr(), own.incarnation), (addr(0), 6));
    // `n1` represents the node itself, because every node in these tests is named `n0`.
    moved(&mut member, "n1", 5, &[addr(1)]);
    assert_eq!(member.machine.member("n1").unwrap().addr(), new_addr());
    let back = Message::announcement(alive("n1", 1, 6), own.node.extensions.as_bytes());
    member.receive(2, &[back]);
    assert_eq!(member.machine.member("n1").unwrap().addr(), addr(1));
}

/// The members of `SingleNode` announce no capabilities, like Go nodes.
#[test]
fn members_of_earlier_releases_receive_a_leave_message_first() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.machine.set_advertise_addr(new_addr(), one.now);
    one.drain();
    let sent = one.sent();
    let is_leave_message = |sent: &&Sent| {
        let is_leave = |message: &Message<'_>| {
            matches!(message, Message::Dead(dead) if dead.node == "n0" && dead.from == "n0"
                && dead.incarnation == 1)
        };
        let messages = sent.messages();
        // The first message is a greeting, since the member does not list the new address.
        messages.get(1).is_some_and(is_leave) && messages[2].kind() == MessageKind::Alive
    };
    assert_eq!(sent.iter().filter(is_leave_message).count(), 3, "{sent:?}");
}

/// A member that still lists the former address can miss all direct announcements. It may have
/// moved too, so the announcement goes to the address in its own record.
#[test]
fn a_member_that_lists_a_former_address_receives_the_move_again() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.healthy = true;
    one.machine.set_advertise_addr(new_addr(), one.now);
    one.advance(secs(60));
    one.sent();
    let record = |name, at, incarnation| {
        let node = Alive { addr: at, ..alive(name, 0, incarnation) }.to_node().unwrap();
        RemoteRecord { node, incarnation, state: NodeState::Alive }
    };
    let (former, current, foreign) = (addr(0), new_addr(), addr(50));
    for (listed, incarnation, receivers) in
        [(current, 2, vec![]), (former, 1, vec![addr(60)]), (foreign, 1, vec![])]
    {
        let nodes = vec![record("n1", addr(60), 1), record("n0", listed, incarnation)];
        let state = RemoteState { from: Some(id(1)), ..state_of(false, nodes) };
        one.machine.serve_push_pull(&peer(1), &state).unwrap();
        one.machine.finish_push_pull(peer(1), Some(state), one.now);
        one.drain();
        let leaves = one.sent_first(MessageKind::Dead);
        let sent_to: Vec<_> = leaves.iter().map(|sent| sent.to.addr).collect();
        assert_eq!(sent_to, receivers, "{listed}");
    }
}

#[test]
fn a_joining_node_with_the_address_of_the_seed_is_rejected_and_reported() {
    let mut one = SingleNode::with_members(quiet(), 3);
    let error = join_of(&mut one, alive("n7", 0, 1)).unwrap_err();
    let ExchangeError::Rejected { reason, message, .. } = error else { panic!("{error}") };
    assert_eq!(reason, Rejection::AddressInUse);
    assert!(message.contains("set an advertise address of its own"), "{message}");
    let fault = AddressFault::Own { peer: id(7), addr: addr(0) };
    assert!(one.events().contains(&Event::AddressFault(fault.clone())));
    let health = one.machine.health(one.now);
    assert_eq!(health.findings, [Finding::Address(fault.clone())]);
    let explanation = one.machine.explain("n7", one.now).unwrap();
    assert_eq!(explanation.findings, [Finding::Address(fault)]);
    assert!(explanation.to_string().starts_with("n7 is not a member."), "{explanation}");
    one.advance(secs(601));
    assert_eq!(one.machine.explain("n7", one.now), None);
}

/// Returns the findings about `n1` after three failed probes. `during` runs in each probe, with the
/// sequence of its ping.
fn findings_about_n1(
    one: &mut SingleNode,
    mut during: impl FnMut(&mut SingleNode, u32),
) -> Vec<Finding> {
    for _ in 0..3 {
        let ping = one.next_ping();
        during(one, ping.sequence());
        one.advance(ms(900));
    }
    one.machine.explain("n1", one.now).unwrap().findings
}

#[test]
fn only_the_latest_nodes_with_the_address_of_the_seed_are_remembered() {
    let mut one = SingleNode::new(quiet());
    for i in 1..=20 {
        join_of(&mut one, alive(&name(i), 0, 1)).unwrap_err();
    }
    let is_remembered = |i| one.machine.explain(&name(i), one.now).is_some();
    assert_eq!([1, 20].map(is_remembered), [false, true]);
}

#[test]
fn a_loopback_address_of_another_host_is_reported() {
    let mut one = SingleNode::new(quiet());
    let addr: SocketAddr = "127.0.0.1:7946".parse().unwrap();
    one.machine.testing_alive(&Alive { addr, ..alive("n1", 1, 1) }, one.now);
    let fault = AddressFault::Loopback { peer: id(1), addr };
    assert!(findings_about_n1(&mut one, |_, _| {}).contains(&Finding::Address(fault.clone())));
    assert!(one.events().contains(&Event::AddressFault(fault.clone())));
    assert!(one.machine.health(one.now).findings.contains(&Finding::Address(fault)));
}

#[test]
fn a_node_with_a_loopback_address_reports_its_own_fault() {
    let addr: SocketAddr = "127.0.0.1:7946".parse().unwrap();
    let mut one = SingleNode::new(quiet());
    one.machine.set_advertise_addr(addr, one.now);
    one.machine.testing_alive(&alive("n1", 1, 1), one.now);
    one.machine.testing_alive(&alive("n2", 2, 1), one.now);
    let is_fault = |event: &Event| matches!(event, Event::AddressFault(_));
    assert_eq!(one.events().into_iter().filter(is_fault).count(), 1, "it is logged once");
    let health = one.machine.health(one.now).to_string();
    assert!(health.contains("set the advertise address of this node"), "{health}");
    one.machine.set_advertise_addr(new_addr(), one.now);
    assert_eq!(one.machine.health(one.now).findings, []);
}

#[test]
fn a_port_mapping_is_distinguished_from_a_blocked_route() {
    let mut one = SingleNode::with_members(quiet(), 1);
    let mapped = Peer::from(new_addr());
    let findings =
        findings_about_n1(&mut one, |one, _| one.receive_from(&mapped, &[ping(1, "n1", 1)]));
    let fault = AddressFault::Translated { addr: addr(1), from: new_addr() };
    assert_eq!(findings.first(), Some(&Finding::Address(fault)), "{findings:?}");
}

#[test]
fn an_answer_from_another_port_of_the_host_names_the_mapping() {
    let mut one = SingleNode::with_members(quiet(), 1);
    let other_port = Peer::from(SocketAddr::new(addr(1).ip(), 40_000));
    let findings = findings_about_n1(&mut one, |one, sequence| {
        one.receive_from(&other_port, &[ack(sequence)])
    });
    let fault = AddressFault::Port { addr: addr(1), from: 40_000 };
    assert_eq!(findings.first(), Some(&Finding::Address(fault)), "{findings:?}");
}

#[test]
fn a_node_refutes_an_earlier_run_at_its_former_address() {
    let mut one = SingleNode::with_members(quiet(), 2);
    one.machine.set_advertise_addr(addr(9), one.now);
    one.receive(1, &[Message::Alive(alive("n0", 0, 2))]);
    assert_eq!((one.incarnation(0), one.machine.member("n0").unwrap().addr()), (3, addr(9)));
}
