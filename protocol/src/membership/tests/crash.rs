//! Crash detection through closed streams.

use super::*;
use crate::message::{CrashCheck, CrashStep};
use crate::{
    Capability, ExchangeError, Extensions, OperationId, StreamEnd, StreamRequest,
    StreamRequestKind, StreamResponse,
};

/// An application whose streams show the end of a process.
pub(super) struct IdleStreams;

impl Application for IdleStreams {
    fn supports_idle_streams(&self) -> bool {
        true
    }
}

/// Creates a node with other members that take part in crash detection, and returns the members
/// that it watches.
fn watching(others: usize) -> (SingleNode, Vec<(usize, OperationId)>) {
    let mut one = SingleNode::with_app(quiet(), IdleStreams);
    one.healthy = true;
    add(&mut one, 1..=others);
    one.advance(secs(3));
    let watched: Vec<_> = requests(&mut one)
        .into_iter()
        .inspect(|request| assert_eq!(request.kind, StreamRequestKind::Watch))
        .map(|request| (index(&request), request.id))
        .collect();
    assert_eq!(watched.len(), others.min(3));
    one.healthy = false;
    one.sent();
    one.events();
    (one, watched)
}

fn add(one: &mut SingleNode, members: impl IntoIterator<Item = usize>) {
    let extensions = Extensions::own(&[], true, "", crate::RunId::new(1), None);
    for i in members {
        // A greeting makes the node accept updates of this packet.
        let name = name(i);
        let greeting = dead("n0", 0, &name);
        let announced = Message::announcement(alive_of(i), extensions.as_bytes());
        one.receive(i, &[greeting, announced]);
        assert!(one.machine.member(&name).unwrap().node.supports(Capability::ShowsCrashes));
    }
}

fn alive_of(i: usize) -> Alive<'static> {
    alive(name(i).leak(), i, 1)
}

/// Returns the streams that crash detection has requested since the last call.
fn requests(one: &mut SingleNode) -> Vec<StreamRequest> {
    let all = std::iter::from_fn(|| one.machine.poll_stream_request());
    all.filter(|r| matches!(r.kind, StreamRequestKind::Watch | StreamRequestKind::Dial)).collect()
}

fn index(request: &StreamRequest) -> usize {
    (0..100).find(|i| addr(*i) == request.to.addr).unwrap()
}

/// Answers the only waiting request, which must be a dial.
fn answer_dial(one: &mut SingleNode, refused: bool) {
    let request = requests(one).pop().expect("a connection attempt");
    assert_eq!(request.kind, StreamRequestKind::Dial);
    let response = if refused {
        let peer = request.to;
        let message = "refused".to_owned();
        StreamResponse::Failed(ExchangeError::Io { peer, message, refused: true })
    } else {
        StreamResponse::Connected
    };
    one.machine.handle_stream_response(request.id, response, one.now);
    one.drain();
}

fn check(step: CrashStep, of: usize) -> Message<'static> {
    Message::CrashCheck(CrashCheck { step, incarnation: 1, node: name(of).leak() })
}

/// Returns the witnesses that were asked.
fn asked(one: &mut SingleNode) -> Vec<usize> {
    let sent = one.sent_first(MessageKind::CrashCheck);
    let is_request = |sent: &&Sent| matches!(sent.messages()[0], Message::CrashCheck(check) if check.step == CrashStep::Request);
    let to = sent.iter().filter(is_request).map(|sent| sent.to.addr);
    to.map(|to| (0..100).find(|i| addr(*i) == to).unwrap()).collect()
}

/// Closes the stream to the first watched member, whose port refuses connections. Returns it with
/// the witnesses.
fn closed(others: usize) -> (SingleNode, usize, Vec<usize>) {
    let (mut one, watched) = watching(others);
    let (crashed, stream) = watched[0];
    let ended = StreamResponse::Ended(StreamEnd::Closed);
    one.machine.handle_stream_response(stream, ended, one.now);
    answer_dial(&mut one, true);
    let witnesses = asked(&mut one);
    (one, crashed, witnesses)
}

