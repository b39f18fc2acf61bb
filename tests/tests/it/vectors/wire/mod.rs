//! The wire format: messages alone, layers alone, whole packets and streams, in both directions.
//!
//! The inputs of a case and its first captured byte select the runner.

mod decode;
mod fields;
mod framing;
mod messages;
mod packets;
mod streams;

use memberlist_protocol::Dialect;
use memberlist_protocol::wire::{PacketReader, PacketWriter, Room, WireFormat};
use memberlist_security::{Keyring, Label, SecretKey, Version};
use serde_json::{Value, json};

use super::case::{Case, Mismatch, Runner};
use super::go::from_hex;

pub(crate) fn runner(case: &Case) -> Option<Runner> {
    let runners = [
        decode::runner(case),
        framing::runner(case),
        packets::runner(case),
        streams::runner(case),
        messages::runner(case),
    ];
    runners.into_iter().flatten().next()
}

/// Returns whether only the captured bytes determine the values of the messages. Then other values
/// are valid, too.
pub(crate) fn has_free_values(case: &Case) -> bool {
    let has = |field: &str| case.inputs.contains_key(field);
    let described = has("payload") || has("nodes");
    let state_of_an_answer = has("request") && case.hex.starts_with("06");
    match runner(case) {
        Some(_) if has("to") => !described,
        Some(_) if has("nonce") || has("request") => {
            state_of_an_answer || !described && !has("request")
        }
        _ => false,
    }
}

fn captured(case: &Case) -> Result<Vec<u8>, String> {
    from_hex(&case.hex).ok_or("hex is not hexadecimal".to_owned())
}

/// A field of hexadecimal digits.
fn hex_field(case: &Case, field: &str) -> Result<Vec<u8>, String> {
    from_hex(case.text(field)?).ok_or(format!("inputs.{field} is not hexadecimal"))
}

/// Checks that a case expects nothing beside the bytes.
fn nothing_more(case: &Case) -> Vec<Mismatch> {
    match &case.expect {
        Value::Null => Vec::new(),
        expect => case.compare(expect, &Value::Null),
    }
}

/// Returns the key and the nonce of a case, or `None` if it has no key.
fn sealing(case: &Case) -> Result<Option<(Keyring, [u8; 12])>, String> {
    if !case.inputs.contains_key("key") {
        return Ok(None);
    }
    let key = SecretKey::from_hex(case.text("key")?).map_err(|error| error.to_string())?;
    let nonce = hex_field(case, "nonce")?;
    let nonce = nonce.try_into().map_err(|_| "inputs.nonce has not 12 bytes".to_owned())?;
    Ok(Some((Keyring::new(key), nonce)))
}

/// Returns the encryption version, which is the first byte of a sealed message.
fn version_of(sealed: &[u8]) -> Result<Version, String> {
    match sealed.first() {
        Some(0) => Ok(Version::V0),
        Some(1) => Ok(Version::V1),
        other => Err(format!("sealed with version {other:?}")),
    }
}

/// Splits a packet or stream into its label and the rest.
fn split_label(bytes: &[u8]) -> Result<(Label, &[u8]), String> {
    let (label, rest) = Label::split(bytes).map_err(|error| error.to_string())?;
    let text = std::str::from_utf8(label).map_err(|error| error.to_string())?;
    Ok((Label::new(text).map_err(|error| error.to_string())?, rest))
}

fn with_label(label: &Label, rest: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; label.header_len()];
    label.write_header(&mut bytes);
    bytes.extend_from_slice(rest);
    bytes
}

/// Returns the parts of a packet as this library writes them. A part that it cannot read is an
/// error.
fn parts_of(packet: &[u8]) -> Result<Vec<Result<Vec<u8>, String>>, String> {
    let mut reader = PacketReader::default();
    let read = reader.read(WireFormat::Hashicorp, packet).map_err(|error| error.to_string())?;
    let mut parts = Vec::new();
    read.for_each(|message| {
        parts.push(message.map_err(|error| error.to_string()).map(|message| {
            let mut part = Vec::new();
            Dialect::Hashicorp.encode(&message, &mut part);
            part
        }));
    });
    Ok(parts)
}

/// Writes a packet of these parts.
fn packet_of(parts: &[Vec<u8>], checksum: bool, compressed: bool) -> Result<Vec<u8>, String> {
    let mut packet = Vec::new();
    let room = Room { head: 0, tail: 0, max_packet_bytes: 65_507 };
    let mut writer = PacketWriter::new(&mut packet, Dialect::Hashicorp, checksum, room);
    if !parts.iter().all(|part| writer.push_encoded(part)) {
        return Err("the parts do not fit a packet".to_owned());
    }
    if compressed {
        writer.finish_compressed()
    } else {
        writer.finish()
    };
    Ok(packet)
}

/// The intended differences from Go's bytes. The runners check the bytes that are written instead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Departure {
    /// Go also writes compounds of one part, and empty ones. This library sends a single part
    /// without a compound, which saves four bytes, and sends no empty packet.
    LonePartIsBare,
    /// Go distinguishes an empty byte array from nil. This library does not, and writes nil.
    EmptyIsNil,
    /// Go stores the fields of an incomplete source and ignores them. This library does not store
    /// them.
    IncompleteSource,
    /// Go accepts names that are empty, too long or not UTF-8, and addresses that no node can have.
    /// This library rejects and counts them.
    RefusedField,
    /// Errors have other texts. A peer that has not proved a key gets them in plaintext, because it
    /// could not read encrypted ones.
    ErrorText,
}

impl Departure {
    /// Compares our result with the expected one, which replaces Go's.
    fn check(self, case: &Case, instead: impl Into<Value>, got: impl Into<Value>) -> Vec<Mismatch> {
        let (field, instead, got) = (format!("{self:?}"), instead.into(), got.into());
        case.compare(&json!({ field.as_str(): instead }), &json!({ field.as_str(): got }))
    }
}
