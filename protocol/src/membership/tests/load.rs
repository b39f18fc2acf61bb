//! The behaviour of a node on an overloaded host.

use super::probe::index;
use super::*;

/// Reports that timers of the last second were this late.
fn overload(one: &mut SingleNode, late: Duration) {
    (0..20).for_each(|_| one.machine.prober.note_timer(one.now - late, one.now));
}

/// Returns how long a node waits for an ack before it asks relays.
fn waited(late: Duration) -> Duration {
    let mut one = SingleNode::with_members(quiet(), 4);
    one.next_ping();
    overload(&mut one, late);
    let began = one.now;
    while one.sent_first(MessageKind::IndirectPing).is_empty() {
        one.advance(ms(1));
        assert!(one.now - began < secs(10), "relays were never asked");
    }
    assert_eq!(one.machine.stats().suspicions, 0, "the deadline has moved, too");
    one.now - began
}

#[test]
fn probes_get_more_time_on_an_overloaded_host() {
    let timeout = quiet().probe_timeout;
    assert_eq!(waited(ms(4)), timeout);
    let longer = waited(ms(60));
    assert!(longer > timeout + ms(500) && longer < timeout + secs(2), "{longer:?}");
    let longest = waited(secs(60));
    assert!(longest > longer && longest <= timeout + secs(2), "{longest:?}");
}

#[test]
fn an_overloaded_host_measures_a_round_trip_that_needs_the_extra_time() {
    let mut one = SingleNode::with_members(quiet(), 1);
    let ping = one.next_ping();
    for _ in 0..12 {
        overload(&mut one, ms(60));
        one.advance(ms(100));
    }
    one.receive(1, &[ack(ping.sequence())]);
    assert_eq!(one.machine.round_trips().collect::<Vec<_>>(), [(id(1), ms(1200))]);
}

/// The answer arrives while the process is stalled, or soon after.
#[test]
fn a_probe_that_was_interrupted_by_a_stall_can_still_be_answered() {
    let mut one = SingleNode::with_members(quiet(), 4);
    let ping = one.next_ping();
    one.now += secs(10);
    one.machine.handle_timeout(one.now);
    assert_eq!(one.machine.stats().suspicions, 0);
    one.advance(ms(100));
    one.receive(index(&ping), &[ack(ping.sequence())]);
    assert_eq!(one.machine.stats().probes_acked_direct, 1);
}

#[test]
fn gossip_rests_on_an_overloaded_host_but_refutations_do_not() {
    let config = Config { probe_interval: Duration::ZERO, ..quiet() };
    let mut one = SingleNode::with_members(config, 4);
    // Until the announcements of the first members have been sent.
    one.advance(secs(10));
    one.sent();
    overload(&mut one, ms(60));
    one.receive(1, &[Message::Alive(alive("n9", 9, 1))]);
    one.advance(ms(400));
    let announces = |one: &mut SingleNode, name: &str| {
        let is_it = |message: &Message<'_>| matches!(message, Message::Alive(a) if a.node == name);
        one.sent().iter().any(|sent| sent.messages().iter().any(is_it))
    };
    assert!(!announces(&mut one, "n9"));
    one.advance(ms(400));
    assert!(announces(&mut one, "n9"));

    overload(&mut one, ms(60));
    one.receive(1, &[suspect("n0", 1, "n1")]);
    one.advance(ms(1));
    assert!(announces(&mut one, "n0"));
}