#[test]
fn a_crash_is_declared_at_the_end_of_the_window() {
    let (mut one, crashed, witnesses) = closed(20);
    assert_eq!(witnesses.len(), 4);
    for witness in &witnesses[..2] {
        one.receive(*witness, &[check(CrashStep::Refused, crashed)]);
    }
    one.advance(ms(399));
    assert_eq!((one.state(crashed), requests(&mut one).len()), (Some(NodeState::Alive), 0));
    one.advance(ms(1));
    answer_dial(&mut one, true);
    assert_eq!(one.state(crashed), Some(NodeState::Dead));
    let death = one.machine.member(&name(crashed)).unwrap().death.unwrap();
    let evidence = death.evidence.as_ref().unwrap();
    assert_eq!(evidence.refused, [id(witnesses[0]), id(witnesses[1])]);
    assert!(death.to_string().contains("its process has ended"), "{death}");
    // The death does not wait for a gossip tick.
    one.advance(ms(10));
    let is_death = |sent: &Sent| sent.messages().contains(&dead(&name(crashed), 1, "n0"));
    assert!(one.sent().iter().any(is_death));
    let stats = one.machine.stats();
    assert_eq!((stats.crash_inquiries, stats.crashes_declared, stats.suspicions), (1, 1, 0));
}

#[test]
fn any_answer_ends_the_inquiry() {
    type Answer = fn(&mut SingleNode, usize, usize);
    let answers: [Answer; 4] = [
        |one, crashed, _| one.receive(crashed, &[check(CrashStep::Alive, crashed)]),
        |one, crashed, witness| one.receive(witness, &[check(CrashStep::Alive, crashed)]),
        |one, crashed, _| {
            one.receive(crashed, &[Message::Alive(alive(&name(crashed), crashed, 2))])
        },
        |one, _, _| {
            one.advance(ms(400));
            answer_dial(one, false);
        },
    ];
    for answer in answers {
        let (mut one, crashed, witnesses) = closed(20);
        for witness in &witnesses[..3] {
            one.receive(*witness, &[check(CrashStep::Refused, crashed)]);
        }
        answer(&mut one, crashed, witnesses[3]);
        one.advance(ms(500));
        // The new incarnation of the third answer has no extensions, and so changes the ring of
        // idle streams.
        let dials = requests(&mut one).into_iter().filter(|it| it.kind != StreamRequestKind::Watch);
        assert_eq!((one.state(crashed), dials.count()), (Some(NodeState::Alive), 0));
        assert_eq!(one.machine.stats().crash_inquiries_ended, 1);
    }
}

#[test]
fn the_member_is_pinged_five_times_with_one_sequence_number() {
    let (mut one, watched) = watching(20);
    let (crashed, stream) = watched[0];
    let ended = StreamResponse::Ended(StreamEnd::Closed);
    one.machine.handle_stream_response(stream, ended, one.now);
    answer_dial(&mut one, true);
    one.advance(ms(200));
    let pings: Vec<u32> = one
        .sent()
        .iter()
        .filter(|sent| sent.to.addr == addr(crashed))
        .filter_map(|sent| match sent.messages()[0] {
            Message::Ping(ping) => Some(ping.sequence),
            _ => None,
        })
        .collect();
    assert_eq!(pings, [pings[0]; 5]);
    one.receive(crashed, &[ack(pings[0])]);
    assert_eq!(one.machine.stats().crash_inquiries_ended, 1);
}

/// A firewall resets streams of live members, and a node says goodbye when it closes a stream.
#[test]
fn only_a_closed_stream_starts_an_inquiry() {
    for end in [StreamEnd::Failed, StreamEnd::Goodbye] {
        let (mut one, watched) = watching(20);
        one.machine.handle_stream_response(watched[0].1, StreamResponse::Ended(end), one.now);
        one.machine.handle_watcher_end(&id(watched[1].0), end, one.now);
        assert_eq!((requests(&mut one).len(), one.machine.stats().crash_inquiries), (0, 0));
    }
    let (mut one, _) = watching(20);
    one.machine.handle_watcher_end(&id(9), StreamEnd::Closed, one.now);
    answer_dial(&mut one, true);
}

