//! Explanations of members and of this node's health.

use super::*;
use crate::error::ExchangeError;
use crate::membership::{Finding, HealthCause, ProbeOutcome};

/// Returns a cluster that exchanges no states, after 20 s without failures.
fn healthy(n: usize) -> Net {
    let mut net = Net::cluster(n, quiet(), 3);
    net.run(secs(20));
    net
}

fn findings(net: &Net, at: usize, of: usize) -> Vec<Finding> {
    let explanation = net.hosts[at].machine.explain(&name(of), net.now);
    explanation.expect("the member is known").findings
}

fn explanation(net: &Net, at: usize, of: usize) -> String {
    let explanation = net.hosts[at].machine.explain(&name(of), net.now);
    explanation.expect("the member is known").to_string()
}

/// Runs the cluster until the node `at` has a finding about the node `of` that `is` accepts.
fn until_found(net: &mut Net, at: usize, of: usize, is: impl Fn(&Finding) -> bool) -> Vec<Finding> {
    let found = net.until(secs(60), |net| findings(net, at, of).iter().any(&is));
    assert!(found.is_some(), "n{at} of n{of}: {}", explanation(net, at, of));
    findings(net, at, of)
}

#[test]
fn healthy_members_have_no_findings() {
    let net = healthy(4);
    for (at, of) in [(0, 1), (1, 2), (3, 0), (2, 2)] {
        assert_eq!(findings(&net, at, of), []);
    }
    let text = explanation(&net, 0, 1);
    assert!(text.starts_with("n1 at 10.0.0.2:7946 has been alive for 20.0 s (incarnation 1)."));
    assert!(text.contains("last round trip 10.0 ms"), "{text}");
    assert!(text.contains("ago: answered after 10.0 ms"), "{text}");
    assert!(!text.contains("Conclusions"), "{text}");
    assert_eq!(net.hosts[0].machine.explain("nobody", net.now), None);
    let health = net.hosts[0].machine.health(net.now);
    assert_eq!((health.score, health.findings.len()), (0, 0));
    assert!(health.to_string().contains("0 of at most 7: healthy"), "{health}");
}

#[test]
fn a_crashed_member_is_unreachable_and_its_death_is_explained() {
    let mut net = healthy(4);
    net.crash(3);
    until_found(&mut net, 0, 3, |f| matches!(f, Finding::Unreachable { relays: 2 }));
    let text = explanation(&net, 0, 3);
    assert!(text.contains("it answers neither this node nor 2 relays"), "{text}");
    let suspected = net.hosts[0].machine.explain("n3", net.now).unwrap().suspicion.unwrap();
    assert!(suspected.ends_at > net.now);
    assert!(text.contains("confirmations). It will be declared dead in"), "{text}");

    net.until(secs(60), |net| net.state(0, 3) == Some(NodeState::Dead)).expect("n3 is dead");
    let dead = net.hosts[0].machine.explain("n3", net.now).unwrap();
    assert_eq!(dead.suspicion, None);
    assert!(dead.forgotten_at.is_some_and(|at| at > net.now));
    assert!(dead.to_string().contains("It was declared dead by"), "{dead}");

    net.until(secs(120), |net| net.state(0, 3).is_none()).expect("n3 is reaped");
    let gone = net.hosts[0].machine.explain("n3", net.now).unwrap();
    assert!(gone.member.is_none() && gone.tombstone.is_some());
    assert!(gone.to_string().contains("and was removed"), "{gone}");
    assert!(!gone.to_string().contains("No packet"), "that is unknown for a reaped member: {gone}");
}

