//! The request for a member's key status.

use std::net::SocketAddr;

use super::HeldKey;
use super::message::{ENTRY_BYTES, read_keys, write_keys};
use crate::node::NodeId;
pub use crate::wire::topics::KEY_STATUS as TOPIC;

/// Caps the failed members listed in a response. Truncating is safe, since a single one is enough
/// reason to keep an old key.
const MAX_FAILED: usize = 256;

/// A key status request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Question {
    /// The name of the receiver, or `None` for any node at this address.
    pub to: Option<NodeId>,
    /// The sender's name and address, if it may lack the receiver's primary key.
    pub lacks_key: Option<(NodeId, SocketAddr)>,
}

impl Question {
    /// Encodes the request body.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        match &self.to {
            Some(to) => to.write(&mut body),
            None => body.push(0),
        }
        if let Some((name, addr)) = &self.lacks_key {
            name.write(&mut body);
            body.extend_from_slice(addr.to_string().as_bytes());
        }
        body
    }

    /// Reads a body. Returns `None` if it is malformed.
    pub fn decode(mut body: &[u8]) -> Option<Self> {
        let is_named = *body.first()? != 0;
        let to = NodeId::read(&mut body);
        let lacks_key = match body {
            [] => None,
            _ => Some((NodeId::read(&mut body)?, std::str::from_utf8(body).ok()?.parse().ok()?)),
        };
        (to.is_some() == is_named).then_some(Self { to, lacks_key })
    }
}

/// A key status response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The responding node.
    pub name: NodeId,
    /// Whether its keys are saved in a keyring file.
    pub is_saved: bool,
    /// Whether it knows of a member that left within `reconnect_timeout`.
    pub saw_leave: bool,
    /// Its keys, the primary first.
    pub keys: Vec<HeldKey>,
    /// The members that it lists as failed. Only the first 256 are sent.
    pub failed: Vec<NodeId>,
}

impl Status {
    /// Encodes the response body.
    pub fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.is_saved) | u8::from(self.saw_leave) << 1;
        let mut body = vec![flags, self.keys.len() as u8];
        write_keys(&self.keys, &mut body);
        self.name.write(&mut body);
        self.failed.iter().take(MAX_FAILED).for_each(|name| name.write(&mut body));
        body
    }

    /// Reads a body. Returns `None` if it is malformed.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (&[flags, count], rest) = body.split_first_chunk()?;
        let (keys, mut rest) = rest.split_at_checked(usize::from(count) * ENTRY_BYTES)?;
        let name = NodeId::read(&mut rest)?;
        let mut failed = Vec::new();
        while !rest.is_empty() && failed.len() < MAX_FAILED {
            failed.push(NodeId::read(&mut rest)?);
        }
        Some(Self {
            name,
            is_saved: flags & 1 != 0,
            saw_leave: flags & 2 != 0,
            keys: read_keys(keys)?,
            failed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_read_back_and_truncated_ones_differ() {
        let name = NodeId::new("a").unwrap();
        let lacks_key = Some((name.clone(), "[fd00::1]:7946".parse().unwrap()));
        for question in [Question::default(), Question { to: Some(name.clone()), lacks_key }] {
            let body = question.encode();
            for len in 0..=body.len() {
                assert_eq!(
                    Question::decode(&body[..len]) == Some(question.clone()),
                    len == body.len()
                );
            }
        }
        let keys =
            vec![HeldKey { id: [1; 8], len: 32, primary: true, retired: false, revision: 7 }];
        let status = Status {
            name: name.clone(),
            is_saved: true,
            saw_leave: true,
            keys,
            failed: vec![name],
        };
        let body = status.encode();
        for len in 0..=body.len() {
            assert_eq!(Status::decode(&body[..len]) == Some(status.clone()), len == body.len());
        }
    }
}
