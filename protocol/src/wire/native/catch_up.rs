//! Encodes heads (packets) and pulls of missed broadcasts (streams), as `docs/WIRE.md` specifies.

use std::time::Duration;

use super::bodies::bodies;
use super::fields::{Field, Fields, Sink};
use crate::field_error::BodyError;
use crate::message::BroadcastKind;

/// Limits each list, so that a body can't take much more memory than its bytes.
pub(crate) const MAX_ITEMS: usize = 1 << 16;
/// Limits a pull and its response, each of which takes up to twelve times as much once decoded.
pub(crate) const MAX_BODY_BYTES: usize = 2 << 20;

pub(crate) const NO_FLAGS: u8 = 0;
/// On heads, the sender may be ahead in other runs too. On a pull, the client wants those as well.
pub(crate) const SAMPLE: u8 = 1;
/// The receiver of these heads should reply once it has their broadcasts.
pub(crate) const CONFIRM: u8 = 2;
/// The sender of these heads has left. It may stop at any time, so they confirm no broadcast.
pub(crate) const LEFT: u8 = 4;

/// Identifies one run of one origin.
pub(crate) type RunKey = [u8; 8];

bodies! {
    /// The number through which a node has every broadcast of a run.
    #[derive(Clone, Copy, Debug)]
    Head {
        run: RunKey,
        through: u64,
    }

    Heads<'a> {
        sender: &'a str,
        flags: u8,
        heads: Vec<Head>,
    }

    Pull<'a> {
        client: &'a str,
        flags: u8,
        max_age: Duration,
        max_bytes: u64,
        runs: Vec<Held>,
    }

    /// What the client of a pull has of one run.
    Held {
        head: Head,
        /// Further numbers that it has, in ascending order.
        ranges: Vec<Range>,
    }

    Range {
        first: u64,
        last: u64,
    }

    /// One run of the list that a pull returns.
    PulledRun<'a> {
        origin: &'a str,
        epoch: u32,
        /// The server's head.
        head: u64,
        /// The number through which this response goes.
        through: u64,
        gap: Option<PulledGap>,
        entries: Vec<PulledEntry<'a>>,
    }

    /// Broadcasts that the client lacks, and that only the server's application state can supply.
    PulledGap {
        last: u64,
        /// How long the server has had all of them.
        age: Duration,
    }

    PulledEntry<'a> {
        sequence: u64,
        kind: BroadcastKind,
        age: Duration,
        payload: &'a [u8],
    }
}

pub(crate) fn decode<'a, T: Field<'a>>(body: &'a [u8]) -> Result<T, BodyError> {
    if body.len() > MAX_BODY_BYTES {
        return Err(BodyError::Malformed("a pull or its response is too long"));
    }
    T::read(&mut Fields(body))
}

pub(crate) fn encode<'a>(body: &impl Field<'a>) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.encoded_len());
    body.write(&mut out);
    out
}

impl<'a> Field<'a> for RunKey {
    fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
        from.array()
    }

    fn write(&self, out: &mut impl Sink) {
        out.put(self);
    }
}

/// Unknown kinds count as unlogged.
impl<'a> Field<'a> for BroadcastKind {
    fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
        Ok(match u8::read(from)? {
            1 => Self::Unique,
            2 => Self::Named(from.array()?),
            _ => Self::Unlogged,
        })
    }

    fn write(&self, out: &mut impl Sink) {
        match self {
            Self::Unlogged => out.put(&[0]),
            Self::Unique => out.put(&[1]),
            Self::Named([a, b, c, d, e]) => out.put(&[2, *a, *b, *c, *d, *e]),
        }
    }
}

/// Milliseconds, which saturate at 49 days.
impl<'a> Field<'a> for Duration {
    fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
        Ok(Self::from_millis(u32::read(from)?.into()))
    }

    fn write(&self, out: &mut impl Sink) {
        u32::try_from(self.as_millis()).unwrap_or(u32::MAX).write(out);
    }
}

impl<'a, T: Field<'a>> Field<'a> for Vec<T> {
    fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
        let len = Some(u64::read(from)?).filter(|len| *len <= MAX_ITEMS as u64);
        (0..len.ok_or(BodyError::Malformed("a list is too long"))?).map(|_| T::read(from)).collect()
    }

    fn write(&self, out: &mut impl Sink) {
        (self.len() as u64).write(out);
        for item in self {
            item.write(out);
        }
    }
}