#[test]
fn reports_count_only_from_witnesses_that_were_asked() {
    let (mut one, crashed, witnesses) = closed(20);
    one.receive(witnesses[0], &[check(CrashStep::Refused, crashed)]);
    one.receive(witnesses[0], &[check(CrashStep::Refused, crashed)]);
    let other = (1..=20).find(|i| *i != crashed && !witnesses.contains(i)).unwrap();
    one.receive(other, &[check(CrashStep::Refused, crashed)]);
    // A report about another incarnation doesn't count either.
    let newer = CrashCheck { step: CrashStep::Refused, incarnation: 2, node: &name(crashed) };
    one.receive(witnesses[1], &[Message::CrashCheck(newer)]);
    one.receive(other, &[check(CrashStep::Alive, crashed)]);
    one.advance(ms(400));
    assert!(requests(&mut one).is_empty());
    // More witnesses are asked every 150 ms, for two seconds after the window, before ordinary
    // probes take over.
    assert_eq!(asked(&mut one).len(), 3 * 4);
    one.advance(secs(3));
    assert_eq!(one.machine.stats().crash_inquiries_ended, 1);
    assert_eq!(one.machine.stats().crashes_declared, 0);
}

#[test]
fn small_clusters_need_fewer_witnesses() {
    for (others, wanted) in [(1, 0), (2, 1), (3, 2), (4, 2)] {
        let (mut one, crashed, witnesses) = closed(others);
        assert_eq!(witnesses.len(), others - 1);
        for witness in &witnesses[..wanted] {
            one.advance(ms(10));
            one.receive(*witness, &[check(CrashStep::Refused, crashed)]);
        }
        one.advance(ms(400));
        answer_dial(&mut one, true);
        assert_eq!(one.state(crashed), Some(NodeState::Dead), "{others}");
    }
}

#[test]
fn a_witness_reports_the_result_and_corrects_it() {
    let (mut one, _) = watching(20);
    one.receive(5, &[check(CrashStep::Request, 6)]);
    answer_dial(&mut one, true);
    let sent = one.sent();
    assert_eq!(sent[0].messages(), [check(CrashStep::Refused, 6)]);
    let Message::Ping(ping) = sent[1].messages()[0] else { panic!("{sent:?}") };
    assert_eq!((sent[0].to.addr, sent[1].to.addr), (addr(5), addr(6)));
    one.receive(6, &[ack(ping.sequence)]);
    let corrected = one.sent();
    assert_eq!(
        (corrected[0].to.addr, corrected[0].messages()),
        (addr(5), vec![check(CrashStep::Alive, 6)])
    );
    // The request of a non-member, or about another incarnation, has no effect.
    one.receive(50, &[check(CrashStep::Request, 6)]);
    let newer = CrashCheck { step: CrashStep::Request, incarnation: 2, node: "n6" };
    one.receive(5, &[Message::CrashCheck(newer)]);
    assert!(requests(&mut one).is_empty());
    // Neither has one about an unknown or dead member.
    one.receive(5, &[crashed("n7", 1, "n5")]);
    one.receive(5, &[check(CrashStep::Request, 50), check(CrashStep::Request, 7)]);
    assert!(requests(&mut one).iter().all(|request| request.kind != StreamRequestKind::Dial));
}

#[test]
fn a_witness_makes_a_limited_number_of_connection_attempts_at_once() {
    let mut one = SingleNode::with_app(quiet(), IdleStreams);
    one.add_members(1..=70);
    for member in 2..=70 {
        one.receive(1, &[check(CrashStep::Request, member)]);
    }
    assert_eq!((requests(&mut one).len(), one.drops(DropReason::TooManyRelays)), (64, 5));
}

#[test]
fn members_without_the_capability_are_neither_watched_nor_asked() {
    let mut one = SingleNode::with_app(quiet(), IdleStreams);
    one.add_members(1..=20);
    one.healthy = true;
    one.advance(secs(5));
    assert_eq!(requests(&mut one), []);
    let mut config = quiet();
    config.crash_detection = false;
    let mut off = SingleNode::with_app(config, IdleStreams);
    add(&mut off, 1..=9);
    off.healthy = true;
    off.advance(secs(5));
    assert_eq!(requests(&mut off), []);
    assert!(!off.machine.own().node.supports(Capability::ShowsCrashes));
    // The caller may not support idle streams.
    let mut unsupported = SingleNode::new(quiet());
    add(&mut unsupported, 1..=9);
    unsupported.healthy = true;
    unsupported.advance(secs(5));
    assert_eq!(requests(&mut unsupported), []);
}

