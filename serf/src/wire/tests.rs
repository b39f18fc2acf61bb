//! Messages and their bytes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::coordinate::Coordinate;

#[test]
fn an_event_has_the_bytes_of_serf() {
    let event = UserEvent {
        coalesce: true,
        time: 300,
        name: "deploy".to_owned(),
        payload: Bytes::from_static(b"v7"),
    };
    let bytes = Message::UserEvent(event.clone()).encode();
    assert_eq!(
        bytes[..],
        b"\x03\x84\xa2CC\xc3\xa5LTime\xcd\x01\x2c\xa4Name\xa6deploy\xa7Payload\xa2v7"[..]
    );
    assert_eq!(Message::decode(&bytes), Ok(Message::UserEvent(event)));
}

#[test]
fn coordinates_and_filters_have_the_bytes_of_serf() {
    let position = vec![0.5, -2.0];
    let coordinate = Coordinate { adjustment: 0.0, error: 1.5, height: 1e-5, position };
    let bytes = b"\x01\x84\xaaAdjustment\xcb\0\0\0\0\0\0\0\0\xa5Error\xcb\x3f\xf8\0\0\0\0\0\0\
        \xa6Height\xcb\x3e\xe4\xf8\xb5\x88\xe3\x68\xf1\
        \xa3Vec\x92\xcb\x3f\xe0\0\0\0\0\0\0\xcb\xc0\0\0\0\0\0\0\0";
    assert_eq!(encode(&[1], &coordinate)[..], bytes[..]);
    assert_eq!(decode(&bytes[1..]), Ok(coordinate));

    let by_tag = TagFilter { expression: "^web".to_owned(), tag: "role".to_owned() };
    assert_eq!(encode(&[1], &by_tag)[..], b"\x01\x82\xa4Expr\xa4^web\xa3Tag\xa4role"[..]);
    let by_name = vec!["a".to_owned(), "b".to_owned()];
    assert_eq!(encode(&[0], &by_name)[..], b"\0\x92\xa1a\xa1b"[..]);
}

#[test]
fn unknown_and_missing_fields_are_accepted() {
    let bytes = b"\x01\x82\xa5Color\xa3red\xa4Node\xa1a";
    let join = Join { time: 0, node: "a".to_owned() };
    assert_eq!(Message::decode(bytes), Ok(Message::Join(join)));
}

#[test]
fn a_relayed_message_stays_as_it_is() {
    let inner = Message::Join(Join { time: 1, node: "a".to_owned() }).encode();
    let addr = UdpAddr { ip: ip_bytes([10, 0, 0, 1].into()), port: 7946, zone: String::new() };
    let relay = Message::Relay(RelayHeader { addr, name: "b".to_owned() }, inner);
    assert_eq!(Message::decode(&relay.encode()), Ok(relay));
}

#[test]
fn a_text_that_is_not_utf8_does_not_spoil_the_message() {
    let join = Join { time: 0, node: "\u{fffd}".to_owned() };
    assert_eq!(Message::decode(b"\x01\x81\xa4Node\xa1\xff"), Ok(Message::Join(join)));
}

#[test]
fn malformed_messages_are_rejected() {
    assert_eq!(Message::decode(b""), Err(MessageError::Empty));
    assert_eq!(Message::decode(b"\x0a\x80"), Err(MessageError::UnknownKind(10)));
    assert_eq!(Message::decode(b"\x01\x81\xa4Node"), Err(MessageError::Truncated));
    assert!(matches!(Message::decode(b"\x01\x90"), Err(MessageError::Malformed(_))));
    // A map of four billion entries allocates nothing.
    let huge = b"\x02\x81\xacStatusLTimes\xdf\xff\xff\xff\xff";
    assert!(matches!(Message::decode(huge), Err(MessageError::Malformed(_))));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(500) })]

    #[test]
    fn random_bytes_do_no_harm(kind in 0u8..11, bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let message = [&[kind], &bytes[..]].concat();
        if let Ok(message) = Message::decode(&message) {
            prop_assert_eq!(Message::decode(&message.encode()), Ok(message));
        }
    }

    /// Random bytes are rarely valid, so they do not reach the fields.
    #[test]
    fn damaged_values_are_rejected_or_survive_a_round_trip(
        mut bytes in prop::sample::select(fuzzing::samples()),
        damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        prop_assert!(fuzzing::check(&bytes));
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
            fuzzing::check(&bytes);
        }
    }

    #[test]
    fn numbers_of_any_size_are_read_back(time in any::<u64>(), timeout in any::<i64>(), port in any::<u16>()) {
        let query = Query { time, timeout, port, ..Query::default() };
        prop_assert_eq!(Message::decode(&Message::Query(query.clone()).encode()), Ok(Message::Query(query)));
    }
}
