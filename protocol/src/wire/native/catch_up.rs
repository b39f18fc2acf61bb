//! Encodes heads (packets) and pulls of missed broadcasts (streams), as `docs/WIRE.md` specifies.

use std::time::Duration;

use super::fields::{Field, Fields, Sink};
use crate::field_error::BodyError;
use crate::message::BroadcastKind;

/// Limits each list, so that a body can't take much more memory than its bytes.
pub(crate) const MAX_ITEMS: usize = 1 << 16;

/// Declares a structure whose fields are encoded in order.
macro_rules! record {
    ($(#[$doc:meta])* $name:ident $(<$life:lifetime>)? {
        $( $(#[$field_doc:meta])* $field:ident: $type:ty, )*
    }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub(crate) struct $name $(<$life>)? {
            $( $(#[$field_doc])* pub(crate) $field: $type, )*
        }

        impl<'a> Field<'a> for $name $(<$life>)? {
            fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
                Ok(Self { $( $field: Field::read(from)?, )* })
            }

            fn write(&self, out: &mut impl Sink) {
                $( self.$field.write(out); )*
            }
        }
    };
}

/// Identifies one run of one origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RunKey(pub(crate) u64);

record! {
    /// The number through which a node has every broadcast of a run.
    Head {
        run: RunKey,
        through: u64,
    }
}

record! {
    Heads<'a> {
        sender: &'a str,
        /// Whether the sender may be ahead in other runs too.
        is_sample: bool,
        /// Whether the receiver should reply once it has these broadcasts.
        wants_reply: bool,
        heads: Vec<Head>,
    }
}

record! {
    Pull<'a> {
        client: &'a str,
        /// Whether the client also wants the runs that it doesn't list.
        wants_all: bool,
        max_age: Duration,
        max_bytes: u64,
        runs: Vec<Held>,
    }
}

record! {
    /// What the client of a pull has of one run.
    Held {
        head: Head,
        /// Further numbers that it has, in ascending order.
        ranges: Vec<Range>,
    }
}

record! {
    Range {
        first: u64,
        last: u64,
    }
}

record! {
    /// The response to a pull.
    Pulled<'a> {
        runs: Vec<PulledRun<'a>>,
    }
}

record! {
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
}

record! {
    /// Broadcasts that the client lacks, and that only the server's application state can supply.
    PulledGap {
        last: u64,
        /// How long the server has had all of them.
        age: Duration,
    }
}

record! {
    PulledEntry<'a> {
        sequence: u64,
        kind: BroadcastKind,
        age: Duration,
        payload: &'a [u8],
    }
}

/// Gives the bodies of messages their codec.
macro_rules! bodies {
    ($( $name:ident ),*) => { $(
        impl<'a> $name<'a> {
            pub(crate) fn decode(body: &'a [u8]) -> Result<Self, BodyError> {
                Field::read(&mut Fields(body))
            }

            pub(crate) fn encode(&self) -> Vec<u8> {
                let mut out = Vec::with_capacity(self.encoded_len());
                self.write(&mut out);
                out
            }
        }
    )* };
}

bodies!(Heads, Pull, Pulled);

impl<'a> Field<'a> for RunKey {
    fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
        Ok(Self(u64::from_le_bytes(from.array()?)))
    }

    fn write(&self, out: &mut impl Sink) {
        out.put(&self.0.to_le_bytes());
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
            Self::Named(hash) => {
                out.put(&[2]);
                out.put(hash);
            }
        }
    }
}

impl<'a> Field<'a> for bool {
    fn read(from: &mut Fields<'a>) -> Result<Self, BodyError> {
        Ok(u8::read(from)? != 0)
    }

    fn write(&self, out: &mut impl Sink) {
        u8::from(*self).write(out);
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