#[test]
fn a_join_burst_opens_no_stream_twice() {
    let mut one = SingleNode::with_app(quiet(), IdleStreams);
    one.healthy = true;
    for i in 1..=60 {
        add(&mut one, [i]);
        one.advance(ms(50));
    }
    one.advance(secs(2));
    assert_eq!(requests(&mut one).len(), 3);
    // Later members replace some of them.
    add(&mut one, 61..=90);
    one.advance(secs(2));
    let opened = requests(&mut one).len();
    let closed = one.event_names().iter().filter(|name| *name == "stop watching").count();
    assert!(opened == closed && opened <= 3, "{opened} {closed}");
}

#[test]
fn with_a_mesh_the_first_streams_wait_for_the_partners() {
    struct Connections;
    impl Application for Connections {
        fn supports_idle_streams(&self) -> bool {
            true
        }

        fn needs_connections(&self) -> bool {
            true
        }
    }
    let mut one = SingleNode::with_app(quiet(), Connections);
    one.healthy = true;
    add(&mut one, 1..=40);
    one.advance(ms(1900));
    assert!(one.machine.partners().is_none() && requests(&mut one).is_empty());
    one.advance(secs(1));
    let (partners, watched) = (one.machine.partners().unwrap(), requests(&mut one));
    assert_eq!(watched.len(), 3);
    assert!(watched.iter().all(|request| partners.contains(&request.to.addr)));
}

/// A busy node receives many members with each push/pull or delta sync, and nothing in between.
#[test]
fn a_join_burst_that_arrives_in_batches_opens_no_stream_twice() {
    let mut one = SingleNode::with_app(quiet(), IdleStreams);
    one.healthy = true;
    let extensions = Extensions::own(&[], true, "", crate::RunId::new(1), None);
    for batch in 0..6 {
        let names: Vec<_> = (1..=15).map(|i| batch * 15 + i).collect();
        let announce = |i: &usize| Message::announcement(alive_of(*i), extensions.as_bytes());
        let mut messages = vec![dead("n0", 0, name(names[0]).leak())];
        messages.extend(names.iter().map(announce));
        one.receive(names[0], &messages);
        one.advance(ms(700));
    }
    assert_eq!(one.machine.members.live(), 91);
    one.advance(secs(2));
    assert_eq!(requests(&mut one).len(), 3);
}

#[test]
fn a_node_that_leaves_closes_its_streams() {
    let (mut one, _) = watching(20);
    one.machine.leave(one.now);
    assert_eq!(one.event_names().iter().filter(|name| *name == "stop watching").count(), 3);
    one.machine.rejoin(one.now);
    one.advance(secs(3));
    assert_eq!(requests(&mut one).len(), 3);
}

#[test]
fn a_stream_that_ends_early_is_opened_again_after_a_pause() {
    let (mut one, watched) = watching(1);
    let mut stream = watched[0].1;
    let mut pauses = Vec::new();
    one.healthy = true;
    for _ in 0..5 {
        let failed = StreamResponse::Ended(StreamEnd::Failed);
        one.machine.handle_stream_response(stream, failed, one.now);
        let began = one.now;
        stream = loop {
            one.advance(ms(100));
            if let Some(request) = requests(&mut one).pop() {
                break request.id;
            }
        };
        pauses.push((one.now - began).as_secs());
    }
    assert_eq!(pauses, [2, 4, 8, 16, 32]);
}

#[test]
fn the_idle_timeout_of_a_proxy_does_not_lengthen_the_pause() {
    let (mut one, watched) = watching(1);
    let mut stream = watched[0].1;
    one.healthy = true;
    for idle_timeout in [50, 50, 30, 10, 10] {
        one.advance(secs(idle_timeout));
        let failed = StreamResponse::Ended(StreamEnd::Failed);
        one.machine.handle_stream_response(stream, failed, one.now);
        one.advance(secs(1));
        stream = requests(&mut one).pop().expect("a new stream").id;
    }
}