/// n3 receives nothing, not even answers on streams. The packets that it sends arrive.
#[test]
fn a_member_that_receives_nothing_is_identified_on_both_sides() {
    let mut net = healthy(4);
    net.lose(|from, to, kind| to == 3 || (from == 3 && kind == Kind::Stream));
    let found = until_found(&mut net, 0, 3, |f| matches!(f, Finding::OneWay { .. }));
    assert!(!found.iter().any(|f| matches!(f, Finding::Unreachable { .. })), "{found:?}");
    assert!(explanation(&net, 0, 3).contains("a firewall or route blocks traffic to it"));

    let cut_off = |f: &Finding| matches!(f, Finding::NothingArrives { last: Some(_) });
    until_found(&mut net, 3, 0, cut_off);
    assert!(explanation(&net, 3, 0).contains("this node seems to be cut off"));
    let health = net.hosts[3].machine.health(net.now);
    assert!(health.findings.iter().any(cut_off));
    assert!(health.score > 0);
    assert!(health.changes.iter().any(|c| matches!(c.cause, HealthCause::Unanswered { .. })));
    assert!(health.to_string().contains("did not answer a probe"), "{health}");

    // The finding remains after the member was declared dead.
    net.until(secs(60), |net| net.state(0, 3) == Some(NodeState::Dead)).expect("n3 is dead");
    net.run(secs(2));
    let text = explanation(&net, 0, 3);
    assert!(text.contains("its packets arrive here"), "{text}");
}

/// Packets and streams from n0 to n1 are lost. The other members reach both.
#[test]
fn a_route_that_is_cut_in_one_direction_is_found_at_both_ends() {
    let mut net = healthy(5);
    net.lose(|from, to, _| (from, to) == (0, 1));
    let found = until_found(&mut net, 0, 1, |f| matches!(f, Finding::OneWay { .. }));
    assert!(found.iter().any(|f| matches!(f, Finding::OnlyThroughRelays { .. })), "{found:?}");
    // n0 receives the packets of n1, but its answers are lost.
    let relayed = |f: &Finding| matches!(f, Finding::OnlyThroughRelays { .. });
    let found = until_found(&mut net, 1, 0, relayed);
    assert!(!found.iter().any(|f| matches!(f, Finding::OneWay { .. })), "{found:?}");
    assert!(explanation(&net, 1, 0).contains("packets between it and this node are lost"));
    assert_eq!(
        (net.state(0, 1), net.state(1, 0)),
        (Some(NodeState::Alive), Some(NodeState::Alive))
    );
}

fn indirect_members(net: &Net) -> usize {
    net.hosts.iter().map(|host| host.machine.gauges(net.now).indirect_members).sum()
}

#[test]
fn packet_loss_is_never_taken_for_a_broken_path() {
    let mut net = healthy(5);
    let mut rng = crate::membership::table::members::seeded_rng(1);
    net.lose(move |_, _, _| rand::RngExt::random_bool(&mut rng, 0.05));
    assert_eq!(net.until(secs(1200), |net| indirect_members(net) > 0), None);
    assert!(net.hosts[0].machine.stats().probes_acked_indirect > 50);
}

#[test]
fn an_outage_is_never_taken_for_a_broken_path() {
    let mut net = healthy(5);
    // One relayed probe starts the follow-up pings, which the outage then drops.
    net.lose(|from, to, _| (from, to) == (0, 1));
    let is_relayed = |net: &Net| net.hosts[0].machine.stats().probes_acked_indirect > 0;
    net.until(secs(60), is_relayed).expect("a probe is relayed");

    net.lose(|_, _, _| true);
    assert_eq!(net.until(secs(60), |net| indirect_members(net) > 0), None);
    assert!(net.hosts[0].machine.is_isolated(net.now));
}

#[test]
fn a_broken_path_is_forgotten_when_its_member_dies() {
    let mut net = healthy(5);
    net.lose(|from, to, _| (from, to) == (0, 1));
    net.until(secs(60), |net| indirect_members(net) == 2).expect("both ends notice");
    let findings = net.hosts[0].machine.health(net.now).findings;
    assert_eq!(findings, [Finding::NoDirectPath(vec![id(1)])]);

    net.crash(1);
    net.run(secs(30));
    assert_eq!(net.hosts[0].machine.health(net.now).findings, []);
}

#[test]
fn lost_packets_are_found_if_streams_work() {
    let mut net = healthy(4);
    net.lose(|from, to, kind| (from == 3 || to == 3) && kind != Kind::Stream);
    let found = until_found(&mut net, 0, 3, |f| *f == Finding::StreamsOnly);
    assert!(!found.iter().any(|f| matches!(f, Finding::NothingArrives { .. })), "{found:?}");
    assert!(explanation(&net, 0, 3).contains("UDP is blocked"));
}

