//! Key requests and responses, with replay protection.
//!
//! A captured request could be replayed for as long as its key exists, so each side proves
//! freshness by echoing the other's nonce:
//! 1. The requester sends a greeting with its nonce.
//! 2. The responder echoes it and adds its own challenge.
//! 3. The request echoes the challenge and identifies its recipient.
//! 4. The response echoes the greeting.

use std::collections::BTreeSet;

use super::{HeldKey, KeyId, MAX_KEYS};
use crate::node::NodeId;
pub use crate::wire::topics::KEYS as TOPIC;

/// Response status: the request succeeded, and the body lists the member's keys.
const DONE: u8 = 0;
/// Response status: the request was rejected, and the body says why.
pub const REFUSED: u8 = 1;
/// Response status: the body holds the challenge for a greeting.
const CHALLENGE: u8 = 2;
/// Response status: the keyring changed but couldn't be saved, and the body says why.
const NOT_SAVED: u8 = 3;

/// Random bytes that are used only once.
pub type Nonce = [u8; 16];
const GREETING: u8 = 0;

const INSTALL: u8 = 1;
const ACTIVATE: u8 = 2;
const REMOVE: u8 = 3;
const LIST: u8 = 4;
const RETIRE: u8 = 5;
/// The encoded size of a `HeldKey`: id, length, flags and revision.
pub(super) const ENTRY_BYTES: usize = 8 + 1 + 1 + 8;
const PRIMARY: u8 = 1;
const RETIRED: u8 = 2;
const MAX_REASON_CHARS: usize = 1000;

/// A key request. `K` holds a new key, either as raw bytes or in a type that protects them.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyRequest<K> {
    /// Add a key to the keyring.
    Install(K),
    /// Encrypt with an installed key, provided that it still has the given revision, if any.
    Activate(KeyId, Option<u64>),
    /// Mark a key for removal, so that it cannot be activated.
    Retire(KeyId),
    /// Remove a key. With a revision, this only succeeds if the key is retired and still has that
    /// revision.
    Remove(KeyId, Option<u64>),
    /// Change nothing, and just list the keys as every response does.
    List,
}

/// Omits the new key, because `K` may be its raw bytes.
impl<K> std::fmt::Debug for KeyRequest<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Install(_) => f.write_str("Install(..)"),
            Self::Activate(key, revision) => write!(f, "Activate({key:?}, {revision:?})"),
            Self::Retire(key) => write!(f, "Retire({key:?})"),
            Self::Remove(key, revision) => write!(f, "Remove({key:?}, {revision:?})"),
            Self::List => f.write_str("List"),
        }
    }
}

impl<K> KeyRequest<K> {
    /// Returns the name of the request for logs and errors.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Install(_) => "install",
            Self::Activate(..) => "activate",
            Self::Retire(_) => "retire",
            Self::Remove(..) => "remove",
            Self::List => "list",
        }
    }

    /// Converts the new key, if the request has one. Returns `None` if the conversion fails.
    pub fn try_map<'a, T>(&'a self, key: impl FnOnce(&'a K) -> Option<T>) -> Option<KeyRequest<T>> {
        Some(match self {
            Self::Install(new) => KeyRequest::Install(key(new)?),
            Self::Activate(key, revision) => KeyRequest::Activate(*key, *revision),
            Self::Retire(key) => KeyRequest::Retire(*key),
            Self::Remove(key, revision) => KeyRequest::Remove(*key, *revision),
            Self::List => KeyRequest::List,
        })
    }
}

impl<'a> KeyRequest<&'a [u8]> {
    fn write(&self, out: &mut Vec<u8>) {
        let mut write_key = |kind: u8, key: &KeyId, revision: &Option<u64>| {
            out.push(kind);
            out.extend_from_slice(key);
            out.extend(revision.iter().flat_map(|revision| revision.to_be_bytes()));
        };
        match self {
            Self::Activate(key, revision) => write_key(ACTIVATE, key, revision),
            Self::Retire(key) => write_key(RETIRE, key, &None),
            Self::Remove(key, revision) => write_key(REMOVE, key, revision),
            Self::Install(key) => {
                out.push(INSTALL);
                out.extend_from_slice(key);
            }
            Self::List => out.push(LIST),
        }
    }

    fn read(body: &'a [u8]) -> Option<Self> {
        let (&kind, rest) = body.split_first()?;
        let key_and_revision = || {
            let (key, revision) = rest.split_first_chunk::<8>()?;
            let revision = match revision {
                [] => None,
                revision => Some(u64::from_be_bytes(revision.try_into().ok()?)),
            };
            Some((*key, revision))
        };
        match kind {
            INSTALL => Some(Self::Install(rest)),
            ACTIVATE => key_and_revision().map(|(key, revision)| Self::Activate(key, revision)),
            RETIRE => rest.try_into().ok().map(Self::Retire),
            REMOVE => key_and_revision().map(|(key, revision)| Self::Remove(key, revision)),
            LIST if rest.is_empty() => Some(Self::List),
            _ => None,
        }
    }
}

