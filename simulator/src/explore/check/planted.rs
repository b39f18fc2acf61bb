//! Tests of the checks. Each check must find a planted bug that no earlier check finds.
//!
//! Bugs are planted where they would arise: forged packets, disabled mechanisms, ignored limits,
//! and missing or wrong events.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::message::{Alive, CrashStep, Dead, Message};
use memberlist_protocol::wire::{PacketWriter, Room, read_packet};
use memberlist_protocol::{Config, Dialect, Event, MemberState, StateBatch, StreamEnd, Versions};

use super::{Checkers, RUN_KEY, RecoveryPhase, disagreement, outdated_copy};
use crate::explore::scenario::{Fault, Scenario};
use crate::explore::{bounds, run};
use crate::network::{LinkModel, Network, ProcessId};
use crate::process::Process;
use crate::time::Time;
use crate::world::{Watch, World};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Changes an event on its way to the checks. `None` drops it.
type Change = Box<dyn FnMut(&Process, &Event) -> Option<Event>>;

/// The checks, with events that were changed.
struct Tampered {
    checkers: Checkers,
    change: Change,
}

impl Watch for Tampered {
    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        if let Some(event) = (self.change)(process, event) {
            self.checkers.happened(at, process, &event);
        }
    }

    fn stepped(&mut self, at: Time, process: &Process) {
        self.checkers.stepped(at, process);
    }

    fn sent(&mut self, at: Time, from: &Process, to: SocketAddr, bytes: &[u8]) {
        self.checkers.sent(at, from, to, bytes);
    }

    fn broadcast(&mut self, at: Time, process: &Process, payload: &[u8]) {
        self.checkers.broadcast(at, process, payload);
    }

    fn changed(&mut self, at: Time, process: &Process) {
        self.checkers.changed(at, process);
    }
}

fn world<W: Watch>(watch: W, config: &Config) -> World<W> {
    world_of(6, watch, config)
}

fn world_of<W: Watch>(size: ProcessId, watch: W, config: &Config) -> World<W> {
    let mut world = World::new(5, Network::new(LinkModel::perfect(MS)), watch);
    for _ in 0..size {
        world.add(config.clone());
    }
    (1..size).for_each(|id| {
        world.join(id, 0);
    });
    world.run_for(5 * SECOND);
    assert_eq!(disagreement(&world), None);
    world
}

fn unmodified(config: &Config) -> World<Checkers> {
    world(Checkers::default(), config)
}

fn tampered(change: impl FnMut(&Process, &Event) -> Option<Event> + 'static) -> World<Tampered> {
    let watch = Tampered { checkers: Checkers::default(), change: Box::new(change) };
    world(watch, &Config::lan())
}

fn caught_by(checkers: &Checkers) -> Option<&'static str> {
    checkers.violation().map(|violation| violation.check)
}

fn packet(message: &Message<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let room = Room { head: 0, tail: 0, max_packet_bytes: 1400 };
    let mut writer = PacketWriter::new(&mut bytes, Dialect::Native, true, room);
    assert!(writer.push(message));
    writer.finish();
    bytes
}

/// Sends a forged packet to n1.
fn forge(world: &mut World<Checkers>, message: &Message<'_>) {
    let from = world.process(2).addr;
    world.inject(1, from, packet(message));
    world.run_for(SECOND / 10);
}

#[test]
fn a_world_without_bugs_has_no_violation() {
    let mut world = unmodified(&Config::lan());
    world.update_meta(2, Bytes::from_static(b"x"));
    world.crash(3);
    world.leave(4);
    world.update_application(5);
    world.run_for(60 * SECOND);
    world.join(4, 0);
    world.restart(3, false);
    world.join(3, 0);
    world.run_for(60 * SECOND);
    assert_eq!(world.watch.violation(), None);
    assert_eq!(disagreement(&world), None);
}

#[test]
fn a_missing_departure_event_is_found() {
    let mut world = tampered(|process, event| {
        let swallowed = process.id == 1 && matches!(event, Event::Gone(_));
        (!swallowed).then(|| event.clone())
    });
    world.crash(3);
    world.run_for(60 * SECOND);
    assert_eq!(caught_by(&world.watch.checkers), Some("sequence"));
}

#[test]
fn a_repeated_event_is_found() {
    let mut repeated = None;
    let mut world = tampered(move |process, event| match event {
        Event::Gone(_) if process.id == 1 => {
            repeated = Some(event.clone());
            repeated.clone()
        }
        _ if process.id == 1 && repeated.is_some() => repeated.take(),
        _ => Some(event.clone()),
    });
    world.crash(3);
    world.run_for(60 * SECOND);
    assert_eq!(caught_by(&world.watch.checkers), Some("sequence"));
}

