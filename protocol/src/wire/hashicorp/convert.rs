//! Converts Go's bodies to messages, and back.
//!
//! Some values are rejected, because no node of this library can have them:
//!
//! - names that are empty, longer than 255 bytes or not UTF-8
//! - IP addresses without 4 or 16 bytes
//! - addresses that no node can have

use std::net::{IpAddr, SocketAddr};

use super::body::{self, Body, Bytes};
use super::msgpack::{ReadError, Reader};
use super::{NATIVE_VERSION, kind};
use crate::field_error::BodyError;
use crate::message::{
    Ack, Alive, Dead, ExtendedAlive, IndirectPing, LeaveOfRun, Message, MessageKind, Nack, Ping,
    PingSource, RemoteNode, Suspect,
};
use crate::node::{Node, NodeState, Versions, canonical};
use crate::wire::check::{self, address};
use crate::wire::error::PacketError;
use crate::wire::native::IpBytes;

/// Encodes empty bytes as nil, as Go does for a value that was never set.
pub(super) fn bytes_field(bytes: &[u8]) -> Bytes<'_> {
    (!bytes.is_empty()).then(|| bytes.into())
}

/// With `wide`, an IPv4 address keeps the 16-byte form in which we received it.
fn member_ip(ip: IpAddr, wide: bool) -> IpBytes {
    match ip {
        IpAddr::V4(v4) if wide => IpBytes::new(v4.to_ipv6_mapped().into()),
        _ => IpBytes::new(ip),
    }
}

/// Splits a ping's source into Go's three fields: address, name and port.
struct Source<'a>(Option<(IpBytes, PingSource<'a>)>);

impl<'a> Source<'a> {
    fn new(source: Option<PingSource<'a>>) -> Self {
        Self(source.map(|source| (IpBytes::new(source.addr.ip()), source)))
    }

    fn addr(&self) -> Bytes<'_> {
        self.0.as_ref().and_then(|(ip, _)| bytes_field(ip.as_slice()))
    }

    fn name(&self) -> &'a [u8] {
        self.0.as_ref().map_or(b"", |(_, source)| source.node.as_bytes())
    }

    fn port(&self) -> u16 {
        self.0.as_ref().map_or(0, |(_, source)| source.addr.port())
    }
}

/// Returns the `NativeWire` value, which signals that we also read the native format.
fn native(announced: bool) -> u8 {
    if announced { NATIVE_VERSION } else { 0 }
}

/// Appends `type | body`. Returns `false` and leaves `out` unchanged if it would exceed `limit`, or
/// if Go has no such message.
pub(crate) fn encode_part(message: &Message<'_>, limit: usize, out: &mut Vec<u8>) -> bool {
    let before = out.len();
    match message {
        Message::User(payload) => write_user(payload, limit, out),
        // Go has no broadcast type: the application recognises and forwards broadcasts itself.
        Message::Broadcast(broadcast) => write_user(broadcast.payload, limit, out),
        message => write_part(message, out),
    }
    let fits = out.len() <= limit && out.len() > before;
    if !fits {
        out.truncate(before);
    }
    fits
}

fn write_user(payload: &[u8], limit: usize, out: &mut Vec<u8>) {
    // Check the size first, to avoid copying a huge payload only to discard it.
    if payload.len() < limit.saturating_sub(out.len()) {
        out.push(kind::USER);
        out.extend_from_slice(payload);
    }
}