#[test]
fn a_member_that_is_gone_is_not_watched_again() {
    let (mut one, watched) = watching(1);
    let failed = StreamResponse::Ended(StreamEnd::Failed);
    one.machine.handle_stream_response(watched[0].1, failed, one.now);
    one.receive(watched[0].0, &[dead("n1", 1, "n1")]);
    one.advance(secs(60));
    assert_eq!(requests(&mut one), []);
}

/// The process may have started again, while packets are lost.
#[test]
fn a_last_connection_without_an_answer_proves_nothing() {
    let (mut one, crashed, witnesses) = closed(20);
    for witness in &witnesses[..2] {
        one.receive(*witness, &[check(CrashStep::Refused, crashed)]);
    }
    let mut attempts = 0;
    for _ in 0..40 {
        one.advance(ms(100));
        let dials = requests(&mut one).into_iter().filter(|r| r.kind == StreamRequestKind::Dial);
        for request in dials {
            attempts += 1;
            let error = ExchangeError::Timeout { peer: request.to, timeout: request.timeout };
            one.machine.handle_stream_response(request.id, StreamResponse::Failed(error), one.now);
        }
    }
    // It is repeated for two seconds, before ordinary probes take over.
    assert!(attempts > 5, "{attempts}");
    let stats = one.machine.stats();
    assert_eq!((stats.crashes_declared, stats.crash_inquiries_ended), (0, 1));
}

/// As from a process whose backlog of connections is full.
#[test]
fn a_first_connection_without_an_answer_proves_nothing() {
    let (mut one, watched) = watching(20);
    let ended = StreamResponse::Ended(StreamEnd::Closed);
    one.machine.handle_stream_response(watched[0].1, ended, one.now);
    for _ in 0..10 {
        for request in requests(&mut one) {
            let error = ExchangeError::Timeout { peer: request.to, timeout: request.timeout };
            one.machine.handle_stream_response(request.id, StreamResponse::Failed(error), one.now);
        }
        one.advance(ms(100));
    }
    assert_eq!(asked(&mut one), [0; 0]);
    let stats = one.machine.stats();
    assert_eq!((stats.crash_inquiries, stats.crash_inquiries_ended), (1, 1));
    assert_eq!(stats.crashes_declared, 0);
}

#[test]
fn the_last_survivor_counts_a_refusal_only_after_a_closed_stream() {
    for (end, expected) in [(StreamEnd::Closed, 0), (StreamEnd::Failed, 3)] {
        let (mut one, watched) = watching(3);
        for (_, stream) in watched {
            one.machine.handle_stream_response(stream, StreamResponse::Ended(end), one.now);
        }
        for _ in 0..150 {
            for request in requests(&mut one) {
                let peer = request.to;
                let message = "refused".to_owned();
                let refused =
                    StreamResponse::Failed(ExchangeError::Io { peer, message, refused: true });
                one.machine.handle_stream_response(request.id, refused, one.now);
            }
            one.advance(ms(100));
        }
        assert_eq!(one.machine.live_members() - 1, expected, "{end:?}");
    }
}

/// The last member's update waits for a join. By then, a new process may have the name, and must be
/// able to refute.
#[test]
fn the_last_member_queues_a_crash_without_its_proof() {
    for (others, is_proven) in [(1, false), (2, true)] {
        let (mut one, member, witnesses) = closed(others);
        for witness in witnesses {
            one.advance(ms(10));
            one.receive(witness, &[check(CrashStep::Refused, member)]);
        }
        one.advance(ms(400));
        answer_dial(&mut one, true);
        assert_eq!(one.machine.stats().crashes_declared, 1);

        let name = name(member);
        let queued = one.queued();
        let is_death = |sent: &&Sent| sent.messages() == [dead(&name, 1, "n0")];
        let death = queued.iter().find(is_death).expect("a queued death");
        let mut messages = read_packet(&death.bytes).unwrap();
        let has_proof = messages.any(|message| message == Ok(crashed(&name, 1, "n0")));
        assert_eq!(has_proof, is_proven, "{others} other members");
    }
}
