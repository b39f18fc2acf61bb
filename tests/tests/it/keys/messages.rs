//! Key messages that are damaged or too long are rejected, or survive a round trip.

use std::fmt::Debug;

use memberlist_protocol::NodeId;
use memberlist_protocol::keys::status::{Question, Status};
use memberlist_protocol::keys::{Answering, Asking, HeldKey, KeyRequest, KeyResult};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const CASES: usize = 500;
const KEY: HeldKey = HeldKey { id: [1; 8], len: 32, primary: true, retired: false, revision: 7 };

fn name() -> NodeId {
    NodeId::new("b").unwrap()
}

/// Returns both sides of a key request after the greeting.
fn sides() -> (Asking, Answering) {
    let asking = Asking::new([5; 16]);
    let answering = Answering::new(&asking.greeting(), [6; 16]).unwrap();
    (asking, answering)
}

/// Returns copies of a body with one random byte. Some are also truncated or extended.
fn damaged(body: Vec<u8>) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(1);
    (0..CASES).map(move |_| {
        let mut copy = body.clone();
        copy[rng.random_range(0..body.len())] = rng.random();
        if rng.random_bool(0.3) {
            copy.resize(rng.random_range(0..body.len() + 20), rng.random());
        }
        copy
    })
}

fn check<T: PartialEq + Debug>(
    valid: &T,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> Option<T>,
) {
    let accepted: Vec<T> = damaged(encode(valid)).filter_map(|body| decode(&body)).collect();
    assert!((1..CASES).contains(&accepted.len()), "{} cases were accepted", accepted.len());
    for value in accepted {
        assert_eq!(decode(&encode(&value)), Some(value));
    }
}

#[test]
fn an_accepted_request_has_only_one_encoding() {
    let (asking, answering) = sides();
    let (status, challenge) = answering.challenge();
    let encode =
        |request: &KeyRequest<&[u8]>| asking.request(status, &challenge, &name(), request).unwrap();
    let requests = [
        KeyRequest::Install([7; 16].as_slice()),
        KeyRequest::Activate(KEY.id, Some(7)),
        KeyRequest::Retire(KEY.id),
        KeyRequest::Remove(KEY.id, None),
        KeyRequest::List,
    ];
    for body in requests.iter().map(encode).flat_map(damaged) {
        if let Some(request) = answering.read_request(&body, &name()) {
            assert_eq!(encode(&request), body);
        }
    }
}

#[test]
fn debug_output_of_a_request_omits_the_key() {
    assert_eq!(format!("{:?}", KeyRequest::Install([7_u8; 16].as_slice())), "Install(..)");
}

#[test]
fn accepted_answers_survive_a_round_trip() {
    let (asking, answering) = sides();
    for result in [KeyResult::Done(vec![KEY]), KeyResult::NotSaved("disk full".to_owned())] {
        let status = answering.answer(&result).0;
        let decode = |body: &[u8]| asking.read_answer(status, body).ok();
        check(&result, |result| answering.answer(result).1, decode);
    }
}

#[test]
fn accepted_status_messages_survive_a_round_trip() {
    let lacks_key = Some((name(), "[fd00::1]:7946".parse().unwrap()));
    check(&Question { to: Some(name()), lacks_key }, Question::encode, Question::decode);
    let status = Status {
        name: name(),
        is_saved: true,
        saw_leave: false,
        keys: vec![KEY],
        failed: vec![name()],
    };
    check(&status, Status::encode, Status::decode);
}

#[test]
fn a_list_with_more_keys_than_a_keyring_holds_is_rejected() {
    let (asking, answering) = sides();
    for (count, is_valid) in [(64, true), (65, false)] {
        let held = |number| HeldKey { id: [number; 8], primary: number == 0, ..KEY };
        let keys = Vec::from_iter((0..count).map(held));
        let (status, body) = answering.answer(&KeyResult::Done(keys.clone()));
        assert_eq!(asking.read_answer(status, &body).is_ok(), is_valid, "{count} keys");

        let status =
            Status { name: name(), is_saved: true, saw_leave: false, keys, failed: Vec::new() };
        assert_eq!(Status::decode(&status.encode()).is_some(), is_valid, "{count} keys");
    }
}

#[test]
fn a_status_is_read_up_to_its_limit_of_failed_members() {
    let mut body =
        Status { name: name(), is_saved: true, saw_leave: false, keys: vec![KEY], failed: vec![] }
            .encode();
    for _ in 0..300 {
        name().write(&mut body);
    }
    assert_eq!(Status::decode(&body).unwrap().failed.len(), 256);
}