fn write_part(message: &Message<'_>, out: &mut Vec<u8>) {
    match message {
        Message::Ping(ping) => write(kind::PING, &ping_body(ping, &Source::new(ping.source)), out),
        Message::IndirectPing(ping) => {
            let source = Source::new(ping.source);
            let target = IpBytes::new(ping.target.ip());
            let body = body::IndirectPing {
                nack: ping.nack,
                node: ping.node.as_bytes().into(),
                port: ping.target.port(),
                seq_no: ping.sequence,
                source_addr: source.addr(),
                source_node: source.name().into(),
                source_port: source.port(),
                target: bytes_field(target.as_slice()),
            };
            write(kind::INDIRECT_PING, &body, out);
        }
        Message::Ack(ack) => {
            let payload = bytes_field(ack.payload);
            let native = native(ack.native);
            let body = body::Ack { payload, seq_no: ack.sequence, native };
            write(kind::ACK, &body, out);
        }
        Message::Nack(Nack { sequence }) => {
            write(kind::NACK, &body::Nack { seq_no: *sequence }, out);
        }
        Message::Suspect(Suspect { incarnation, node, from })
        | Message::WitnessedSuspect(Suspect { incarnation, node, from }) => {
            let from = from.as_bytes().into();
            let node = node.as_bytes().into();
            write(kind::SUSPECT, &body::Accusation { from, incarnation: *incarnation, node }, out);
        }
        Message::Dead(Dead { incarnation, node, from })
        | Message::LeaveOfRun(LeaveOfRun { leave: Dead { incarnation, node, from }, .. })
        | Message::ProvenDead(Dead { incarnation, node, from }) => {
            let from = from.as_bytes().into();
            let node = node.as_bytes().into();
            let proven = matches!(message, Message::ProvenDead(_));
            write(kind::DEAD, &body::Death { from, incarnation: *incarnation, node, proven }, out);
        }
        Message::Alive(alive) | Message::ExtendedAlive(ExtendedAlive { alive, .. }) => {
            let ip = member_ip(alive.addr.ip(), alive.wide_ipv4);
            let body = body::Alive {
                addr: bytes_field(ip.as_slice()),
                incarnation: alive.incarnation,
                meta: bytes_field(alive.meta),
                node: alive.node.as_bytes().into(),
                port: alive.addr.port(),
                vsn: bytes_field(alive.versions.as_bytes()),
            };
            write(kind::ALIVE, &body, out);
        }
        // `encode_part` handles user messages and broadcasts, and Go's format has no others.
        _ => {}
    }
}

fn write<'a>(kind: u8, body: &impl Body<'a>, out: &mut Vec<u8>) {
    out.push(kind);
    body.write(out);
}

fn ping_body<'a>(ping: &Ping<'a>, source: &'a Source<'_>) -> body::Ping<'a> {
    body::Ping {
        node: ping.node.as_bytes().into(),
        seq_no: ping.sequence,
        source_addr: source.addr(),
        source_node: source.name().into(),
        source_port: source.port(),
        native: native(ping.native),
    }
}

pub(crate) fn encode_node_state(
    node: &Node,
    incarnation: u32,
    state: NodeState,
    out: &mut Vec<u8>,
) {
    let ip = member_ip(node.addr.ip(), node.wide_ipv4);
    let body = body::NodeState {
        addr: bytes_field(ip.as_slice()),
        incarnation,
        meta: bytes_field(&node.meta),
        name: node.id.as_str().as_bytes().into(),
        port: node.addr.port(),
        state: i64::from(state.as_u8()),
        vsn: bytes_field(node.versions.as_bytes()),
    };
    body.write(out);
}

/// Decodes a single uncompressed, non-compound part and passes it to `take`.
///
/// This uses a callback because the message may borrow from a local buffer.
pub(crate) fn decode_part<R>(
    part: &[u8],
    take: impl FnOnce(Result<Message<'_>, PacketError>) -> R,
) -> R {
    let Some((&kind, body)) = part.split_first() else {
        return take(Err(PacketError::Truncated));
    };
    match kind {
        kind::PING => {
            with_body(body, MessageKind::Ping, |body| read_ping(body).map(Message::Ping), take)
        }
        kind::INDIRECT_PING => with_body(
            body,
            MessageKind::IndirectPing,
            |body| read_indirect_ping(body).map(Message::IndirectPing),
            take,
        ),
        kind::ACK => {
            with_body(body, MessageKind::Ack, |body| Ok(Message::Ack(read_ack(body))), take)
        }
        kind::NACK => with_body(
            body,
            MessageKind::Nack,
            |body: &body::Nack| Ok(Message::Nack(Nack { sequence: body.seq_no })),
            take,
        ),
        kind::SUSPECT => with_body(body, MessageKind::Suspect, |body| read_suspect(body), take),
        kind::DEAD => with_body(body, MessageKind::Dead, |body| read_dead(body), take),
        kind::ALIVE => {
            with_body(body, MessageKind::Alive, |body| read_alive(body).map(Message::Alive), take)
        }
        kind::USER => take(Ok(Message::User(body))),
        kind => take(Err(PacketError::UnknownKind(kind))),
    }
}

fn with_body<'a, B: Body<'a>, R>(
    bytes: &'a [u8],
    kind: MessageKind,
    read: impl FnOnce(&B) -> Result<Message<'_>, BodyError>,
    take: impl FnOnce(Result<Message<'_>, PacketError>) -> R,
) -> R {
    let bad = |error| PacketError::Body { kind, error };
    match B::read(&mut Reader::new(bytes)) {
        Ok(body) => take(read(&body).map_err(bad)),
        Err(error) => take(Err(bad(error.into()))),
    }
}

impl From<ReadError> for BodyError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Truncated { .. } => Self::Truncated,
            ReadError::Malformed(what) => Self::Malformed(what),
        }
    }
}

