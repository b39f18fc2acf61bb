//! Replay protection at one node.

use super::*;
use crate::message::Early;
use crate::replay::{ReplayGuard, SessionId, Stamp};
use crate::wire::{PacketReader, WireFormat};

struct WithKeys;

impl Application for WithKeys {
    fn has_keys(&self) -> bool {
        true
    }

    fn ack_payload(&mut self) -> Bytes {
        Bytes::from_static(b"load")
    }
}

fn receive(one: &mut SingleNode, stamp: Stamp, messages: &[Message<'_>]) {
    receive_from(one, &peer(1), stamp, messages);
}

fn receive_from(one: &mut SingleNode, from: &Peer, stamp: Stamp, messages: &[Message<'_>]) {
    let mut bytes = Vec::new();
    let room = Room { head: 0, tail: 0, max_packet_bytes: 65_507 };
    let mut writer = PacketWriter::new(&mut bytes, Dialect::Native, false, room);
    assert!(writer.push_stamp(stamp) && messages.iter().all(|message| writer.push(message)));
    writer.finish();
    one.machine.handle_packet(from, &bytes, one.now).unwrap();
}

fn receive_echo(one: &mut SingleNode, stamp: Stamp, echo: Stamp) {
    let mut bytes = Vec::new();
    let mut writer =
        PacketWriter::new(&mut bytes, Dialect::Native, false, Room { head: 0, ..ROOM });
    assert!(writer.push_stamp(stamp) && writer.push_stamp(echo));
    writer.finish();
    one.machine.handle_packet(&peer(1), &bytes, one.now).unwrap();
}

/// Returns the receiver in the stamp of the next packet, and its messages.
fn next_packet(one: &mut SingleNode) -> Option<(Option<SessionId>, Vec<MessageKind>)> {
    let mut bytes = Vec::new();
    one.machine.poll_transmit(&mut bytes, &mut |_| ROOM)?;
    let mut reader = PacketReader::default();
    let mut packet = reader.read(WireFormat::Native, &bytes[ROOM.head..]).unwrap();
    let receiver = packet.take_stamp().map(|stamp| stamp.receiver);
    let mut kinds = Vec::new();
    packet.for_each(|message| kinds.push(message.unwrap().kind()));
    Some((receiver, kinds))
}

#[test]
fn a_packet_for_another_session_gets_an_answer_and_has_no_effect() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    one.add_members(1..=2);
    let mut sender = ReplayGuard::new(SessionId::new(u64::MAX));
    let stale = sender.stamp(SessionId::new(0));
    receive(&mut one, stale, &[ping(1, "n1", 1), dead("n2", 1, "n2"), suspect("n0", 1, "n1")]);
    assert_eq!(next_packet(&mut one), Some((Some(sender.session()), vec![MessageKind::Ack])));
    receive(&mut one, stale, &[Message::User(b"again")]);
    assert_eq!(next_packet(&mut one), Some((Some(sender.session()), Vec::new())));
    receive(&mut one, stale, &[]);
    assert_eq!(next_packet(&mut one), None);
    assert_eq!((one.events().len(), one.drops(DropReason::OtherSession)), (0, 3));
}

#[test]
fn a_ping_for_another_session_gets_no_more_than_a_fresh_one() {
    // The sender, its ping, and the payload of the ack.
    let cases: [(Peer, Message<'_>, Option<&[u8]>); 4] = [
        (Peer::named(addr(1), id(1)), ping(1, "n1", 1), Some(b"load")),
        (peer(9), ping(1, "n9", 9), Some(b"")),
        (Peer::named(addr(2), id(2)), ping(1, "n1", 1), None),
        (peer(9), ping(1, "n0", 9), None),
    ];
    for (from, ping, expected) in cases {
        let mut one = SingleNode::with_app(quiet(), WithKeys);
        one.add_members(1..=2);
        let stale = ReplayGuard::new(SessionId::new(u64::MAX)).stamp(SessionId::new(0));
        receive_from(&mut one, &from, stale, &[ping]);

        let mut bytes = Vec::new();
        one.machine.poll_transmit(&mut bytes, &mut |_| ROOM).unwrap();
        let mut reader = PacketReader::default();
        let mut response = reader.read(WireFormat::Native, &bytes[ROOM.head..]).unwrap();
        assert!(response.take_stamp().is_some());
        let mut payload = None;
        response.for_each(|message| {
            if let Ok(Message::Ack(ack)) = message {
                payload = Some(ack.payload.to_vec());
            }
        });
        assert_eq!(payload.as_deref(), expected, "{ping:?} from {from}");
    }
}

#[test]
fn members_of_earlier_releases_need_no_stamps() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    one.add_members([1]);
    one.machine.handle_packet(&peer(1), &packet(&[ping(1, "n1", 1)]), one.now).unwrap();
    assert_eq!(next_packet(&mut one), Some((None, vec![MessageKind::Ack])));
}

#[test]
fn a_full_guard_is_replaced_without_accepting_old_packets() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let first = one.machine.io.own_session().unwrap();
    let stamp = |sender: u64| ReplayGuard::new(SessionId::new(sender << 32)).stamp(first);
    (1..20_000).for_each(|sender| receive(&mut one, stamp(sender), &[]));
    assert_ne!(one.machine.io.own_session(), Some(first));
    assert_eq!(one.machine.own().node.extensions.session(), one.machine.io.own_session());
    one.events();
    receive(&mut one, stamp(1), &[Message::User(b"again")]);
    assert!(one.events().is_empty());
}