#[test]
fn blocked_streams_are_found_if_packets_work() {
    let mut config = quiet();
    config.push_pull_interval = secs(5);
    let mut net = Net::cluster(2, config, 3);
    net.run(secs(20));
    assert_eq!(findings(&net, 0, 1), []);
    net.lose(|_, _, kind| kind == Kind::Stream);
    until_found(&mut net, 0, 1, |f| matches!(f, Finding::PacketsOnly { .. }));
    assert!(explanation(&net, 0, 1).contains("it answers packets, but streams to it fail"));
}

#[test]
fn a_stall_of_this_process_is_found_for_a_minute() {
    let mut net = healthy(4);
    net.pause(0);
    net.run(secs(4));
    net.resume(0);
    let now = net.now;
    net.call(0, |machine, now| machine.handle_stall(secs(4), now));
    let health = net.hosts[0].machine.health(now);
    assert_eq!(health.findings, [Finding::StoodStill { late: secs(4), ago: secs(0) }]);
    assert!(health.to_string().contains("stalled for 4.0 s"), "{health}");
    assert_eq!(net.hosts[0].machine.stats().stalls, 1);
    // A minute later the stall is no finding any more.
    net.run(secs(61));
    let health = net.hosts[0].machine.health(net.now);
    assert_eq!((health.findings.len(), health.stalls.len()), (0, 1));
}

#[test]
fn a_suspected_member_that_answers_this_node_is_found() {
    let mut one = SingleNode::with_members(quiet(), 4);
    one.healthy = true;
    one.advance(secs(10));
    one.receive(2, &[suspect("n1", 1, "n2")]);
    let explanation = one.machine.explain("n1", one.now).unwrap();
    assert_eq!(explanation.findings, [], "the member may have stopped after its last answer");
    one.advance(secs(8));
    let explanation = one.machine.explain("n1", one.now).unwrap();
    let suspecting = vec![id(2)];
    assert!(
        matches!(&explanation.findings[..],
        [Finding::AnswersHere { accusers, .. }] if *accusers == suspecting),
        "{explanation}"
    );
    assert!(explanation.to_string().contains("but is suspected by n2"), "{explanation}");
}

#[test]
fn acks_from_another_address_are_found() {
    let mut config = quiet();
    config.stream_ping = false;
    let mut one = SingleNode::with_members(config, 1);
    let ping = one.next_ping();
    one.receive_from(&peer(9), &[ack(ping.sequence())]);
    one.advance(secs(1));
    let explanation = one.machine.explain("n1", one.now).unwrap();
    assert_eq!(explanation.findings[0], Finding::StrayAcks(addr(9)), "{explanation}");
}

#[test]
fn the_history_has_a_fixed_size() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.healthy = true;
    one.advance(secs(400));
    let probes: usize =
        (1..=3).map(|i| one.machine.explain(&name(i), one.now).unwrap().probes.len()).sum();
    assert_eq!(probes, 128);
    let newest = &one.machine.explain("n1", one.now).unwrap().probes;
    assert!(newest.is_sorted_by(|a, b| a.sent_at > b.sent_at), "newest first");
    assert_eq!(newest[0].outcome, ProbeOutcome::Direct(Duration::ZERO));
    for i in 0..1000 {
        one.machine.handle_stall(ms(i), one.now);
    }
    assert_eq!(one.machine.health(one.now).stalls.len(), 8);
}

/// Counts the findings of that kind about a member at several nodes, ten times per second.
fn times_found(
    net: &mut Net,
    (ats, of): (std::ops::Range<usize>, usize),
    time: Duration,
    is: impl Fn(&Finding) -> bool,
) -> usize {
    let (end, mut times) = (net.now + time, 0);
    while net.now < end {
        net.run(ms(100));
        for at in ats.clone() {
            let explanation = net.hosts[at].machine.explain(&name(of), net.now);
            times += explanation.map_or(0, |e| e.findings.iter().filter(|f| is(f)).count());
        }
    }
    times
}