#[test]
fn a_decreasing_incarnation_is_found() {
    let mut world = tampered(|process, event| match event {
        Event::Updated(member) if process.id == 1 => {
            let mut older = member.clone();
            older.incarnation = 0;
            Some(Event::Updated(older))
        }
        _ => Some(event.clone()),
    });
    world.update_meta(3, Bytes::from_static(b"x"));
    world.run_for(5 * SECOND);
    assert_eq!(caught_by(&world.watch.checkers), Some("incarnation"));
}

#[test]
fn an_incarnation_raised_by_another_member_is_found() {
    let mut world = unmodified(&Config::lan());
    let addr = world.process(3).addr;
    let (node, meta, versions) = ("n3", &b"forged"[..], Versions::default());
    let alive = Alive { incarnation: 50, node, addr, wide_ipv4: false, meta, versions };
    forge(&mut world, &Message::Alive(alive));
    assert_eq!(caught_by(&world.watch), Some("authorship"));
}

#[test]
fn a_leave_message_of_another_member_is_found() {
    let mut world = unmodified(&Config::lan());
    let incarnation = world.machine(3).unwrap().own().incarnation;
    forge(&mut world, &Message::Dead(Dead { incarnation, node: "n3", from: "n3" }));
    assert_eq!(caught_by(&world.watch), Some("authorship"));
}

#[test]
fn a_return_at_an_old_incarnation_is_found() {
    let mut left = None;
    let mut world = tampered(move |process, event| match event {
        Event::Gone(member) if process.id == 1 => {
            left = Some(member.incarnation);
            Some(event.clone())
        }
        Event::Joined(member) if process.id == 1 && left.is_some() => {
            let mut older = member.clone();
            older.incarnation = left.unwrap_or_default();
            Some(Event::Joined(older))
        }
        _ => Some(event.clone()),
    });
    world.leave(3);
    world.run_for(5 * SECOND);
    world.join(3, 0);
    world.run_for(5 * SECOND);
    assert_eq!(caught_by(&world.watch.checkers), Some("stays-left"));
}

#[test]
fn a_queue_above_its_limit_is_found() {
    let mut world = unmodified(&Config::lan());
    // The state machine was started with a higher limit.
    world.process_mut(1).config.max_user_broadcasts = 1;
    world.broadcast(1, b"one");
    assert_eq!(caught_by(&world.watch), None);
    world.broadcast(1, b"two");
    assert_eq!(caught_by(&world.watch), Some("limits"));
}

#[test]
fn a_repeated_broadcast_is_found() {
    let mut first = None;
    let mut world = tampered(move |process, event| match event {
        Event::UserMessage { .. } if process.id == 1 => {
            Some(first.get_or_insert(event.clone()).clone())
        }
        _ => Some(event.clone()),
    });
    world.broadcast(3, b"one");
    world.run_for(SECOND);
    assert_eq!(caught_by(&world.watch.checkers), None);
    world.broadcast(3, b"two");
    world.run_for(SECOND);
    assert_eq!(caught_by(&world.watch.checkers), Some("broadcasts"));
}

#[test]
fn a_lost_broadcast_is_found() {
    let mut world = tampered(|process, event| {
        let swallowed = process.id == 1 && matches!(event, Event::UserMessage { .. });
        (!swallowed).then(|| event.clone())
    });
    let since = world.now();
    let removal = bounds::removal(&Config::lan(), 6);
    let calm = RecoveryPhase { since, settled: since, removal, delay: MS };
    world.watch.checkers.set_calm(calm);
    world.broadcast(3, b"one");
    world.run_for(5 * SECOND);
    assert_eq!(caught_by(&world.watch.checkers), Some("broadcasts"));
}

#[test]
fn a_lost_application_state_is_found() {
    let mut world = unmodified(&Config::lan());
    (0..6).for_each(|id| world.update_application(id));
    let interval = Config::lan().push_pull_interval;
    world.run_for(interval * 12);
    assert_eq!(caught_by(&world.watch), None);
    // The first exchange may be with a member whose state this one has not merged yet.
    for _ in 0..12 {
        world.process_mut(1).application.lose_updates();
        world.run_for(interval);
    }
    assert_eq!(caught_by(&world.watch), Some("user states"));
}