pub(super) fn read_ping<'b>(body: &'b body::Ping<'_>) -> Result<Ping<'b>, BodyError> {
    Ok(Ping {
        sequence: body.seq_no,
        node: name_or_empty(&body.node)?,
        source: read_source(&body.source_addr, &body.source_node, body.source_port)?,
        native: body.native == NATIVE_VERSION,
    })
}

fn read_indirect_ping<'b>(body: &'b body::IndirectPing<'_>) -> Result<IndirectPing<'b>, BodyError> {
    Ok(IndirectPing {
        sequence: body.seq_no,
        node: name(&body.node)?,
        target: canonical(SocketAddr::new(ip(&body.target)?, body.port)),
        nack: body.nack,
        source: read_source(&body.source_addr, &body.source_node, body.source_port)?,
    })
}

pub(super) fn read_ack<'b>(body: &'b body::Ack<'_>) -> Ack<'b> {
    let native = body.native == NATIVE_VERSION;
    Ack { sequence: body.seq_no, payload: bytes(&body.payload), native }
}

fn read_suspect<'b>(body: &'b body::Accusation<'_>) -> Result<Message<'b>, BodyError> {
    let incarnation = body.incarnation;
    Ok(Message::Suspect(Suspect { incarnation, node: name(&body.node)?, from: name(&body.from)? }))
}

fn read_dead<'b>(body: &'b body::Death<'_>) -> Result<Message<'b>, BodyError> {
    let dead =
        Dead { incarnation: body.incarnation, node: name(&body.node)?, from: name(&body.from)? };
    Ok(if body.proven { Message::ProvenDead(dead) } else { Message::Dead(dead) })
}

fn read_alive<'b>(body: &'b body::Alive<'_>) -> Result<Alive<'b>, BodyError> {
    let ip = ip(&body.addr)?;
    Ok(Alive {
        incarnation: body.incarnation,
        node: name(&body.node)?,
        addr: address(ip, body.port)?,
        wide_ipv4: is_wide_ipv4(ip),
        meta: bytes(&body.meta),
        versions: Versions::from_bytes(bytes(&body.vsn)),
    })
}

/// Converts one push/pull record, or returns `None` if its state is unknown.
///
/// Old nodes send no port, so they get `default_port`.
pub(crate) fn decode_node_state<'b>(
    body: &'b body::NodeState<'_>,
    default_port: u16,
) -> Result<Option<RemoteNode<'b>>, BodyError> {
    let Some(state) = u8::try_from(body.state).ok().and_then(NodeState::from_u8) else {
        return Ok(None);
    };
    let ip = ip(&body.addr)?;
    let port = if body.port == 0 { default_port } else { body.port };
    let alive = Alive {
        incarnation: body.incarnation,
        node: name(&body.name)?,
        addr: address(ip, port)?,
        wide_ipv4: is_wide_ipv4(ip),
        meta: bytes(&body.meta),
        versions: Versions::from_bytes(bytes(&body.vsn)),
    };
    Ok(Some(RemoteNode { alive, state }))
}

fn read_source<'b>(
    addr: &Bytes<'_>,
    node: &'b [u8],
    port: u16,
) -> Result<Option<PingSource<'b>>, BodyError> {
    // As in Go, reply to the packet's source if the address or port is missing.
    if bytes(addr).is_empty() || port == 0 {
        return Ok(None);
    }
    Ok(Some(PingSource { node: name_or_empty(node)?, addr: address(ip(addr)?, port)? }))
}

fn bytes<'b>(field: &'b Bytes<'_>) -> &'b [u8] {
    field.as_deref().unwrap_or_default()
}

fn name(bytes: &[u8]) -> Result<&str, BodyError> {
    check::name(text(bytes)?)
}

fn name_or_empty(bytes: &[u8]) -> Result<&str, BodyError> {
    check::name_or_empty(text(bytes)?)
}

fn text(bytes: &[u8]) -> Result<&str, BodyError> {
    std::str::from_utf8(bytes).map_err(|_| BodyError::NameNotUtf8)
}

fn ip(field: &Bytes<'_>) -> Result<IpAddr, BodyError> {
    check::ip(bytes(field))
}

fn is_wide_ipv4(ip: IpAddr) -> bool {
    ip.is_ipv6() && ip.to_canonical().is_ipv4()
}