#[test]
fn an_answer_before_the_crash_is_no_evidence_against_the_suspecting_member() {
    for seed in 0..5 {
        let mut net = Net::cluster(10, quiet(), seed * 100);
        net.run(secs(20));
        net.crash(9);
        let answers = |f: &Finding| matches!(f, Finding::AnswersHere { .. });
        assert_eq!(times_found(&mut net, (0..9, 9), secs(28), answers), 0, "seed {seed}");
    }
}

#[test]
fn a_failed_stream_is_no_evidence_after_a_restart() {
    let mut config = quiet();
    config.push_pull_interval = secs(5);
    let mut net = Net::cluster(8, config, 3);
    net.run(secs(20));
    net.crash(7);
    let blocked = |f: &Finding| matches!(f, Finding::PacketsOnly { .. });
    assert_eq!(times_found(&mut net, (0..7, 7), secs(20), blocked), 0, "crashed");
    net.restart(7);
    net.call(7, |machine, _| machine.join(peer(0)));
    assert_eq!(times_found(&mut net, (0..7, 7), secs(60), blocked), 0, "restarted");
}

#[test]
fn a_refused_stream_is_distinguished_from_a_blocked_one() {
    let mut one = SingleNode::new(quiet());
    one.healthy = true;
    for (node, message, refused) in
        [("n1", "os error 111", true), ("refused", "connection refused by a name", false)]
    {
        one.machine.testing_alive(&alive(node, 1, 1), one.now);
        one.advance(secs(10));
        let peer = Peer::named(addr(1), NodeId::new(node).unwrap());
        let message = message.to_owned();
        let error = ExchangeError::Io { peer: peer.clone(), message, refused };
        one.machine.note_stream(&peer, Some(&error), one.now);
        one.advance(secs(10));
        let text = one.machine.explain(node, one.now).unwrap().to_string();
        assert!(text.contains("it answers packets, but streams to it fail"), "{text}");
        assert_eq!(text.contains("no process accepts streams"), refused, "{text}");
        assert_eq!(text.contains("port is blocked"), !refused, "{text}");
    }
}

#[test]
fn a_stall_explains_only_the_probes_that_it_overlaps() {
    let mut config = quiet();
    config.gossip_to_the_dead_time = secs(36_000);
    let mut net = Net::cluster(4, config, 3);
    net.run(secs(20));
    net.crash(3);
    net.until(secs(60), |net| net.state(0, 3) == Some(NodeState::Dead)).expect("n3 is dead");
    net.run(secs(30));
    let before = findings(&net, 0, 3);
    assert!(matches!(before[0], Finding::Unreachable { .. }), "{before:?}");
    net.call(0, |machine, now| machine.handle_stall(ms(100), now));
    assert_eq!(findings(&net, 0, 3), before);

    // A stall that delayed the end of a probe is reported right after it, and may be long.
    let mut one = SingleNode::with_members(quiet(), 1);
    one.next_ping();
    one.advance(secs(1));
    one.machine.handle_stall(ms(700), one.now + ms(600));
    let explanation = one.machine.explain("n1", one.now + ms(600)).unwrap();
    let stalled = |f: &Finding| matches!(f, Finding::StoodStill { .. });
    assert!(explanation.findings.iter().any(stalled), "{explanation}");
}

#[test]
fn a_live_member_at_the_address_of_a_dead_one_is_named() {
    let mut one = SingleNode::with_members(quiet(), 3);
    one.receive(1, &[crashed("n2", 1, "n1")]);
    let explanation = |one: &SingleNode| one.machine.explain("n2", one.now).unwrap().to_string();
    assert!(!explanation(&one).contains("Conclusions"), "{}", explanation(&one));
    one.receive(1, &[Message::Alive(alive("n9", 2, 1))]);
    let text = explanation(&one);
    assert!(text.contains("n9 answers at"), "{text}");
}