#[test]
fn a_packet_above_its_budget_is_found() {
    let mut world = unmodified(&Config::lan());
    world.process_mut(1).config.max_packet_bytes = 300;
    world.run_for(5 * SECOND);
    assert_eq!(caught_by(&world.watch), None);
    world.update_meta(1, Bytes::from(vec![b'x'; 400]));
    world.run_for(SECOND);
    assert_eq!(caught_by(&world.watch), Some("budget"));
}

#[test]
fn a_live_member_that_stays_dead_is_found() {
    let mut config = Config::lan();
    config.reconnect_interval = Duration::ZERO;
    let mut world = unmodified(&config);
    world.network.partition(&[0, 1, 2], &[3, 4, 5]);
    world.run_for(120 * SECOND);
    world.network.heal();
    let since = world.now();
    let settled = since + 120 * SECOND;
    let removal = bounds::removal(&config, 6);
    world.watch.set_calm(RecoveryPhase { since, settled, removal, delay: MS });
    world.run_for(121 * SECOND);
    assert_eq!(caught_by(&world.watch), Some("stays-dead"));
}

#[test]
fn a_crashed_member_that_stays_alive_is_found() {
    let mut config = Config::lan();
    config.probe_interval = Duration::ZERO;
    config.crash_detection = false;
    let mut world = unmodified(&config);
    let since = world.now();
    let removal = bounds::removal(&Config::lan(), 6);
    world.watch.set_calm(RecoveryPhase { since, settled: since, removal, delay: MS });
    world.crash(3);
    world.run_for(removal + 60 * SECOND);
    assert_eq!(caught_by(&world.watch), Some("removal"));
}

#[test]
fn different_views_are_found() {
    let mut world = unmodified(&Config::lan());
    world.network.block_groups(&[0, 1, 2, 4, 5], &[3]);
    world.update_meta(1, Bytes::from_static(b"x"));
    world.run_for(SECOND);
    let what = disagreement(&world).unwrap();
    assert!(what.contains("n3 lists n1"), "{what}");
    let non_member: ProcessId = world.add(Config::lan());
    assert_eq!(non_member, 6);
    assert!(disagreement(&world).is_some());
}

/// Without reconnects, two clusters that have declared each other dead stay separate.
#[test]
#[ignore = "slow"]
fn a_run_reports_views_that_do_not_agree_in_time() {
    let violation = (1..10).find_map(|seed| {
        let mut scenario = Scenario::new(seed);
        scenario.faults = [Fault::LongPartition].into();
        (scenario.nodes, scenario.actions, scenario.chaos) = (6, 20, 120 * SECOND);
        scenario.config = Config::lan();
        assert_eq!(run(&scenario, false).violation, None);
        scenario.config.reconnect_interval = Duration::ZERO;
        run(&scenario, true).violation
    });
    let violation = violation.unwrap();
    assert!(["agreement", "stays-dead"].contains(&violation.check), "{violation}");
}

/// After all views agree, nothing may change.
#[test]
fn a_suspicion_in_the_quiet_phase_is_found() {
    let mut world = unmodified(&Config::lan());
    let since = world.now();
    let removal = bounds::removal(&Config::lan(), 6);
    world.watch.set_calm(RecoveryPhase { since, settled: since, removal, delay: MS });
    let incarnation = world.machine(3).unwrap().own().incarnation;
    for _ in 0..10 {
        let incarnation = world.machine(3).unwrap().own().incarnation.max(incarnation);
        let suspect = memberlist_protocol::message::Suspect { incarnation, node: "n3", from: "n2" };
        forge(&mut world, &Message::Suspect(suspect));
        world.run_for(3 * SECOND);
    }
    assert_eq!(disagreement(&world), None);
    assert_eq!(caught_by(&world.watch), Some("quiet"));
}

#[test]
fn skipped_probes_are_found() {
    let mut slow = Config::lan();
    slow.probe_interval *= 20;
    slow.crash_detection = false;
    let mut world = world_of(12, Checkers::default(), &slow);
    // The checks expect a short interval. The state machines send one of twenty probes only.
    (0..12).for_each(|id| world.process_mut(id).config.probe_interval = SECOND);
    crash_in_the_calm(&mut world);
    assert_eq!(caught_by(&world.watch), Some("detection"));
}

#[test]
#[ignore = "slow"]
fn missing_gossip_is_found() {
    let mut world = world_of(60, Checkers::default(), &Config::lan());
    world.lose = Some(|bytes| {
        let mut messages = read_packet(bytes).unwrap();
        let asks_or_answers = |message: &Message<'_>| {
            use Message::{Ack, IndirectPing, Nack, Ping};
            matches!(message, Ping(_) | IndirectPing(_) | Ack(_) | Nack(_))
        };
        !messages.any(|message| asks_or_answers(&message.unwrap()))
    });
    crash_in_the_calm(&mut world);
    assert_eq!(caught_by(&world.watch), Some("spread"));
}

