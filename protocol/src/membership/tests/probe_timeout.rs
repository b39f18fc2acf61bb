//! The timeout of a direct ping, if it follows the round trip.

use super::probe::index;
use super::*;

/// Returns how long the node waits for a direct ack before it asks relays, with this known round
/// trip.
fn waited(round_trips: u32, rtt: u64) -> Duration {
    let mut config = quiet();
    config.probe_timeout_round_trips = round_trips;
    let mut one = SingleNode::with_members(config, 4);
    let ping = one.next_ping();
    let other = Peer::from(addr((index(&ping) % 4) + 1));
    one.machine.handle_rtt(&other, ms(1));
    one.machine.handle_rtt(&ping.to, ms(rtt));
    let began = one.now;
    while one.sent_first(MessageKind::IndirectPing).is_empty() {
        one.advance(ms(1));
        assert!(one.now - began < ms(900), "relays were never asked");
    }
    one.now - began
}

#[test]
fn the_timeout_of_a_ping_follows_the_measured_round_trip() {
    let timeout = quiet().probe_timeout;
    assert_eq!(waited(0, 30), timeout, "off by default");
    assert_eq!(waited(4, 30), ms(120));
    assert_eq!(waited(4, 1), ms(50), "never less than what a fast member may pause");
    assert_eq!(waited(4, 400), timeout, "never more than without");
    assert_eq!(waited(u32::MAX, u64::MAX / 1000), timeout);
}

#[test]
fn a_late_report_of_the_round_trip_sets_no_timeout_in_the_past() {
    let mut config = quiet();
    config.probe_timeout_round_trips = 4;
    let mut one = SingleNode::with_members(config, 4);
    let ping = one.next_ping();
    one.advance(ms(200));
    one.machine.handle_timeout(one.now);
    one.machine.handle_rtt(&ping.to, ms(30));

    one.advance(ms(119));
    assert!(one.sent_first(MessageKind::IndirectPing).is_empty());
    one.advance(ms(1));
    assert!(!one.sent_first(MessageKind::IndirectPing).is_empty());
}