#[test]
fn one_lost_ack_is_no_evidence_of_a_cut_route() {
    let mut net = healthy(6);
    let mut lost = false;
    net.lose(move |from, to, kind| {
        let this = !lost && (from, to) == (1, 0) && kind == Kind::Packet(MessageKind::Ack);
        lost |= this;
        this
    });
    let one_way = |f: &Finding| matches!(f, Finding::OneWay { .. });
    assert_eq!(times_found(&mut net, (0..1, 1), secs(30), one_way), 0);
}

#[test]
fn late_answers_are_distinguished_from_lost_ones() {
    let mut net = healthy(4);
    net.delay = ms(600);
    let late = |f: &Finding| matches!(f, Finding::AnswersLate { after } if *after == ms(1200));
    until_found(&mut net, 0, 3, late);
    let text = explanation(&net, 0, 3);
    assert!(text.contains("it answers after the timeout (after 1.2 s)"), "{text}");
    let one_way = |f: &Finding| matches!(f, Finding::OneWay { .. });
    assert_eq!(times_found(&mut net, (0..1, 3), secs(60), one_way), 0);
}

#[test]
fn an_answer_after_the_end_of_its_probe_is_listed() {
    let mut net = healthy(4);
    net.slow = Some((3, ms(600)));
    let lists_late_answer =
        |net: &Net| explanation(net, 0, 3).contains("; its answer arrived after 1.2 s");
    assert!(net.until(secs(60), lists_late_answer).is_some());
}

fn is_cut_off(finding: &Finding) -> bool {
    matches!(finding, Finding::NothingArrives { .. })
}

#[test]
fn two_remaining_nodes_cannot_distinguish_a_crash_from_a_cut_network() {
    let mut net = healthy(3);
    net.crash(1);
    net.run(secs(60));
    // A refused stream would prove that the network works.
    net.lose(|_, _, _| true);
    let asked = |f: &Finding| matches!(f, Finding::OnlyOneAsked { node, .. } if *node == id(2));
    let found = until_found(&mut net, 0, 2, asked);
    assert!(!found.iter().any(is_cut_off), "{found:?}");
    assert!(explanation(&net, 0, 2).contains("it is down, or this node is cut off"));
    net.run(secs(3600));
    let health = net.hosts[0].machine.health(net.now);
    assert!(health.findings.iter().any(asked), "{health}");
    assert!(!health.findings.iter().any(is_cut_off), "{health}");
}

#[test]
fn a_node_that_loses_all_members_remains_cut_off() {
    let mut net = healthy(3);
    net.lose(|from, to, _| from == 0 || to == 0);
    until_found(&mut net, 0, 1, is_cut_off);
    net.run(secs(600));
    let health = net.hosts[0].machine.health(net.now);
    assert!(health.findings.iter().any(is_cut_off), "{health}");
}

#[test]
fn a_refused_stream_proves_that_the_network_works() {
    let mut net = healthy(2);
    net.crash(1);
    let cut = |f: &Finding| is_cut_off(f) || matches!(f, Finding::OnlyOneAsked { .. });
    assert_eq!(times_found(&mut net, (0..1, 1), ms(4500), cut), 0, "{}", explanation(&net, 0, 1));
    let down = |f: &Finding| matches!(f, Finding::Unreachable { .. });
    assert!(findings(&net, 0, 1).iter().any(down), "{}", explanation(&net, 0, 1));
    assert_eq!(net.hosts[0].machine.health(net.now).findings, []);
}

/// Without nacks, a relay that gets no answer is silent too.
#[test]
fn silent_relays_without_nacks_are_no_evidence() {
    for seed in 0..5 {
        let mut config = quiet();
        config.lifeguard.health_aware_probe = false;
        let mut net = Net::cluster(3, config, seed * 100);
        net.run(secs(10));
        net.lose(|from, to, _| from == 2 || to == 2);
        assert_eq!(times_found(&mut net, (0..2, 2), secs(10), is_cut_off), 0, "seed {seed}");
    }
}