#[test]
fn a_running_member_declared_dead_for_closed_streams_is_found() {
    let mut world = world_of(12, Checkers::default(), &Config::lan());
    world.run_for(3 * SECOND);
    world.refuses_streams = true;
    world.lose = Some(|bytes| {
        let mut messages = read_packet(bytes).unwrap();
        let is_life_sign = |message: &Message<'_>| match message {
            Message::CrashCheck(check) => check.step == CrashStep::Alive,
            message => matches!(message, Message::Ack(_)),
        };
        messages.any(|message| is_life_sign(&message.unwrap()))
    });
    world.cut_idle_streams(1, StreamEnd::Closed);
    world.run_for(SECOND);
    assert_eq!(caught_by(&world.watch), Some("crash evidence"));
}

#[test]
#[ignore = "slow"]
fn a_detected_crash_is_no_violation() {
    for size in [2, 3, 12, 60] {
        let mut world = world_of(size, Checkers::default(), &Config::lan());
        crash_in_the_calm(&mut world);
        assert_eq!(world.watch.violation(), None, "{size} members");
    }
}

fn crash_in_the_calm(world: &mut World<Checkers>) {
    let since = world.now();
    let removal = bounds::removal(&Config::lan(), world.processes().len());
    world.watch.set_calm(RecoveryPhase { since, settled: since, removal, delay: MS });
    world.run_for(SECOND);
    world.crash(1);
    world.run_for(removal);
}

#[test]
fn a_death_without_verification_is_found() {
    for (verify_deaths, expected) in [(false, Some("wrong death")), (true, None)] {
        let mut config = Config::lan();
        config.verify_deaths = verify_deaths;
        let mut world = unmodified(&config);
        world.observe_network();
        world.run_for(5 * SECOND);
        forge(&mut world, &Message::Dead(Dead { incarnation: 1, node: "n3", from: "n2" }));
        world.run_for(10 * SECOND);
        assert_eq!(world.watch.violation().map(|violation| violation.check), expected);
    }
}

/// Lets n2 set a key and delete it again, and then crash. `change` gets each map that n1 reports of
/// n2, and the first one.
fn with_reported_member_states(
    change: fn(&MemberState, &MemberState) -> Option<MemberState>,
) -> Option<&'static str> {
    let mut first = None;
    let mut world = tampered(move |process, event| match event {
        Event::MemberState { member, state } if process.id == 1 => {
            let state = change(state, first.get_or_insert_with(|| state.clone()))?;
            Some(Event::MemberState { member: member.clone(), state })
        }
        _ => Some(event.clone()),
    });
    let batch = || StateBatch::new().set(RUN_KEY, "1");
    for batch in [batch().set("k", "v"), batch().delete("k"), batch().set("other", "v")] {
        world.update_state(2, &batch);
        world.run_for(SECOND);
    }
    world.crash(2);
    world.run_for(60 * SECOND);
    caught_by(&world.watch.checkers)
}

#[test]
fn a_deleted_key_that_returns_and_a_map_that_stays_are_found() {
    assert_eq!(with_reported_member_states(|state, _| Some(state.clone())), None);
    let goes_back = |state: &MemberState, first: &MemberState| {
        Some(if state.version() == 3 { first } else { state }.clone())
    };
    assert_eq!(with_reported_member_states(goes_back), Some("member state"));
    let stays =
        |state: &MemberState, _: &MemberState| Some(state.clone()).filter(|it| !it.is_empty());
    assert_eq!(with_reported_member_states(stays), Some("member state"));
}

#[test]
fn a_map_that_its_owner_never_had_and_an_outdated_copy_are_found() {
    let mut world = unmodified(&Config::lan());
    world.update_state(2, &StateBatch::new().set(RUN_KEY, "1"));
    assert!(outdated_copy(&world).is_some());
    world.run_for(SECOND);
    assert_eq!((outdated_copy(&world), caught_by(&world.watch)), (None, None));
    let run = world.machine(2).unwrap().own().run_id().unwrap().to_string();
    let run = u32::from_str_radix(&run, 16).unwrap().to_be_bytes();
    let push = [b"abc\0\x02n2\x02n2", &run[..], b"\x02\x01\0\x01k\x02\x01\x01v\0"].concat();
    forge(&mut world, &Message::MemberState(&push));
    assert_eq!(caught_by(&world.watch), Some("member state"));
}