#[test]
fn a_stamp_that_is_far_behind_is_answered_with_the_highest_one() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let own = one.machine.io.own_session().unwrap();
    let mut sender = ReplayGuard::new(SessionId::new(u64::MAX));
    let stamps: Vec<_> = (0..20).map(|_| sender.stamp(own)).collect();
    for stamp in &stamps {
        receive(&mut one, *stamp, &[]);
    }
    receive(&mut one, stamps[18], &[]);
    assert_eq!(next_packet(&mut one), None);
    receive(&mut one, stamps[0], &[]);
    let mut bytes = Vec::new();
    one.machine.poll_transmit(&mut bytes, &mut |_| ROOM).unwrap();
    let mut reader = PacketReader::default();
    let mut answer = reader.read(WireFormat::Native, &bytes[ROOM.head..]).unwrap();
    assert_eq!(answer.take_stamp().and(answer.take_stamp()), Some(stamps[19]));
}

#[test]
fn a_burst_of_replayed_packets_gets_one_echo() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let own = one.machine.io.own_session().unwrap();
    let mut sender = ReplayGuard::new(SessionId::new(u64::MAX));
    let stamps: Vec<_> = (0..20).map(|_| sender.stamp(own)).collect();
    for stamp in &stamps {
        receive(&mut one, *stamp, &[]);
    }

    for _ in 0..2 {
        for _ in 0..10 {
            receive(&mut one, stamps[0], &[]);
        }
        assert_eq!(take_packets(&mut one.machine, Duration::ZERO, ROOM).len(), 1);
        one.now += secs(1);
    }
}

/// Otherwise two nodes that have closed each other's sessions would exchange echoes forever.
#[test]
fn a_replayed_echo_gets_no_echo() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let own = one.machine.io.own_session().unwrap();
    let mut sender = ReplayGuard::new(SessionId::new(u64::MAX));
    let stamps: Vec<_> = (0..20).map(|_| sender.stamp(own)).collect();
    for stamp in &stamps {
        receive(&mut one, *stamp, &[]);
    }

    receive_echo(&mut one, stamps[0], stamps[0]);
    assert_eq!(take_packets(&mut one.machine, Duration::ZERO, ROOM), []);
    assert_eq!(one.drops(DropReason::Replayed), 1);
}

#[test]
fn an_echo_about_another_session_changes_nothing() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let own = one.machine.io.own_session().unwrap();
    let mut sender = ReplayGuard::new(SessionId::new(u64::MAX));
    let unwritten = ReplayGuard::new(SessionId::new(1 << 32)).stamp(sender.session());
    sender.close(unwritten.sender, one.now);
    let closed = sender.far_ahead_of(unwritten, one.now + secs(11)).unwrap();
    for echo in [unwritten, closed] {
        receive_echo(&mut one, sender.stamp(own), echo);
        assert_eq!(one.machine.io.own_session(), Some(own), "{echo:?}");
    }
}

#[test]
fn only_the_echo_of_an_unwritten_stamp_begins_a_new_run() {
    for (is_written, expected) in [(true, 0), (false, 1)] {
        let mut one = SingleNode::with_app(quiet(), WithKeys);
        let own = one.machine.io.own_session().unwrap();
        let mut sender = ReplayGuard::new(SessionId::new(u64::MAX));
        if is_written {
            receive(&mut one, sender.stamp(own), &[ping(1, "n1", 1)]);
            assert!(next_packet(&mut one).is_some());
        }
        let echo = ReplayGuard::new(own).stamp(sender.session());
        receive_echo(&mut one, sender.stamp(own), echo);
        let events = std::iter::from_fn(|| one.machine.poll_event());
        assert_eq!(events.filter(|event| *event == Event::Restored).count(), expected);
        assert_eq!(one.machine.io.own_session() == Some(own), is_written);
    }
}

/// Announces a run of `n1` with the session of this guard.
fn announce(one: &mut SingleNode, guard: &ReplayGuard, incarnation: u32) {
    let extensions = crate::Extensions::own(
        &[],
        false,
        "",
        crate::RunId::new(incarnation),
        Some(guard.session()),
    );
    let announced = alive("n1", 1, incarnation);
    let message = Message::announcement(announced, extensions.as_bytes());
    one.machine.handle_packet(&peer(2), &packet(&[message]), one.now).unwrap();
}

