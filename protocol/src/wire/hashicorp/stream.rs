//! Go's streams: each direction carries one message with no length prefix (Go `readStream`,
//! `readRemoteState`, `sendLocalState`, `readUserMsg`).
//!
//! Input is parsed one object at a time. To keep parsing linear, an incomplete object reports the
//! minimum number of bytes it needs, and is only retried once they have arrived. Unlike Go, we
//! limit objects to 128 KiB, except for compressed messages.

use bytes::{Buf, Bytes, BytesMut};

use super::body::{self, Body};
use super::msgpack::{ReadError, Reader};
use super::{convert, kind, lzw};
use crate::wire::compress::CompressionError;
use crate::wire::stream::{
    RemoteState, SnapshotRecord, StreamError, StreamItem, StreamLimits, ack_item, bad, ping_item,
    remote_record, shown,
};

/// Large enough for a node record with the longest name and any reasonable metadata.
const MAX_OBJECT_BYTES: usize = 128 * 1024;
/// Messages that decompress to at most this size don't need the caller's permission.
const FREE_INFLATED_BYTES: usize = 64 * 1024;

pub(crate) fn write_user_header(len: usize, out: &mut Vec<u8>) {
    out.push(kind::USER);
    body::UserHeader { user_msg_len: length(len) }.write(out);
}

pub(crate) fn write_error(text: &str, out: &mut Vec<u8>) {
    out.push(kind::ERROR);
    body::ErrorAnswer { error: text.as_bytes().into() }.write(out);
}

pub(crate) fn write_state(
    join: bool,
    records: &[SnapshotRecord],
    user_state: &[u8],
    out: &mut Vec<u8>,
) {
    out.push(kind::PUSH_PULL);
    let (nodes, user_state_len) = (length(records.len()), length(user_state.len()));
    body::PushPullHeader { join, nodes, user_state_len }.write(out);
    for record in records {
        convert::encode_node_state(&record.node, record.incarnation, record.state, out);
    }
    out.extend_from_slice(user_state);
}

fn length(len: usize) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

/// Incrementally parses the single message in one direction of a stream.
#[derive(Debug, Default)]
pub(crate) struct MessageReader {
    limits: StreamLimits,
    /// Assumed for nodes that send no port.
    default_port: u16,
    arrived: BytesMut,
    /// How many bytes of the message we have consumed.
    read: usize,
    /// How many buffered bytes we need before it's worth parsing again.
    needs: usize,
    /// Set once we have decompressed the message, so all of it is in `arrived`.
    inflated: bool,
    permission: Permission,
    next: Next,
    failed: Option<StreamError>,
    /// Set if the message is an ack whose sender also reads the native format.
    pub(crate) announces_native: bool,
    /// Parse attempts and the total bytes they covered, so that tests can check that parsing is
    /// linear.
    #[cfg(test)]
    pub(crate) tried: (usize, usize),
}

/// Whether we may decompress a large message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Permission {
    /// Decompress without asking.
    #[default]
    Granted,
    /// Ask the caller first.
    Required,
    /// Waiting for the caller to allow this many decompressed bytes.
    Requested(usize),
}

#[derive(Debug, Default)]
enum Next {
    #[default]
    Kind,
    Body(u8),
    User {
        len: usize,
    },
    Nodes(State),
    /// The message is complete. Further bytes are ignored, as in Go.
    Nothing,
}

#[derive(Debug)]
struct State {
    nodes_left: usize,
    user_state_len: usize,
    state: RemoteState,
}

enum Step {
    Continue(Next),
    Wait(Next),
    Done(StreamItem),
}

impl MessageReader {
    pub(crate) fn new(limits: StreamLimits, default_port: u16) -> Self {
        Self { limits, default_port, ..Self::default() }
    }

    pub(crate) fn ask_before_inflating(&mut self) {
        self.permission = Permission::Required;
    }

    pub(crate) fn grant_inflating(&mut self) -> bool {
        let asked = matches!(self.permission, Permission::Requested(_));
        if asked {
            self.permission = Permission::Granted;
        }
        asked
    }