/// A member's response to a key request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyResult {
    /// The request was carried out. The member now has these keys.
    Done(Vec<HeldKey>),
    /// The request was rejected for this reason.
    Refused(String),
    /// The keyring was changed, but could not be saved for this reason.
    NotSaved(String),
}

/// A response that is malformed or belongs to another request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the answer to a key request is invalid")]
pub struct KeyAnswerError;

/// The side that sends a key request.
#[derive(Debug)]
pub struct Asking {
    greeting: Nonce,
}

impl Asking {
    /// Starts a request. `greeting` must be a fresh nonce.
    pub fn new(greeting: Nonce) -> Self {
        Self { greeting }
    }

    /// Returns the greeting message's body.
    pub fn greeting(&self) -> Vec<u8> {
        [&[GREETING][..], &self.greeting].concat()
    }

    /// Returns the body of the request to the member `to`, after the answer to the greeting.
    ///
    /// # Errors
    /// Fails if the answer is not the challenge for this greeting.
    pub fn request(
        &self,
        status: u8,
        body: &[u8],
        to: &NodeId,
        request: &KeyRequest<&[u8]>,
    ) -> Result<Vec<u8>, KeyAnswerError> {
        let (challenge, rest) = body.split_first_chunk::<16>().ok_or(KeyAnswerError)?;
        if status != CHALLENGE || rest != self.greeting {
            return Err(KeyAnswerError);
        }
        let mut body = challenge.to_vec();
        to.write(&mut body);
        request.write(&mut body);
        Ok(body)
    }

    /// Reads the answer to the request.
    ///
    /// # Errors
    /// Fails if the answer is malformed, or belongs to another greeting.
    pub fn read_answer(&self, status: u8, body: &[u8]) -> Result<KeyResult, KeyAnswerError> {
        let body = body.strip_prefix(&self.greeting).ok_or(KeyAnswerError)?;
        if status == DONE {
            return read_keys(body).map(KeyResult::Done).ok_or(KeyAnswerError);
        }
        // Strip control characters, since this text ends up in logs and terminals.
        let shown = |char: char| if char.is_control() { ' ' } else { char };
        let text =
            String::from_utf8_lossy(body).chars().take(MAX_REASON_CHARS).map(shown).collect();
        Ok(match status {
            NOT_SAVED => KeyResult::NotSaved(text),
            _ => KeyResult::Refused(text),
        })
    }
}

/// The side that receives a key request.
#[derive(Debug)]
pub struct Answering {
    greeting: Nonce,
    challenge: Nonce,
}

impl Answering {
    /// Reads a greeting, and prepares to respond with the fresh nonce `challenge`. Returns `None`
    /// if `body` isn't a greeting.
    pub fn new(body: &[u8], challenge: Nonce) -> Option<Self> {
        let (&kind, rest) = body.split_first()?;
        let greeting = rest.try_into().ok().filter(|_| kind == GREETING)?;
        Some(Self { greeting, challenge })
    }

    /// Returns the status and body with which to respond to the greeting.
    pub fn challenge(&self) -> (u8, Vec<u8>) {
        // Echoing the greeting proves that this response isn't a replay.
        (CHALLENGE, [self.challenge, self.greeting].concat())
    }

    /// Reads the request. Returns `None` if it is for another stream or member, or unknown.
    pub fn read_request<'a>(&self, body: &'a [u8], own: &NodeId) -> Option<KeyRequest<&'a [u8]>> {
        let (challenge, mut rest) = body.split_first_chunk::<16>()?;
        let to = NodeId::read(&mut rest)?;
        let is_meant = *challenge == self.challenge && to == *own;
        KeyRequest::read(rest).filter(|_| is_meant)
    }

    /// Returns the status and body with which to respond to the request.
    pub fn answer(&self, result: &KeyResult) -> (u8, Vec<u8>) {
        let mut body = self.greeting.to_vec();
        let status = match result {
            KeyResult::Done(keys) => {
                write_keys(keys, &mut body);
                DONE
            }
            KeyResult::Refused(text) => {
                body.extend_from_slice(text.as_bytes());
                REFUSED
            }
            KeyResult::NotSaved(text) => {
                body.extend_from_slice(text.as_bytes());
                NOT_SAVED
            }
        };
        (status, body)
    }
}

pub(super) fn write_keys(keys: &[HeldKey], body: &mut Vec<u8>) {
    body.reserve(keys.len() * ENTRY_BYTES);
    for key in keys {
        body.extend_from_slice(&key.id);
        body.push(key.len);
        body.push(u8::from(key.primary) * PRIMARY + u8::from(key.retired) * RETIRED);
        body.extend_from_slice(&key.revision.to_be_bytes());
    }
}