#[test]
fn a_name_cannot_forge_a_line_of_an_explanation() {
    let forger = "n1\n  forged \u{1b}[2J\u{202e}";
    let mut one = SingleNode::with_members(quiet(), 1);
    one.receive(1, &[Message::Alive(alive(forger, 5, 1))]);
    one.receive(1, &[suspect("n1", 1, forger)]);
    one.healthy = true;
    one.advance(secs(2));
    let suspected = one.machine.explain("n1", one.now).unwrap().to_string();
    assert!(suspected.contains(r"n1\n  forged \u{1b}[2J\u{202e}"), "{suspected}");
    one.receive(1, &[dead("n1", 1, forger), suspect(forger, 1, forger)]);
    one.healthy = false;
    one.advance(secs(20));
    let texts = [
        suspected,
        one.machine.explain("n1", one.now).unwrap().to_string(),
        one.machine.explain(forger, one.now).unwrap().to_string(),
        one.machine.health(one.now).to_string(),
    ];
    for text in texts {
        assert!(text.contains(r"\n  forged"), "{text}");
        assert!(!text.lines().any(|line| line.starts_with("  forged")), "{text}");
        let misleads = |c: char| (c.is_control() && c != '\n') || c == '\u{202e}';
        assert!(!text.contains(misleads), "{text}");
    }
}

#[test]
fn health_identifies_a_member_without_a_common_join_key() {
    let key = |byte: &u8| -> crate::keys::KeyId { std::array::from_fn(|_| *byte) };
    // The join keys of this node, those of the member, and whether the member is reported.
    let cases: [(&[u8], &[u8], bool); 4] =
        [(&[2], &[1], true), (&[2, 3], &[1, 2], false), (&[2], &[], false), (&[], &[1], false)];
    for (ours, theirs, is_reported) in cases {
        let mut one = SingleNode::with_members(quiet(), 1);
        one.machine.set_join_keys(ours.iter().map(key).collect(), one.now);
        let extensions = crate::Extensions::own(&[], false, "", crate::RunId::new(1), None)
            .with_join_keys(&theirs.iter().map(key).collect::<Vec<_>>());
        one.receive(1, &[Message::announcement(alive("n1", 1, 2), extensions.as_bytes())]);

        let finding = Finding::NoCommonJoinKey { node: id(1), count: 1 };
        let findings = one.machine.health(one.now).findings;
        assert_eq!(findings.contains(&finding), is_reported, "{ours:?} and {theirs:?}");
    }
}

#[test]
fn five_minutes_without_a_common_join_key_make_the_node_unhealthy() {
    let mut one = SingleNode::with_members(quiet(), 1);
    let announce = |one: &mut SingleNode, incarnation, key: u8| {
        let extensions = crate::Extensions::own(&[], false, "", crate::RunId::new(1), None)
            .with_join_keys(&[[key; 8]]);
        one.receive(
            1,
            &[Message::announcement(alive("n1", 1, incarnation), extensions.as_bytes())],
        );
    };
    let is_healthy_after = |one: &mut SingleNode, seconds| {
        one.now += Duration::from_secs(seconds);
        one.machine.health(one.now).is_healthy()
    };
    one.machine.set_join_keys(vec![[2; 8]], one.now);
    assert!(is_healthy_after(&mut one, 1000));

    // Further announcements don't restart the clock.
    announce(&mut one, 2, 1);
    assert!(is_healthy_after(&mut one, 299));
    announce(&mut one, 3, 1);
    assert!(!is_healthy_after(&mut one, 1));

    // A later mismatch gets its own five minutes, also if this node's keys cause it.
    announce(&mut one, 4, 2);
    assert!(is_healthy_after(&mut one, 0));
    one.machine.set_join_keys(vec![[3; 8]], one.now);
    assert!(is_healthy_after(&mut one, 299));
    assert!(!is_healthy_after(&mut one, 1));
}

#[test]
fn a_member_that_has_left_is_explained_as_such() {
    let mut net = healthy(3);
    net.call(2, |machine, now| machine.leave(now));
    net.run(ms(1205));
    let text = explanation(&net, 0, 2);
    assert!(text.starts_with("n2 at 10.0.0.3:7946 left 1.2 s ago (incarnation"), "{text}");
}