#[test]
fn a_session_closes_soon_after_its_successor_appears() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let own = one.machine.io.own_session().unwrap();
    let [mut first, second] = [1, 2].map(|n| ReplayGuard::new(SessionId::new(n << 32)));
    one.add_members([2]);
    announce(&mut one, &first, 1);
    announce(&mut one, &second, 2);
    let mut is_delivered = |one: &mut SingleNode| {
        receive(one, first.stamp(own), &[Message::User(b"was lost")]);
        std::iter::from_fn(|| one.machine.poll_event())
            .filter(|it| matches!(it, Event::UserMessage { .. }))
            .count()
            == 1
    };
    assert!(is_delivered(&mut one), "the packet may have been on its way");
    one.now += Duration::from_secs(11);
    assert!(!is_delivered(&mut one));
    announce(&mut one, &ReplayGuard::new(SessionId::new(1 << 32)), 3);
    assert!(is_delivered(&mut one), "the first process has the name again");
}

#[test]
fn a_running_process_replaces_its_closed_session_and_keeps_its_run() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let own = one.machine.io.own_session().unwrap();
    let run = one.machine.own().node.run_id();
    let mut other = ReplayGuard::new(SessionId::new(u64::MAX));
    other.close(own, one.now);
    let stamp = ReplayGuard::new(own).stamp(other.session());
    let echo = other.far_ahead_of(stamp, one.now + Duration::from_secs(11)).unwrap();
    receive_echo(&mut one, other.stamp(own), echo);
    assert_ne!(one.machine.io.own_session(), Some(own));
    assert_eq!(one.machine.own().node.extensions.session(), one.machine.io.own_session());
    assert_eq!(one.machine.own().node.run_id(), run);
}

fn early_copy<'a>() -> Message<'a> {
    Message::Early(Early { id: [7; 16], origin: "n1", payload: b"hello" })
}

#[test]
fn an_early_copy_needs_a_stamp_that_this_node_has_checked() {
    let mut with_keys = SingleNode::with_app(quiet(), WithKeys);
    with_keys.receive(1, &[early_copy()]);

    let mut without_keys = SingleNode::new(quiet());
    let stamp = ReplayGuard::new(SessionId::new(u64::MAX)).stamp(SessionId::new(1));
    receive(&mut without_keys, stamp, &[early_copy()]);

    for mut one in [with_keys, without_keys] {
        assert_eq!((one.events().len(), one.drops(DropReason::UnknownKind)), (0, 1));
    }
}

#[test]
fn the_origin_of_an_early_copy_is_the_verified_name() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    one.add_members(1..=2);
    let own = one.machine.io.own_session().unwrap();
    let stamp = ReplayGuard::new(SessionId::new(u64::MAX)).stamp(own);
    receive_from(&mut one, &Peer::named(addr(2), id(2)), stamp, &[early_copy()]);
    assert_eq!(one.event_names(), ["early copy of n2"]);
}

/// Each accepted copy causes a receipt.
#[test]
fn the_early_copies_in_one_packet_are_limited() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    one.add_members([1]);
    let own = one.machine.io.own_session().unwrap();
    let stamp = ReplayGuard::new(SessionId::new(u64::MAX)).stamp(own);
    receive(&mut one, stamp, &[early_copy(); 100]);
    let limit = one.machine.received_packet(Dialect::Native, usize::MAX).left;
    let drops = one.drops(DropReason::TooManyAnswers) as usize;
    assert_eq!((one.events().len(), drops), (limit, 100 - limit));
}

#[test]
fn an_opening_voids_earlier_copies_but_no_other_packets() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    one.add_members([1]);
    let own = one.machine.io.own_session().unwrap();
    let mut sender = ReplayGuard::new(SessionId::new(u64::MAX));
    let [earlier, packet, opening, later] = [(); 4].map(|()| sender.stamp(own));

    one.machine.note_opening(opening);
    receive(&mut one, earlier, &[early_copy()]);
    receive(&mut one, packet, &[Message::User(b"late")]);
    receive(&mut one, later, &[early_copy()]);
    assert_eq!(one.event_names(), ["user message", "early copy of n1"]);
}

#[test]
fn a_forged_source_does_not_change_the_session_for_copies_and_openings() {
    let mut one = SingleNode::with_app(quiet(), WithKeys);
    let own = one.machine.io.own_session().unwrap();
    let [member, mut other] = [1, 2].map(|n| ReplayGuard::new(SessionId::new(n << 32)));
    one.add_members([2]);
    announce(&mut one, &member, 1);
    receive(&mut one, other.stamp(own), &[]);
    while next_packet(&mut one).is_some() {}

    let opening = one.machine.stamp_for_member(&id(1)).unwrap();
    assert_eq!(opening.receiver, member.session());
    assert!(one.machine.send_early_copy(Peer::named(addr(1), id(1)), [7; 16], "hello".into()));
    assert_eq!(next_packet(&mut one), Some((Some(member.session()), vec![MessageKind::Early])));
}