pub(super) fn read_keys(body: &[u8]) -> Option<Vec<HeldKey>> {
    let entry = |entry: &[u8]| {
        let (id, rest) = entry.split_first_chunk::<8>()?;
        let (&[len, flags], revision) = rest.split_first_chunk::<2>()?;
        let revision = u64::from_be_bytes(revision.try_into().ok()?);
        let (primary, retired) = (flags & PRIMARY != 0, flags & RETIRED != 0);
        let key = HeldKey { id: *id, len, primary, retired, revision };
        matches!(len, 16 | 24 | 32).then_some(key)
    };
    let keys: Vec<HeldKey> = body.chunks(ENTRY_BYTES).map(entry).collect::<Option<_>>()?;
    // Every keyring has exactly one primary key. Without this check, a member could appear to
    // encrypt with none of its keys.
    let primaries = keys.iter().filter(|key| key.primary).count();
    let different: BTreeSet<_> = keys.iter().map(|key| key.id).collect();
    let is_valid = primaries == 1 && keys.len() <= MAX_KEYS && different.len() == keys.len();
    is_valid.then_some(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    /// Both sides of a request to `b`, after the greeting.
    fn sides() -> (Asking, Answering) {
        let asking = Asking::new([5; 16]);
        let answering = Answering::new(&asking.greeting(), [6; 16]).unwrap();
        (asking, answering)
    }

    #[test]
    fn requests_survive_encoding_and_garbage_is_rejected() {
        let all = [
            KeyRequest::Install(&[7; 24][..]),
            KeyRequest::Activate([1; 8], None),
            KeyRequest::Activate([1; 8], Some(u64::MAX)),
            KeyRequest::Retire([1; 8]),
            KeyRequest::Remove([1; 8], None),
            KeyRequest::Remove([1; 8], Some(1)),
            KeyRequest::List,
        ];
        let (asking, answering) = sides();
        let (status, challenge) = answering.challenge();
        for request in all {
            let body = asking.request(status, &challenge, &id("b"), &request).unwrap();
            assert_eq!(answering.read_request(&body, &id("b")), Some(request.clone()));
            assert_eq!(answering.read_request(&body, &id("c")), None, "another member");
            let (_, other) = (Asking::new([5; 16]), Answering::new(&asking.greeting(), [7; 16]));
            assert_eq!(other.unwrap().read_request(&body, &id("b")), None, "another stream");
            if !matches!(request, KeyRequest::Install(_)) {
                let longer = [&body[..], &[0]].concat();
                assert_eq!(answering.read_request(&longer, &id("b")), None, "{}", request.name());
                let shorter = &body[..body.len() - 1];
                assert_eq!(answering.read_request(shorter, &id("b")), None, "{}", request.name());
            }
        }
        for body in [&[][..], &[1; 17], &[0; 16], &[0; 18]] {
            assert!(Answering::new(body, [6; 16]).is_none(), "{body:?}");
        }
    }

    #[test]
    fn a_challenge_for_another_greeting_is_rejected() {
        let (asking, answering) = sides();
        let (status, challenge) = answering.challenge();
        let ask = |asking: &Asking, status, body: &[u8]| {
            asking.request(status, body, &id("b"), &KeyRequest::List)
        };
        assert!(ask(&asking, status, &challenge).is_ok());
        assert_eq!(ask(&Asking::new([4; 16]), status, &challenge), Err(KeyAnswerError));
        assert_eq!(ask(&asking, DONE, &challenge), Err(KeyAnswerError));
        assert_eq!(ask(&asking, status, &challenge[1..]), Err(KeyAnswerError));
    }

    #[test]
    fn answers_survive_encoding_and_garbage_is_rejected() {
        let (asking, answering) = sides();
        let held = |id, primary: bool| HeldKey {
            id: [id; 8],
            len: 24,
            primary,
            retired: !primary,
            revision: 7,
        };
        let keys = [held(1, true), held(2, false)];
        let read = |result| {
            let (status, body) = answering.answer(&result);
            asking.read_answer(status, &body)
        };
        let done = KeyResult::Done(keys.to_vec());
        assert_eq!(read(done.clone()), Ok(done.clone()));
        let (status, mut body) = answering.answer(&done);
        assert_eq!(Asking::new([4; 16]).read_answer(status, &body), Err(KeyAnswerError));
        assert_eq!(asking.read_answer(status, &[]), Err(KeyAnswerError));
        assert_eq!(asking.read_answer(status, &body[..body.len() - 1]), Err(KeyAnswerError));
        body[16 + 8] = 17;
        assert_eq!(asking.read_answer(status, &body), Err(KeyAnswerError), "no such length");
        // A key that is listed twice would count as two holders.
        for keys in [&[][..], &[keys[0], keys[1], keys[1]], &[keys[0], keys[0]]] {
            assert_eq!(read(KeyResult::Done(keys.to_vec())), Err(KeyAnswerError));
        }
        let long = KeyResult::Refused("x".repeat(5000));
        assert_eq!(read(long), Ok(KeyResult::Refused("x".repeat(1000))));
        let refused = KeyResult::Refused("no\x1b[2J\r\nwell".to_owned());
        assert_eq!(read(refused), Ok(KeyResult::Refused("no [2J  well".to_owned())));
        let unsaved = KeyResult::NotSaved("disk\nfull".to_owned());
        assert_eq!(read(unsaved), Ok(KeyResult::NotSaved("disk full".to_owned())));
    }
}
