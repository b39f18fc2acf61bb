//! Exchanges application state only when it has changed (`docs/WIRE.md`).
//!
//! A push/pull transfers application state along with the members. This module avoids that cost
//! with digests, as delta sync does for members. Each side sends a digest, followed by the state
//! only if the peer has neither merged it nor holds an equal one. If nothing has changed, the
//! exchange takes two short messages.
//!
//! The side that starts an exchange has a [`Request`], and the other side creates a [`Reply`]. Both
//! contain the bodies to send. The driver carries them over one stream, and keeps the last merged
//! state of each peer in [`MergedStates`]:
//!
//! ```
//! use bytes::Bytes;
//! use memberlist_protocol::NodeId;
//! use memberlist_protocol::user_state::{Digest, Question, Reply, Request};
//!
//! let (a, b) = (NodeId::new("a")?, NodeId::new("b")?);
//! // Node `a` starts, and has merged no state of `b` yet.
//! let Some(request) = Request::new(a, b, Bytes::from("of a"), None) else { return Ok(()) };
//! // Node `b` answers. It has merged the current state of `a` before, so it needs none.
//! let question = Question::decode(&request.body())?;
//! let reply = Reply::new(&question, Bytes::from("of b"), Digest::of(b"of a"));
//! assert_eq!(reply.wanted, None);
//! // Node `a` receives the state of `b`.
//! let next = request.read_answer(&reply.answer.encode())?;
//! assert_eq!((next.follows, next.wanted), (Digest::of(b"of b"), None));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A peer's stored digest is computed locally, and always matches the last state that the
//! application received from it. If delivery fails, no digest is stored, so the state is sent
//! again.
//!
//! Two states with the same digest count as equal. If a changed state has the digest of the former
//! one, the change is only noticed at the next change or full push/pull. The key of the digest is
//! public, so a peer that controls the content may be able to construct such a pair. The digest is
//! not a signature.

mod merged;
mod message;

use bytes::Bytes;

pub use self::merged::{MergedStates, Pending};
pub use self::message::{Answer, Digest, Question};
use crate::drop_reason::DropReason;
use crate::node::{NodeId, Peer};
pub use crate::wire::topics::APP_STATE as TOPIC;

/// The side that starts an exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    question: Question,
    state: Bytes,
}

/// The steps after the answer to the first request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Next {
    /// The digest of the peer's state, which arrives in a second response. `None` if no state
    /// follows.
    pub follows: Option<Digest>,
    /// The state that the peer needs, for a second request. Its response is empty.
    pub wanted: Option<Bytes>,
    /// See [`Answer::accepts_repair`].
    pub accepts_repair: bool,
}

/// An answer that does not fit its request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AnswerError {
    /// The answer is malformed.
    #[error("unreadable answer about application states")]
    Malformed,
    /// The answer asks for a state that the peer has, or announces one that this node has.
    #[error("the answer contradicts the digests of the application states")]
    Contradiction,
}

impl Request {
    /// Starts an exchange from one node to another. `merged` is the digest of the last state that
    /// was merged from that peer.
    ///
    /// Returns `None` if the state is empty. A member with a state starts the exchange itself.
    pub fn new(from: NodeId, to: NodeId, state: Bytes, merged: Option<Digest>) -> Option<Self> {
        let own = Some(Digest::of(&state)?);
        Some(Self { question: Question { from, to, own, held: merged }, state })
    }

    /// Starts an exchange that offers no state, and only fetches the peer's.
    pub fn fetch(from: NodeId, to: NodeId) -> Self {
        Self { question: Question { from, to, own: None, held: None }, state: Bytes::new() }
    }

    /// Returns the body of the first request.
    pub fn body(&self) -> Bytes {
        self.question.encode().into()
    }

    /// Reads the first response.
    ///
    /// # Errors
    /// Fails if the answer is malformed, or contradicts the digests.
    pub fn read_answer(self, body: &[u8]) -> Result<Next, AnswerError> {
        let answer = Answer::decode(body).ok_or(AnswerError::Malformed)?;
        if !answer.fits(&self.question) {
            return Err(AnswerError::Contradiction);
        }
        let follows = answer.own.filter(|_| answer.follows);
        let Answer { wanted, accepts_repair, .. } = answer;
        Ok(Next { follows, wanted: wanted.then_some(self.state), accepts_repair })
    }
}

/// Which states this node transfers in an exchange that a peer starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transfers {
    /// Each side's state, if the other side needs it.
    Both,
    /// Only the peer's state, which this node doesn't pass on.
    Inbound,
    /// No state.
    Neither,
}

/// The side that answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The first response.
    pub answer: Answer,
    /// The state of this node for a second response, if the peer needs it.
    pub state: Option<Bytes>,
    /// The digest of the peer's state, if this node needs it. The state arrives in a second
    /// request, which gets an empty response.
    pub wanted: Option<Digest>,
}

impl Reply {
    /// Answers a question with the state of this node. `merged` is the digest of the last state
    /// that was merged from that peer.
    pub fn new(question: &Question, state: Bytes, merged: Option<Digest>) -> Self {
        let answer = Answer::to(question, Digest::of(&state), merged);
        Self {
            answer,
            state: answer.follows.then_some(state),
            wanted: question.own.filter(|_| answer.wanted),
        }
    }
}

impl Question {
    /// Checks that the question is for the node `own`, and comes from the node that it names.
    ///
    /// # Errors
    /// Returns the reason of the drop, and a text for the peer.
    pub fn check(&self, own: &NodeId, peer: &Peer) -> Result<(), (DropReason, String)> {
        if self.to != *own {
            return Err((DropReason::WrongNode, format!("this is {own}, not {}", self.to)));
        }
        match peer.name.as_ref().filter(|name| **name != self.from) {
            None => Ok(()),
            Some(name) => {
                let text = format!("{name} cannot send requests in the name of {}", self.from);
                Err((DropReason::IdentityMismatch, text))
            }
        }
    }
}