    pub(crate) fn push(&mut self, arrived: &[u8]) {
        let over = self.inflated || matches!(self.next, Next::Nothing);
        if self.failed.is_none() && !over {
            self.arrived.extend_from_slice(arrived);
        }
    }

    pub(crate) fn next_item(&mut self) -> Result<Option<StreamItem>, StreamError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let item = self.read_item();
        if let Err(error) = item {
            self.failed = Some(error);
        }
        if !matches!(item, Ok(None)) {
            self.next = Next::Nothing;
            self.arrived = BytesMut::new();
        }
        item
    }

    /// Returns how many records of an incomplete push/pull we have decoded.
    pub(crate) fn pending_nodes(&self) -> usize {
        match &self.next {
            Next::Nodes(state) => state.state.nodes.len(),
            _ => 0,
        }
    }

    /// Returns the message's size so far, including any decompression that awaits permission.
    pub(crate) fn pending_bytes(&self) -> usize {
        let reserved = if let Permission::Requested(len) = self.permission { len } else { 0 };
        self.read + self.arrived.len() + reserved
    }

    /// Returns whether the stream could end cleanly here.
    pub(crate) fn is_idle(&self) -> bool {
        let between = matches!(self.next, Next::Kind | Next::Nothing);
        between && self.arrived.is_empty() && self.failed.is_none()
    }

    pub(crate) fn finish(&self) -> Result<(), StreamError> {
        StreamError::at_end(self.failed, self.is_idle())
    }

    fn read_item(&mut self) -> Result<Option<StreamItem>, StreamError> {
        while self.arrived.len() >= self.needs {
            let next = std::mem::replace(&mut self.next, Next::Nothing);
            self.needs = 0;
            match self.step(next)? {
                Step::Continue(next) => self.next = next,
                Step::Done(item) => return Ok(Some(item)),
                Step::Wait(next) => {
                    self.next = next;
                    break;
                }
            }
        }
        match self.next {
            Next::Nothing => Ok(None),
            _ if self.inflated => Err(StreamError::Truncated),
            _ => Ok(None),
        }
    }

    fn step(&mut self, next: Next) -> Result<Step, StreamError> {
        match next {
            Next::Nothing => Ok(Step::Wait(next)),
            Next::Kind => match self.arrived.first() {
                None if self.inflated => Err(StreamError::Truncated),
                None => Ok(Step::Wait(next)),
                Some(&kind) => {
                    self.advance(1);
                    self.begin(kind)
                }
            },
            Next::Body(kind) => self.step_body(kind),
            Next::User { len } => {
                self.check_total(len)?;
                if self.arrived.len() < len {
                    self.needs = len;
                    return Ok(Step::Wait(next));
                }
                Ok(Step::Done(StreamItem::User(self.take(len))))
            }
            Next::Nodes(state) => self.step_nodes(state),
        }
    }

    fn begin(&self, kind: u8) -> Result<Step, StreamError> {
        match kind {
            // As in Go, allow only one layer of compression.
            kind::COMPRESS if self.inflated => {
                Err(StreamError::Malformed("a compressed message has another one in it"))
            }
            kind::PING
            | kind::ACK
            | kind::PUSH_PULL
            | kind::USER
            | kind::ERROR
            | kind::COMPRESS => Ok(Step::Continue(Next::Body(kind))),
            kind => Ok(Step::Done(StreamItem::Unknown(kind))),
        }
    }

    fn step_body(&mut self, kind: u8) -> Result<Step, StreamError> {
        let (limits, limit) = (self.limits, MAX_OBJECT_BYTES);
        let step = match kind {
            kind::PING => self.object("ping", limit, |from| {
                let body = body::Ping::read(from)?;
                Ok(convert::read_ping(&body).map_err(bad("ping")).and_then(|p| ping_item(&p)))
            })?,
            kind::ACK => return self.step_ack(),
            kind::ERROR => self.object("error", limit, |from| {
                Ok(Ok(StreamItem::Error(shown(&body::ErrorAnswer::read(from)?.error))))
            })?,
            kind::USER => {
                let read = |from: &mut Reader<'_>| Ok(body::UserHeader::read(from)?.user_msg_len);
                return self.header("user message", kind, read, |len| {
                    Ok(Next::User { len: checked_len(len, limits.max_user_bytes)? })
                });
            }
            kind::PUSH_PULL => {
                let read = |from: &mut Reader<'_>| {
                    let header = body::PushPullHeader::read(from)?;
                    Ok((header.join, header.nodes, header.user_state_len))
                };
                return self.header("push/pull", kind, read, |header| {
                    State::begin(header, &limits).map(Next::Nodes)
                });
            }
            _ => return self.inflate(),
        };
        Ok(match step {
            Some(item) => Step::Done(item?),
            None => Step::Wait(Next::Body(kind)),
        })
    }

    fn step_ack(&mut self) -> Result<Step, StreamError> {
        let read = self.object("ack", MAX_OBJECT_BYTES, |from| {
            let body = body::Ack::read(from)?;
            let ack = convert::read_ack(&body);
            Ok((ack_item(&ack), ack.native))
        })?;
        let Some((item, native)) = read else { return Ok(Step::Wait(Next::Body(kind::ACK))) };
        self.announces_native = native;
        Ok(Step::Done(item))
    }

    fn header<T>(
        &mut self,
        message: &'static str,
        kind: u8,
        read: impl FnOnce(&mut Reader<'_>) -> Result<T, ReadError>,
        next: impl FnOnce(T) -> Result<Next, StreamError>,
    ) -> Result<Step, StreamError> {
        Ok(match self.object(message, MAX_OBJECT_BYTES, read)? {
            Some(header) => Step::Continue(next(header)?),
            None => Step::Wait(Next::Body(kind)),
        })
    }

    /// Parses the next object, or returns `None` if it is still incomplete.
    fn object<T>(
        &mut self,
        message: &'static str,
        limit: usize,
        read: impl FnOnce(&mut Reader<'_>) -> Result<T, ReadError>,
    ) -> Result<Option<T>, StreamError> {
        let room = self.limits.max_message_bytes.saturating_sub(self.read);
        // Apply the limits even if more has arrived, so that the result doesn't depend on how the
        // input was split.
        let held = self.arrived.len().min(limit).min(room);
        let mut reader = Reader::new(&self.arrived[..held]);
        let value = read(&mut reader);
        #[cfg(test)]
        {
            self.tried = (self.tried.0 + 1, self.tried.1 + reader.position());
        }
        match value {
            Ok(value) => {
                let used = reader.position();
                self.advance(used);
                Ok(Some(value))
            }
            Err(ReadError::Truncated { needs }) if needs > limit => {
                Err(StreamError::FrameTooLarge { len: needs, limit })
            }
            Err(ReadError::Truncated { needs }) => {
                self.check_total(needs)?;
                self.needs = needs;
                Ok(None)
            }
            Err(error) => Err(bad(message)(error.into())),
        }
    }

    fn check_total(&self, more: usize) -> Result<(), StreamError> {
        let (len, limit) = (self.read.saturating_add(more), self.limits.max_message_bytes);
        if len > limit { Err(StreamError::MessageTooLarge { len, limit }) } else { Ok(()) }
    }

    fn advance(&mut self, len: usize) {
        self.arrived.advance(len);
        self.read += len;
    }

    fn take(&mut self, len: usize) -> Bytes {
        self.read += len;
        self.arrived.split_to(len).freeze()
    }

    fn inflate(&mut self) -> Result<Step, StreamError> {
        let limit = self.limits.max_message_bytes;
        let (asks, mut permission) = (self.permission != Permission::Granted, self.permission);
        let content = self.object("compressed", self.limits.max_frame_bytes, |from| {
            let body = body::Compressed::read(from)?;
            let mut content = Vec::new();
            let inflated = match body.algo {
                0 => lzw::decode(body.buf.as_deref().unwrap_or_default(), limit, &mut content),
                _ => Err(CompressionError::Malformed),
            };
            if inflated.is_ok() && asks && content.len() > FREE_INFLATED_BYTES {
                // Discard the content, and decompress again once permitted. Merely measuring it
                // would take just as long.
                permission = Permission::Requested(content.len());
                return Err(ReadError::Truncated { needs: from.position() });
            }
            Ok(inflated.map(|()| content))
        })?;
        self.permission = permission;
        let Some(content) = content else {
            return Ok(Step::Wait(Next::Body(kind::COMPRESS)));
        };
        self.arrived = Bytes::from(content.map_err(StreamError::Compression)?).into();
        (self.inflated, self.read) = (true, 0);
        Ok(Step::Continue(Next::Kind))
    }

    fn step_nodes(&mut self, mut state: State) -> Result<Step, StreamError> {
        let (limits, default_port) = (self.limits, self.default_port);
        while state.nodes_left > 0 {
            let record = self.object("node state", MAX_OBJECT_BYTES, |from| {
                let body = body::NodeState::read(from)?;
                let node = convert::decode_node_state(&body, default_port);
                Ok(node.and_then(|node| node.map(|node| remote_record(&node, &limits)).transpose()))
            })?;
            match record {
                None => return Ok(Step::Wait(Next::Nodes(state))),
                Some(Ok(Some(record))) => state.state.nodes.push(record),
                Some(Ok(None)) => state.state.skipped += 1,
                Some(Err(error)) => state.state.refused.push(error.reason()),
            }
            state.nodes_left -= 1;
        }
        self.check_total(state.user_state_len)?;
        if self.arrived.len() < state.user_state_len {
            self.needs = state.user_state_len;
            return Ok(Step::Wait(Next::Nodes(state)));
        }
        state.state.user_state = self.take(state.user_state_len);
        Ok(Step::Done(StreamItem::PushPull(state.state)))
    }
}

impl State {
    fn begin(
        (join, nodes, user_state_len): (bool, i64, i64),
        limits: &StreamLimits,
    ) -> Result<Self, StreamError> {
        let negative = StreamError::Malformed("the number of nodes is negative");
        let nodes_left = usize::try_from(nodes).map_err(|_| negative)?;
        if nodes_left > limits.max_nodes {
            return Err(StreamError::TooManyNodes { count: nodes_left, limit: limits.max_nodes });
        }
        let user_state_len = checked_len(user_state_len, limits.max_user_bytes)?;
        let state = RemoteState { join, ..RemoteState::default() };
        Ok(Self { nodes_left, user_state_len, state })
    }
}

fn checked_len(len: i64, limit: usize) -> Result<usize, StreamError> {
    let len = usize::try_from(len).map_err(|_| StreamError::Malformed("a length is negative"))?;
    if len > limit {
        return Err(StreamError::MessageTooLarge { len, limit });
    }
    Ok(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl MessageReader {
        pub(crate) fn reserved_bytes(&self) -> usize {
            let nodes = match &self.next {
                Next::Nodes(state) => state.state.nodes.capacity(),
                _ => 0,
            };
            self.arrived.capacity() + nodes * size_of::<crate::wire::stream::RemoteRecord>()
        }
    }

    fn read(pieces: &[&[u8]]) -> Result<Option<StreamItem>, StreamError> {
        let mut reader = MessageReader::new(StreamLimits::default(), 7946);
        let mut item = Ok(None);
        for piece in pieces {
            reader.push(piece);
            item = reader.next_item();
        }
        item
    }

    #[test]
    fn an_object_has_the_same_limit_however_it_comes() {
        let ack = |len| {
            let mut bytes = vec![kind::ACK];
            let payload = Some(vec![0; len].into());
            body::Ack { payload, ..Default::default() }.write(&mut bytes);
            bytes
        };
        let overhead = ack(100_000).len() - 1 - 100_000;
        for (len, fits) in [(MAX_OBJECT_BYTES - overhead, true), (MAX_OBJECT_BYTES, false)] {
            let bytes = ack(len);
            let (first, second) = bytes.split_at(1000);
            let mut compressed = bytes.clone();
            crate::wire::hashicorp::Lzw::default().replace(&mut compressed, 0);
            for pieces in [&[bytes.as_slice()][..], &[first, second], &[&compressed]] {
                assert_eq!(matches!(read(pieces), Ok(Some(StreamItem::Ack { .. }))), fits);
                assert_eq!(matches!(read(pieces), Err(StreamError::FrameTooLarge { .. })), !fits);
            }
        }
    }
}
