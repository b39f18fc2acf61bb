//! The bytes of a multiplexed stream: its opening, and the entries in its batches.

use bytes::{Buf, BufMut, Bytes};
use memberlist_protocol::NodeId;
use memberlist_protocol::wire::stream::StreamError;

/// The longest payload in a start, and the length of a piece, in bytes.
pub(super) const PIECE_BYTES: usize = 64 * 1024;

/// Bit 0 of an opening's flags: the client has another stream to this server.
const EXTRA: u8 = 1;

const START: u8 = 1;
const PIECE: u8 = 2;
const GO_ON: u8 = 3;
const DONE: u8 = 4;
const END: u8 = 5;

const MALFORMED: StreamError = StreamError::Malformed("an entry of a multiplexed stream");

/// The request that opens a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Opening {
    /// Whether the stream only adds bandwidth to another one.
    pub(super) is_extra: bool,
    pub(super) from: NodeId,
    /// The server. Another node that now has the address must reject the stream.
    pub(super) to: NodeId,
}

impl Opening {
    pub(super) fn encode(&self) -> Bytes {
        let mut body = vec![u8::from(self.is_extra) * EXTRA];
        self.from.write(&mut body);
        self.to.write(&mut body);
        body.into()
    }

    pub(super) fn decode(body: &[u8]) -> Result<Self, StreamError> {
        let read = || {
            let (&flags, mut rest) = body.split_first()?;
            let from = NodeId::read(&mut rest)?;
            let to = NodeId::read(&mut rest)?;
            Some(Self { is_extra: flags & EXTRA != 0, from, to })
        };
        read().ok_or(StreamError::Malformed("the opening of a multiplexed stream"))
    }
}

/// One entry. The client numbers the requests of a stream in ascending order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Entry {
    /// Begins a request or its answer.
    Start(Start),
    /// The next bytes of a payload that was not in its start.
    Piece(u32, Bytes),
    /// The server has memory for the payload of this request.
    GoOn(u32),
    /// The client has the answer to this request, or has given up.
    Done(u32),
    /// The server accepts neither this request nor a later one.
    End(u32),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Start {
    pub(super) id: u32,
    /// The timeout of a request in milliseconds, or the status of an answer.
    pub(super) value: u32,
    /// The size of the payload in bytes.
    pub(super) size: usize,
    /// The payload, unless it is longer than [`PIECE_BYTES`].
    pub(super) payload: Option<Bytes>,
}

impl Start {
    pub(super) fn new(id: u32, value: u32, payload: &Bytes) -> Self {
        let size = payload.len();
        Self { id, value, size, payload: (size <= PIECE_BYTES).then(|| payload.clone()) }
    }
}

impl Entry {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (kind, id) = match *self {
            Self::Start(Start { id, .. }) => (START, id),
            Self::Piece(id, _) => (PIECE, id),
            Self::GoOn(id) => (GO_ON, id),
            Self::Done(id) => (DONE, id),
            Self::End(id) => (END, id),
        };
        out.put_u8(kind);
        out.put_u32_le(id);
        // Payloads have at most 20 MiB, so their sizes fit.
        match self {
            Self::Start(start) => {
                out.put_u32_le(start.value);
                out.put_u32_le(start.size as u32);
                out.put_slice(start.payload.as_deref().unwrap_or_default());
            }
            Self::Piece(_, bytes) => {
                out.put_u32_le(bytes.len() as u32);
                out.put_slice(bytes);
            }
            Self::GoOn(_) | Self::Done(_) | Self::End(_) => {}
        }
    }

    /// Takes the first entry from a batch. A payload may have `max_size` bytes.
    pub(super) fn read(batch: &mut Bytes, max_size: usize) -> Result<Self, StreamError> {
        let number = |batch: &mut Bytes| batch.try_get_u32_le().map_err(|_| MALFORMED);
        let take = |batch: &mut Bytes, len: usize| {
            (len <= batch.len()).then(|| batch.split_to(len)).ok_or(MALFORMED)
        };
        let kind = batch.try_get_u8().map_err(|_| MALFORMED)?;
        let id = number(batch)?;
        match kind {
            START => {
                let value = number(batch)?;
                let size = number(batch)? as usize;
                if size > max_size {
                    return Err(StreamError::MessageTooLarge { len: size, limit: max_size });
                }
                let payload = (size <= PIECE_BYTES).then(|| take(batch, size)).transpose()?;
                // A slice would keep the whole batch in memory for as long as the application keeps the payload.
                let payload = payload.as_deref().map(Bytes::copy_from_slice);
                Ok(Self::Start(Start { id, value, size, payload }))
            }
            PIECE => {
                let len = number(batch)? as usize;
                Ok(Self::Piece(id, take(batch, len)?))
            }
            GO_ON => Ok(Self::GoOn(id)),
            DONE => Ok(Self::Done(id)),
            END => Ok(Self::End(id)),
            _ => Err(MALFORMED),
        }
    }
}

/// A payload that arrives in pieces.
pub(super) struct Pieces {
    size: usize,
    received: Vec<u8>,
}

impl Pieces {
    pub(super) fn new(size: usize) -> Self {
        Self { size, received: Vec::new() }
    }

    /// Adds a piece. Returns the payload after the last one.
    pub(super) fn add(&mut self, piece: &[u8]) -> Result<Option<Bytes>, StreamError> {
        let missing = self.size - self.received.len();
        if piece.len() != missing.min(PIECE_BYTES) {
            return Err(StreamError::Malformed("a piece of a payload has the wrong length"));
        }
        self.received.reserve_exact(missing);
        self.received.extend_from_slice(piece);
        Ok((piece.len() == missing).then(|| std::mem::take(&mut self.received).into()))
    }
}
