//! Bodies that native messages carry as opaque bytes: delta sync, key messages, state digests and
//! extensions.

use memberlist_protocol::keys::{Answering, Asking, HeldKey, KeyRequest, KeyResult, status};
use memberlist_protocol::wire::sync::{self, Mark, Partitioning, SyncLimits, SyncStep};
use memberlist_protocol::{Capability, Extensions, Node, Versions, user_state};

use crate::samples::{self, id};

const SYNC_LIMITS: SyncLimits = SyncLimits { max_meta_bytes: 16, max_members: 20 };

/// Checks that a step of a delta sync respects its limits, and survives a round trip.
pub fn check_sync(body: &[u8]) -> bool {
    let Ok(mut step) = sync::read(body, &SYNC_LIMITS) else { return false };
    let mut written = Vec::new();
    match &mut step {
        SyncStep::Digests(step) => {
            sync::write_digests(step.partitioning, &step.digests, &mut written);
        }
        SyncStep::Listing(step) => {
            sync::write_listing(step.partitioning, &step.buckets, &mut written);
        }
        SyncStep::Records(step) => {
            let records = samples::snapshot(&step.records);
            assert!(records.len() <= SYNC_LIMITS.max_members);
            assert!(records.iter().all(|it| it.node.meta.len() <= SYNC_LIMITS.max_meta_bytes));
            sync::write_records(step.partitioning, &step.wanted, &records, &mut written);
            step.skipped = 0;
        }
        SyncStep::TooLarge { salt } => sync::write_too_large(*salt, &mut written),
    }
    assert_eq!(sync::read(&written, &SYNC_LIMITS), Ok(step));
    true
}

/// Returns one step of each kind.
pub fn sync_seeds() -> Vec<Vec<u8>> {
    let partitioning = Partitioning { salt: 7, order: 2 };
    let marks = vec![Mark { mark: 5, incarnation: 1 }, Mark { mark: 900, incarnation: 2 }];
    let mut seeds = vec![Vec::new(); 4];
    sync::write_digests(partitioning, &[1, 2, 3, 4], &mut seeds[0]);
    sync::write_listing(partitioning, &[(1, marks), (3, Vec::new())], &mut seeds[1]);
    sync::write_records(partitioning, &[(2, vec![true; 9])], &samples::records(), &mut seeds[2]);
    sync::write_too_large(7, &mut seeds[3]);
    seeds
}

/// Returns both sides of a key request after the greeting.
fn key_exchange() -> (Asking, Answering) {
    let asking = Asking::new([5; 16]);
    let answering = Answering::new(&asking.greeting(), [6; 16]).unwrap();
    (asking, answering)
}

/// Reads a status byte and a body as each key message, and checks the round trips.
pub fn check_keys(input: &[u8]) -> bool {
    let Some((&status, body)) = input.split_first() else { return false };
    let (asking, answering) = key_exchange();
    let (challenge_status, challenge) = answering.challenge();
    let is_greeting = Answering::new(body, [6; 16]).is_some();
    let is_challenge = asking.request(status, body, &id("b"), &KeyRequest::List).is_ok();
    assert_eq!(is_challenge, status == challenge_status && body.get(16..) == challenge.get(16..));

    let request = answering.read_request(body, &id("b")).inspect(|request| {
        let written = asking.request(challenge_status, &challenge, &id("b"), request);
        assert_eq!(written.as_deref(), Ok(body));
    });
    let result = asking.read_answer(status, body).inspect(|result| {
        let (status, written) = answering.answer(result);
        assert_eq!(asking.read_answer(status, &written).as_ref(), Ok(result));
    });
    let question = status::Question::decode(body).inspect(|question| {
        assert_eq!(status::Question::decode(&question.encode()).as_ref(), Some(question));
    });
    let answer = status::Status::decode(body).inspect(|answer| {
        assert_eq!(status::Status::decode(&answer.encode()).as_ref(), Some(answer));
    });
    let is_status = question.is_some() || answer.is_some();
    is_greeting || is_challenge || request.is_some() || result.is_ok() || is_status
}

/// Returns one key message of each kind, after its status byte.
pub fn key_seeds() -> Vec<Vec<u8>> {
    let (asking, answering) = key_exchange();
    let (status, challenge) = answering.challenge();
    let primary = HeldKey { id: [1; 8], len: 32, primary: true, retired: false, revision: 7 };
    let keys = vec![primary, HeldKey { id: [2; 8], primary: false, retired: true, ..primary }];
    let requests = [
        KeyRequest::Install([7; 16].as_slice()),
        KeyRequest::Activate([1; 8], Some(7)),
        KeyRequest::Retire([1; 8]),
        KeyRequest::Remove([1; 8], None),
        KeyRequest::List,
    ];
    let results = [
        KeyResult::Done(keys.clone()),
        KeyResult::Refused("no such key".to_owned()),
        KeyResult::NotSaved("disk full".to_owned()),
    ];
    let question = status::Question { to: Some(id("b")), lacks_key: Some((id("a"), samples::V6)) };
    let answer = status::Status {
        name: id("b"),
        is_saved: true,
        saw_leave: true,
        keys,
        failed: vec![id("c")],
    };

    let mut seeds = vec![(0, asking.greeting()), (0, question.encode()), (0, answer.encode())];
    seeds.push(answering.challenge());
    seeds.extend(results.iter().map(|result| answering.answer(result)));
    for request in &requests {
        seeds.push((0, asking.request(status, &challenge, &id("b"), request).unwrap()));
    }
    seeds.into_iter().map(|(status, body)| [vec![status], body].concat()).collect()
}

/// Reads a body as both messages about application states, and checks the round trips.
pub fn check_user_state(body: &[u8]) -> bool {
    let question = user_state::Question::decode(body).inspect(|question| {
        assert_eq!(question.encode(), body);
    });
    let answer = user_state::Answer::decode(body).inspect(|answer| {
        assert_eq!(user_state::Answer::decode(&answer.encode()), Some(*answer));
    });
    question.is_ok() || answer.is_some()
}

/// Returns a question and an answer about application states.
pub fn user_state_seeds() -> Vec<Vec<u8>> {
    let own = user_state::Digest::of(b"state");
    let question = user_state::Question { from: id("a"), to: id("b"), own, held: None };
    vec![
        question.encode(),
        user_state::Answer { wanted: true, follows: true, own, accepts_repair: true }.encode(),
    ]
}

/// Checks that an extension field stays unchanged, and reads its values.
pub fn check_extensions(field: &[u8]) -> bool {
    let Ok(extensions) = Extensions::from_bytes(field) else { return false };
    assert_eq!(extensions.as_bytes(), field);
    assert_eq!(Extensions::new(extensions.iter()).as_ref(), Ok(&extensions));
    for (kind, value) in extensions.iter() {
        assert_eq!(extensions.get(kind), Some(value));
        assert!(value.starts_with(&Extensions::reencode_addrs(value)));
    }
    let mut node = Node::new(id("a"), samples::V4, "".into(), Versions::default());
    node.extensions = extensions;
    assert!(node.zone().is_none_or(|zone| !zone.is_empty() && !zone.contains(char::is_control)));
    std::hint::black_box(node.supports(Capability::ChecksStamps));
    true
}
